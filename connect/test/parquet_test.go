package test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"penstock/connect/internal/kafkatest"
	"penstock/connect/internal/s3test"
	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
)

const (
	schemaV2   = "urn:orders:2"
	perProduce = 2000
)

// orders produces records, and keeps the count and the sums of the acknowledged ones.
type orders struct {
	t            *testing.T
	client       *kgo.Client
	partitions   int
	v2           bool // amount has a fraction, and items is new
	count, items int
	amount       float64
}

func (o *orders) produce() {
	var records []*kgo.Record
	for range perProduce {
		o.count++
		amount := float64(o.count)
		r, data := &kgo.Record{Partition: int32(o.count % o.partitions)}, suite.Map{}
		if o.v2 {
			amount += 0.5
			o.items += o.count % 7
			data["items"] = o.count % 7
			r.Headers = []kgo.RecordHeader{{Key: "ce_dataschema", Value: []byte(schemaV2)}}
		}
		o.amount += amount
		r.Value = suite.JSON(o.t, data.With(suite.Map{"amount": amount}))
		records = append(records, r)
	}
	require.NoError(o.t, o.client.ProduceSync(o.t.Context(), records...).FirstErr())
}

// The source joins no consumer group. So its rebalances are moved partitions, new partitions and a new owner.
func TestParquetHasTheCountAndSumsOfTheTopic(t *testing.T) {
	systems.Only(t)
	topic := kafkatest.Start(t, kafkatest.Options{Brokers: 2}).NewTopic(t, 3)
	bucket, c := s3test.New(t), suite.StartCluster(t)
	channel := suite.Map{
		"schema":   suite.Schema(suite.Map{"amount": "integer"}),
		"sources":  []suite.Map{c.Source("kafka", suite.Map{"brokers": []string{topic.Addr}, "topics": []string{topic.Name}})},
		"emitters": []suite.Map{c.Emitter("s3", s3test.Config(bucket.Addr, "parquet"))},
	}
	c.Apply(channel)

	o := &orders{t: t, client: topic.Client(), partitions: 3}
	for _, change := range []func(){
		func() {
			for p := range int32(o.partitions) {
				topic.Move(p, 1)
			}
		},
		func() {
			c.Apply(channel.With(suite.Map{"schemas": suite.Map{schemaV2: suite.Schema(suite.Map{"amount": "number", "items": "integer"})}}))
			o.v2 = true
		},
		func() {
			topic.AddPartition()
			topic.AddPartition()
			o.partitions += 2
		},
		func() { c.KillSourceOwner(func() { o.produce(); c.WaitAccepted(o.count) }) },
		c.KillConnectors,
	} {
		o.produce()
		c.WaitAccepted(o.count)
		o.produce()
		change()
		o.client = topic.Client() // knows the new layout at once
	}
	o.produce()
	c.WaitDelivered(o.count)
	require.Equal(t, fmt.Sprintf("%d,%[1]d,%.1f,%d", o.count, o.amount, o.items), bucket.Query(
		`SELECT count(*), count(DISTINCT ce_id), sum(amount), sum(items) FROM read_parquet('*.parquet', union_by_name = true)`))
}
