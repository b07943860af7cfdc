package kafkatest

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"penstock/connect/internal/suite"
)

// Topic is a topic of one test. Its methods return when their change has taken effect.
type Topic struct {
	*Cluster
	Name       string
	Partitions int32
	Admin      *kadm.Client

	t testing.TB
}

// NewTopic creates a topic with a name of its own, on the first broker. Each setting is KEY=VALUE.
func (c *Cluster) NewTopic(t testing.TB, partitions int32, settings ...string) *Topic {
	topic := &Topic{Cluster: c, Name: "t" + rand.Text()[:8], Partitions: partitions, t: t}
	topic.Admin = kadm.NewClient(topic.Client())
	topic.create(settings)
	return topic
}

// Client returns a client that lives until the test ends. Its records go to this topic, into the partition that they name.
func (p *Topic) Client(opts ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append([]kgo.Opt{
		kgo.SeedBrokers(p.Addr), kgo.DefaultProduceTopic(p.Name), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.MetadataMinAge(20 * time.Millisecond), kgo.UnknownTopicRetries(100),
	}, opts...)...)
	require.NoError(p.t, err)
	p.t.Cleanup(client.Close)
	return client
}

func (p *Topic) create(settings []string) {
	// Kafka requires -1 for both counts when the replicas are assigned explicitly.
	topic := kmsg.CreateTopicsRequestTopic{Topic: p.Name, NumPartitions: -1, ReplicationFactor: -1}
	for n := range p.Partitions {
		topic.ReplicaAssignment = append(topic.ReplicaAssignment, kmsg.CreateTopicsRequestTopicReplicaAssignment{Partition: n, Replicas: []int32{0}})
	}
	for _, setting := range settings {
		key, value, _ := strings.Cut(setting, "=")
		topic.Configs = append(topic.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: key, Value: &value})
	}

	req := kmsg.NewPtrCreateTopicsRequest()
	req.Topics = append(req.Topics, topic)
	resp, err := req.RequestWith(p.t.Context(), p.Client())
	require.NoError(p.t, err)
	require.Zero(p.t, resp.Topics[0].ErrorCode)
	p.AwaitLeaders()
}

// AwaitLeaders waits until each partition responds.
func (p *Topic) AwaitLeaders() {
	suite.Eventually(p.t, "the leaders of "+p.Name, func() error {
		ends, err := p.Admin.ListEndOffsets(p.t.Context(), p.Name)
		if err := cmp.Or(err, ends.Error()); err != nil {
			return err
		}
		if len(ends[p.Name]) != int(p.Partitions) {
			return fmt.Errorf("it has %d partitions", len(ends[p.Name]))
		}
		return nil
	})
}

// Recreate deletes the topic, and creates an empty one of the same name.
func (p *Topic) Recreate() {
	_, err := p.Admin.DeleteTopic(p.t.Context(), p.Name)
	require.NoError(p.t, err)
	p.Admin = kadm.NewClient(p.Client())
	p.create(nil)
}

// AddPartition adds a partition and returns its number.
func (p *Topic) AddPartition() int32 {
	resp, err := p.Admin.CreatePartitions(p.t.Context(), 1, p.Name)
	require.NoError(p.t, cmp.Or(err, resp.Error()))
	p.Partitions++
	p.AwaitLeaders()
	return p.Partitions - 1
}

// Move reassigns a partition to the given brokers.
func (p *Topic) Move(partition int32, brokers ...int32) {
	var req kadm.AlterPartitionAssignmentsReq
	req.Assign(p.Name, partition, brokers)
	resp, err := p.Admin.AlterPartitionAssignments(p.t.Context(), req)
	require.NoError(p.t, cmp.Or(err, resp.Error()))
	p.Await(partition, func(d kadm.PartitionDetail) bool { return slices.Equal(d.Replicas, brokers) })
	p.AwaitLeaders()
}

// Await waits for a state of a partition.
func (p *Topic) Await(partition int32, reached func(kadm.PartitionDetail) bool) {
	suite.Eventually(p.t, "a state of the partition", func() error {
		topics, err := p.Admin.ListTopics(p.t.Context(), p.Name)
		if d := topics[p.Name].Partitions[partition]; err == nil && !reached(d) {
			err = fmt.Errorf("it is %+v", d)
		}
		return err
	})
}

// Set changes a setting of the topic.
func (p *Topic) Set(key, value string) {
	_, err := p.Admin.AlterTopicConfigs(p.t.Context(), []kadm.AlterConfig{{Name: key, Value: &value}}, p.Name)
	require.NoError(p.t, err)

	suite.Eventually(p.t, key, func() error {
		described, err := p.Admin.DescribeTopicConfigs(p.t.Context(), p.Name)
		if err == nil && !slices.ContainsFunc(described[0].Configs, func(c kadm.Config) bool { return c.Key == key && c.MaybeValue() == value }) {
			err = fmt.Errorf("it is not %s", value)
		}
		return err
	})
}

// DeleteBefore deletes the records of a partition below the offset.
func (p *Topic) DeleteBefore(partition int32, offset int64) {
	var offsets kadm.Offsets
	offsets.AddOffset(p.Name, partition, offset, -1)
	resp, err := p.Admin.DeleteRecords(p.t.Context(), offsets)
	require.NoError(p.t, cmp.Or(err, resp.Error()))
}

// Write stores the records.
func (p *Topic) Write(records ...*kgo.Record) {
	client := p.Client()
	defer client.Close()
	require.NoError(p.t, client.ProduceSync(p.t.Context(), records...).FirstErr())
}

// Produce stores one record without a key for each value.
func (p *Topic) Produce(partition int32, values ...string) {
	var records []*kgo.Record
	for _, v := range values {
		records = append(records, &kgo.Record{Partition: partition, Value: []byte(v)})
	}
	p.Write(records...)
}
