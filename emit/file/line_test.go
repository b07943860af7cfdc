package file

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/emit/sink"
	"penstock/event"
	"penstock/internal/vfs/memfs"
)

func TestALineHasItsTimeAndOrderUnlessAnOlderNodeMayHaveWrittenIt(t *testing.T) {
	fsys := memfs.New()
	s := openSink(t, fsys)
	s.MarkOf = func(seq uint64) uint64 { return seq << 39 }
	s.AcceptedAt = func(d *sink.Delivery) string {
		if d.Seq == 1 {
			return ""
		}
		return "2027-01-02T03:04:05Z"
	}

	e := event.Event{ID: "a", Source: "/s", Type: "t"}
	result := s.Deliver(t.Context(), &sink.Batch{ID: batchID, Deliveries: []sink.Delivery{{Seq: 1, Event: e}, {Seq: 2, Event: e}}})
	require.True(t, result.OK)

	const attributes = `{"specversion":"1.0","id":"a","source":"/s","type":"t"`
	const dated = attributes + `,"penstockaccepted":"2027-01-02T03:04:05Z","penstockorder":"00000001099511627776"}`
	require.Equal(t, attributes+"}\n"+dated+"\n", content(t, fsys, batchID+suffix))
}
