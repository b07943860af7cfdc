package dlq

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/untrusted"
	"penstock/internal/vfs/memfs"
)

func attemptAfter(d time.Duration, status int, response string) delivery.Attempt {
	return delivery.Attempt{At: startTime.Add(d), Class: delivery.ClassPermanent, Status: status, Reason: "no", Body: untrusted.Stored([]byte(response))}
}

func responsesIn(t *testing.T, v *Volume, id string) (r Record, responses []string) {
	r, ok, err := v.Get(id)
	require.NoError(t, err)
	require.True(t, ok)
	for _, a := range r.Attempts {
		responses = append(responses, a.Body.For(true))
	}
	return r, responses
}

func TestRecordsOfOneDeliveryMergeAlikeInEitherOrder(t *testing.T) {
	version := func(state State, at time.Duration, cause string, attempts ...delivery.Attempt) Record {
		r := record(1)
		r.State, r.At, r.Cause, r.Attempts = state, startTime.Add(at), cause, attempts
		if n := len(attempts); n > 0 {
			r.LastFailedAt, r.Status = attempts[n-1].At, attempts[n-1].Status
		}
		return r
	}
	first, replay := attemptAfter(0, 400, "first"), attemptAfter(time.Hour, 402, "replay")

	for name, c := range map[string]struct {
		a, b      Record
		state     State
		cause     string
		status    int
		responses []string
	}{
		"a later rebuild doesn't win": {
			a: version(Dead, 0, "rejected", first), b: version(Dead, time.Minute, CauseRebuilt),
			state: Dead, cause: "rejected", status: 400, responses: []string{"first"},
		},
		"a replay has failed at the new owner": {
			a: version(Dead, 0, "rejected", first), b: version(Dead, 0, CauseRebuilt, replay),
			state: Dead, cause: "rejected", status: 402, responses: []string{"first", "replay"},
		},
		"a record arrives twice": {
			a: version(Dead, 0, "rejected", first), b: version(Dead, 0, "rejected", first),
			state: Dead, cause: "rejected", status: 400, responses: []string{"first"},
		},
		"a parked event becomes a dead letter": {
			a: version(Parked, 0, "parked", first), b: version(Dead, time.Minute, "skipped"),
			state: Dead, cause: "skipped", status: 400, responses: []string{"first"},
		},
		"so does one whose response was lost": {
			a: version(Parked, 0, CauseRebuilt), b: version(Dead, time.Minute, "skipped"),
			state: Dead, cause: CauseRebuilt, status: 503,
		},
	} {
		for _, order := range [][]Record{{c.a, c.b}, {c.b, c.a}} {
			v := open(t, memfs.New())
			require.NoError(t, v.Merge(t.Context(), order[:1]))
			require.NoError(t, v.Merge(t.Context(), order[1:]))

			got, responses := responsesIn(t, v, c.a.ID)
			require.Equal(t, c.responses, responses, name)
			require.Equal(t, []any{c.state, c.cause, c.status}, []any{got.State, got.Cause, got.Status}, name)
			require.Equal(t, c.a.Event, got.Event, name)
			require.Equal(t, c.a.AttemptCount, got.AttemptCount, name)
		}
	}
}

func TestAParkedEventIsNoDeadLetterInTheStatistics(t *testing.T) {
	v := open(t, memfs.New())
	parked := record(1)
	parked.State = Parked
	require.NoError(t, v.Merge(t.Context(), []Record{parked}))

	require.Equal(t, 1, v.Len())
	require.Zero(t, statsOf(t, v).Dead)
	require.Zero(t, statsOf(t, v).OldestDead)
}

func TestAVolumeKnowsItsEmittersAfterAStartARewriteAndAMerge(t *testing.T) {
	fsys := memfs.New()
	all := records(1, 3)
	all[1].EmitterIndex++
	want := []delivery.EmitterRef{all[0].EmitterRef, all[1].EmitterRef}

	// Each start seals a file.
	for i := range all {
		v := open(t, fsys)
		require.NoError(t, v.Append(t.Context(), all[i:i+1]))
		require.NoError(t, v.Close())
	}
	v := open(t, fsys)
	require.Equal(t, want, v.Emitters())

	require.NoError(t, v.compact())
	require.Equal(t, want, v.Emitters())

	require.NoError(t, v.Update(t.Context(), resolved(2)))
	require.Equal(t, want[:1], v.Emitters())
}

func TestARebuiltRecordAddsOnlyAFailureThatTheOriginalHasMissed(t *testing.T) {
	original := record(1)
	rebuilt := original
	rebuilt.Cause, rebuilt.Attempts = CauseRebuilt, nil
	rebuilt.LastFailedAt, rebuilt.Status = startTime.Add(time.Hour), 402
	require.Equal(t, original, merged(rebuilt, original))

	rebuilt.countReplays(original.RedeliveryCount + 1)
	require.Equal(t, 402, merged(rebuilt, original).Status)
}
