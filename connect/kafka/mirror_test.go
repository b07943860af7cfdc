package kafka

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"penstock/connect/internal/suite"
)

func headers(pairs ...string) (all []kgo.RecordHeader) {
	for i := 0; i < len(pairs); i += 2 {
		all = append(all, kgo.RecordHeader{Key: pairs[i], Value: []byte(pairs[i+1])})
	}
	return all
}

// oddRecords has each key with each value, and each of these with some headers.
func oddRecords() (records []*kgo.Record) {
	keys := [][]byte{nil, {}, []byte("null"), {0, 0, 0, 0, 0, 0, 0, 42}, []byte("base64:AAAAAAAAACo="), noise(5000)}
	values := [][]byte{nil, {}, []byte(" {\"a\" :\n1.0 , \"a\":\"\\u003c\"}\n"), []byte("{\xff"), []byte("null"), []byte(strings.Repeat("[", 600) + strings.Repeat("]", 600))}
	lists := [][]kgo.RecordHeader{
		nil, {{}}, headers("", ""), headers("content-type", "application/json"), headers("content-type", "text/plain", "large", string(noise(6000))),
		append(headers("b", "2", "a", "", "b", "\x00\xff", "é &=", "1"), kgo.RecordHeader{Key: "null"}),
		headers("ce_time", "today", "ce_Bad-Name", "1", "ce_a", "1", "ce_a", "\xff", "ce_kafkakey", "=forged", "ce_partitionkey", "p", "ce_subject", "s", "ce_data", "1"),
		headers("content-type", "application/cloudevents+json"),
	}
	for _, key := range keys {
		for _, value := range values {
			for _, list := range lists {
				records = append(records, &kgo.Record{Key: key, Value: value, Headers: list})
			}
		}
	}
	for _, data := range []string{
		`"x":1`, `"data": {"a": 1}`, `"data":null`, `"data_base64":"AP8="`, `"data_base64":""`, `"data_base64":"\/w=="`, `"data_base64":"?"`,
		`"datacontenttype":"text/plain","data":"a<\n"`, `"datacontenttype":"text/plain","data":"\u003c"`, `"datacontenttype":"text/plain","data":"\u00e9"`,
		`"datacontenttype":"text/plain","data":""`, `"datacontenttype":"text/plain","data":null`, `"datacontenttype":"text/plain","data":[1]`,
	} {
		value := `{"specversion":"1.0", "id":"1",` + data + `,"source":"/s","type":"t"}` + "\n"
		records = append(records, &kgo.Record{Value: []byte(value), Headers: lists[len(lists)-1]}, &kgo.Record{Value: []byte(value)})
	}
	return records
}

// The channel is the first example of the guide. The compacted topic also gets its records while connectors are killed.
func TestMirrorKeepsEachRecordAsKafkasOwnConsumerSeesIt(t *testing.T) {
	compact := []string{"cleanup.policy=compact", "segment.ms=100", "min.cleanable.dirty.ratio=0.001"}
	odd := startBrokers(t)
	oddCopy, table, tableCopy := topicIn(t, odd.Cluster, 3), topicIn(t, odd.Cluster, 1, compact...), topicIn(t, odd.Cluster, 1, compact...)
	records := oddRecords()
	odd.Write(records...)
	update := func(round int) {
		var changes []*kgo.Record
		for key := range 20 {
			value := [][]byte{nil, {}, []byte(strconv.Itoa(round))}[(key+round)%3]
			changes = append(changes, &kgo.Record{Key: []byte{0, byte(key)}, Value: value})
		}
		table.Write(changes...)
	}
	round := 0
	suite.Eventually(t, "compaction", func() error {
		update(round)
		round++
		if first := table.Client(kgo.ConsumeTopics(table.Name)); first.PollRecords(odd.ctx, 1).Records()[0].Offset == 0 {
			first.Close()
			return fmt.Errorf("the first record is still there")
		}
		return nil
	})

	c := suite.StartCluster(t)
	mirror := func(name string, from, to *brokers) suite.Map {
		return c.Emitter("kafka", to.sinkConfig()).With(suite.Map{"name": name, "filter": fmt.Sprintf("event.id.startsWith(%q)", from.Name)})
	}
	c.Apply(suite.Map{
		"order": "key", "on_missing_key": "unordered", "emitters": []suite.Map{mirror("out", odd, oddCopy), mirror("table", table, tableCopy)},
		"sources": []suite.Map{c.Source("kafka", odd.sourceConfig().With(suite.Map{"topics": []string{odd.Name, table.Name}}))},
	})
	c.WaitDelivered(len(records))
	update(round)
	c.KillConnectors()
	update(round + 1)
	table.Write(&kgo.Record{Key: []byte("last"), Value: []byte("last")})
	for copied, seen := tableCopy.Client(kgo.ConsumeTopics(tableCopy.Name), kgo.FetchIsolationLevel(kgo.ReadCommitted())), false; !seen; {
		require.NoError(t, odd.ctx.Err())
		copied.PollFetches(odd.ctx).EachRecord(func(r *kgo.Record) { seen = seen || string(r.Key) == "last" })
	}
	c.WaitFor("all deliveries", func(l suite.Ledger) bool { return l.Emitters[0].Pending+l.Emitters[1].Pending == 0 })

	lines := odd.dump(odd.Name, oddCopy.Name, table.Name, tableCopy.Name)
	require.Len(t, lines[odd.Name], len(records))
	require.ElementsMatch(t, lines[odd.Name], lines[oddCopy.Name])
	require.Len(t, latestOfEachKey(lines[table.Name]), 21)
	require.Equal(t, latestOfEachKey(lines[table.Name]), latestOfEachKey(lines[tableCopy.Name]))
	t.Logf("the Java consumer found %d records equal, and 21 keys of the compacted topic", len(records))
}

// dump returns the records of each topic, as Kafka's Java consumer reads them.
func (b *brokers) dump(topics ...string) map[string][]string {
	out, err := b.Java(append([]string{"-Dfile.encoding=UTF-8", "testdata/Dump.java", b.Addr}, topics...)...).Output()
	require.NoError(b.t, err)
	lines := map[string][]string{}
	for line := range strings.Lines(string(out)) {
		topic, record, _ := strings.Cut(line, " ")
		lines[topic] = append(lines[topic], record)
	}
	return lines
}

func latestOfEachKey(records []string) map[string]string {
	latest := map[string]string{}
	for _, record := range records {
		key, rest, _ := strings.Cut(record, " ")
		latest[key] = rest
	}
	return latest
}
