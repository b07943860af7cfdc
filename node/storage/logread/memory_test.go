package logread

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/internal/spec"
	"penstock/internal/testkit/heap"
	"penstock/node/internal/testbed"
)

func TestTheEntryCacheCountsWhatDecodedEventsKeep(t *testing.T) {
	const limit = 2 << 20
	b := testbed.New(t)
	b.Put(spec.Channel{Name: "c", Semantics: spec.AtLeastOnce, Order: spec.OrderNone})

	// Extensions with short names and no values take far more memory when decoded than they take in the log.
	e := testbed.Event("")
	for i := range event.MaxExtensions {
		e.Extensions = append(e.Extensions, event.Extension{Name: fmt.Sprintf("%c%d", 'a'+i/10, i%10)})
	}

	first := b.Applied() + 1
	for range 100 {
		b.Commit(b.RequestOf("c", slices.Repeat([]event.Event{e}, 50)...))
	}

	kept := heap.Kept(func() any {
		r := New(b.Log, b.Machine, limit)
		for index := first; index <= b.Applied(); index++ {
			entry, err := r.Entry(index)
			require.NoError(t, err)
			_, err = entry.Requests[0].Event(0)
			require.NoError(t, err)
		}
		return r
	})

	require.Less(t, kept, int64(limit*5/4))
}

func TestTheEntryCacheDropsOnlyWhatTheEmittersHavePassed(t *testing.T) {
	r := New(nil, nil, 4*keptBytes)
	for index := range uint64(40) {
		r.cache.put(&Entry{Index: index, size: keptBytes / 10})
	}
	r.Uncache(5)
	require.Len(t, r.cache.mu.byIdx, 35)
	r.Uncache(40)
	require.Len(t, r.cache.mu.byIdx, 10)
}
