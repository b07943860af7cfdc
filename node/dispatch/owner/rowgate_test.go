package owner

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/node/internal/testbed"
)

// twoChannels returns the emitters of the channels evil and honest, each with 1000 pending events.
func twoChannels(b *testbed.Bed) (evil, honest fsm.EmitterInfo) {
	put := func(name string) fsm.EmitterInfo {
		c := orders(stdout("out"))
		c.Name = name
		b.Put(c)
		b.Send(name, make([]string, 1000)...)
		return b.Own(b.Emitter(name, "out"), "n1")
	}
	return put("evil"), put("honest")
}

func TestDeadLettersAreBoundedBeforeTheyAreCommitted(t *testing.T) {
	b := testbed.New(t)
	evil, honest := twoChannels(b)
	g := NewRowGate(b.Machine, 1000)
	write := func(e fsm.EmitterInfo, last uint64, n int, result error) error {
		letters := make([]emit.DeadLetter, n)
		letters[n-1] = emit.DeadLetter{EmitterRef: e.EmitterRef, Epoch: e.Epoch, Seq: last}
		return g.admit(letters, func() error { return result })
	}
	require.ErrorIs(t, write(evil, 1000, 800, errors.ErrUnsupported), errors.ErrUnsupported, "a failed write holds nothing")
	require.NoError(t, write(evil, 800, 800, nil))
	require.NoError(t, write(evil, 875, 75, nil))
	require.Regexp(t, "channel evil .*discard.*dead_letter.max_open", write(evil, 876, 1, nil))
	require.NoError(t, write(honest, 50, 50, nil))

	evil = b.Own(evil, "n2")
	require.NoError(t, write(evil, 1, 1, nil), "the letters of the former owner will never be committed")
	b.Fail("evil", 825)
	require.Error(t, write(b.Emitter("evil", "out"), 2, 1, nil), "committed letters count too")
}

func TestFailedAttemptsBeyondAChannelsQuotaGetNoRow(t *testing.T) {
	const maxOpen = 1600
	const quota = 700 // the retry rows that one channel may take while no other has any

	b := testbed.New(t)
	evil, honest := twoChannels(b)
	deps := depsOf(b)
	deps.Rows = NewRowGate(b.Machine, maxOpen)

	at := time.Now()
	report := func(e fsm.EmitterInfo, kind delivery.Kind, first, last uint64) int64 {
		var all []emit.Outcome
		at = at.Add(time.Second)
		for seq := first; seq <= last; seq++ {
			all = append(all, emit.Outcome{First: seq, Last: seq, Kind: kind, Attempts: 1, At: at, Class: delivery.ClassTransient})
		}
		require.NoError(t, (&proposer{deps: deps, info: e}).Propose(t.Context(), all))
		own, _ := b.Machine.FailureCountsOf(e.ChannelIndex)
		return own.Retries
	}

	require.EqualValues(t, quota, report(evil, delivery.Failed, 1, 1000))
	require.EqualValues(t, 10, report(honest, delivery.Failed, 1, 10))

	report(evil, delivery.Failed, 1, 1)
	row, _ := b.Machine.Retry(evil.EmitterRef, 1)
	require.EqualValues(t, 2, row.Attempts, "a batch with a row keeps counting")

	require.Zero(t, report(evil, delivery.Delivered, 1, 1000))
}
