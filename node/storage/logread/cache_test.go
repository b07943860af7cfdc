package logread

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/node/internal/testbed"
)

// meteredLog counts the bytes that a Reader takes from the log, and so has to decode.
type meteredLog struct {
	Log
	bytes int
}

func (l *meteredLog) GetLog(index uint64, out *raft.Log) error {
	err := l.Log.GetLog(index, out)
	l.bytes += len(out.Data)
	return err
}

// sendInRequests commits events with the ids 1, 2 and so on.
func sendInRequests(b *testbed.Bed, events, perRequest int) {
	for sent := 0; sent < events; sent += perRequest {
		ids := make([]string, perRequest)
		for i := range ids {
			ids[i] = fmt.Sprint(sent + i + 1)
		}
		b.Send("orders", ids...)
	}
}

// readOne reads a single event, as an emitter does whose batches have one.
func readOne(t *testing.T, b *testbed.Bed, r *Reader, channelIndex, seq uint64, cursor *Cursor) (id string) {
	err := r.Numbered(t.Context(), channelIndex, seq, b.Applied(), cursor, func(n Numbered) bool {
		e, err := n.Request.Event(n.I)
		require.NoError(t, err)
		id = e.ID
		return false
	})
	require.NoError(t, err)
	return id
}

func TestTheBytesDecodedForADeliveryDoNotDependOnTheSizeOfItsRequest(t *testing.T) {
	const (
		emitters = 3
		each     = event.MaxEvents
		// This cache has room for one large request.
		limit = 40 << 20
	)

	bytesDecoded := func(perRequest int) int {
		b := testbed.New(t)
		c := b.Put(channel("orders"))
		sendInRequests(b, emitters*each, perRequest)
		log := &meteredLog{Log: b.Log}
		r := New(log, b.Machine, limit)

		// The emitters take turns, and each is at another place in the log.
		var cursors [emitters]Cursor
		for step := range uint64(each) {
			for i := range uint64(emitters) {
				seq := i*each + step + 1
				if id := readOne(t, b, r, c.Index, seq, &cursors[i]); id != fmt.Sprint(seq) {
					t.Fatalf("event %d has the id %s", seq, id)
				}
			}
			if log.bytes > 256<<20 {
				t.Fatalf("%d bytes were decoded for %d deliveries", log.bytes, (step+1)*emitters)
			}
		}

		require.Empty(t, r.cache.mu.inUse, "an entry is released once its reader has reached the end")
		return log.bytes
	}

	small, large := bytesDecoded(100), bytesDecoded(event.MaxEvents)
	t.Logf("%d bytes for small requests, %d for large ones", small, large)
	require.LessOrEqual(t, float64(large)/float64(small), 1.5)
}

func TestARequestThatIsLargerThanTheCacheIsDecodedOnce(t *testing.T) {
	const events = 1000
	b := testbed.New(t)
	c := b.Put(channel("orders"))
	sendInRequests(b, events, events)
	log := &meteredLog{Log: b.Log}
	r := New(log, b.Machine, 1<<10)

	var cursor Cursor
	readOne(t, b, r, c.Index, 1, &cursor)
	afterFirst := log.bytes

	for seq := uint64(2); seq <= events; seq++ {
		readOne(t, b, r, c.Index, seq, &cursor)
	}
	require.Equal(t, afterFirst, log.bytes)
}

func TestEntriesInUseAreLimitedInSizeAndTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit = 1 << 20
		r := New(nil, nil, limit)
		for index := range uint64(10) {
			r.cache.setInUse(&Entry{Index: index, size: limit, large: true}, true)
		}
		require.Len(t, r.cache.mu.inUse, inUseFactor)

		time.Sleep(inUseTime + 1)
		r.Uncache(0)
		require.Empty(t, r.cache.mu.inUse)
	})
}

func TestAReadWithoutACursorFindsItsEventAmongDuplicates(t *testing.T) {
	b := testbed.New(t)
	c := b.Put(channel("orders"))
	b.Put(channel("other"))
	b.Send("orders", "1", "2", "3")
	b.Commit(b.Request("orders", "1", "4", "2"), b.Request("other", "x"), b.Request("orders", "3"), b.Request("orders", "5", "4", "6"))
	b.Commit(b.Request("orders", "7", "8"), b.Request("orders", "9"))

	r := New(b.Log, b.Machine, cacheBytes)
	for seq := uint64(9); seq > 0; seq-- {
		require.Equal(t, fmt.Sprint(seq), readOne(t, b, r, c.Index, seq, nil))
	}
}
