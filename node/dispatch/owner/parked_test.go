package owner

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/dlq"
	"penstock/emit"
	"penstock/internal/delivery"
	"penstock/internal/untrusted"
	"penstock/internal/vfs/memfs"
	"penstock/node/internal/testbed"
)

func TestAParkedEventHasOneRecordThatBecomesItsDeadLetter(t *testing.T) {
	b := testbed.New(t)
	v, err := dlq.Open("/dlq", dlq.Config{NodeID: "n1", FS: memfs.New()})
	require.NoError(t, err)
	defer v.Close()

	writer := &volumeWriter{deps: Deps{Machine: b.Machine, Dead: v}}
	letter := emit.DeadLetter{Channel: "c", Seq: 1, Event: testbed.Event("a"), Parked: true}
	write := func(responses ...string) (r dlq.Record, all []string) {
		letter.At = time.Unix(int64(letter.Attempts+1), 0)
		letter.History = nil // as in a new Run
		for _, response := range responses {
			letter.Attempts++
			letter.LastFailed = letter.At
			letter.History = append(letter.History, delivery.Attempt{At: letter.At, Body: untrusted.Stored([]byte(response))})
		}
		require.NoError(t, writer.Write(t.Context(), []emit.DeadLetter{letter}))

		r, _, err := v.Get(b.Machine.DeadLetterID(letter.EmitterRef, letter.Position))
		require.NoError(t, err)
		for _, a := range r.Attempts {
			all = append(all, a.Body.For(true))
		}
		return r, all
	}

	letter.BatchEvents = 2
	write("first")
	before, _ := v.Stats()
	r, responses := write("second")
	after, _ := v.Stats()
	require.Equal(t, dlq.Parked, r.State)
	require.Equal(t, []string{"first", "second"}, responses)
	require.Equal(t, before.Bytes, after.Bytes, "a further failure doesn't copy the payload")

	// The earlier responses may quote the events that have left the batch.
	letter.BatchEvents = 1
	_, responses = write("third")
	require.Equal(t, []string{"", "", "third"}, responses)

	letter.Parked = false
	r, responses = write()
	require.Equal(t, dlq.Dead, r.State)
	require.EqualValues(t, 3, r.AttemptCount)
	require.Equal(t, []string{"", "", "third"}, responses)
}
