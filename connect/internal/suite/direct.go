package suite

import (
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/plugin"
)

// Instance is for tests that call a connector without a node. Each test has its own key.
func Instance(t testing.TB, config Map) *plugin.Instance {
	return &plugin.Instance{Channel: channelName, Name: t.Name(), Epoch: 1, Config: JSON(t, config)}
}

// OpenSink opens a sink until the test ends.
func OpenSink(t testing.TB, connector plugin.SinkConnector, in *plugin.Instance) plugin.Sink {
	sink, err := connector.Open(t.Context(), in)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, sink.Close()) })
	return sink
}

// Batch returns one event for each JSON text. Sequence numbers and ids count from first.
func Batch(first int, data ...string) *plugin.SinkBatch {
	batch := &plugin.SinkBatch{CompactionId: "batch" + strconv.Itoa(first)}
	for i, text := range data {
		batch.Deliveries = append(batch.Deliveries, &plugin.Delivery{
			Seq: uint64(first + i),
			Event: &plugin.Event{
				Id:       strconv.Itoa(first + i),
				Source:   "/test",
				Type:     "test",
				DataKind: plugin.DataJSON,
				Data:     []byte(text),
			},
		})
	}
	return batch
}

// Deliver returns the status or failure class of each event, such as "delivered already_there poison".
func Deliver(t testing.TB, sink plugin.Sink, batch *plugin.SinkBatch) string {
	t.Helper()
	results, err := sink.Deliver(t.Context(), batch)
	require.NoError(t, err)
	var words []string
	for _, r := range results {
		word := strings.TrimPrefix(r.Status.String(), "STATUS_")
		if r.Status == plugin.StatusFailed {
			word = strings.TrimPrefix(r.Failure.String(), "CLASS_")
			t.Log(r.Reason)
		}
		words = append(words, strings.ToLower(word))
	}
	return strings.Join(words, " ")
}

// Problems returns the details of the steps of a check that failed.
func Problems(t testing.TB, connector plugin.Checker, config Map) (details string) {
	for _, f := range connector.Check(t.Context(), Instance(t, config)) {
		if !f.Ok {
			details += f.Detail + "\n"
		}
	}
	return details
}

// Schema returns a JSON Schema whose properties have the given types.
func Schema(types Map) Map {
	properties := Map{}
	for name, t := range types {
		properties[name] = Map{"type": t}
	}
	return Map{"properties": properties}
}
