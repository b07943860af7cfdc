package bucket

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

func TestASlowLogEndsUpInOnePack(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a := newHolder(t, o)
		for range 5 {
			a.write(50)
			require.NoError(t, a.collect(t.Context(), 0))
		}
		b := newProcess(t, o)
		b.store.takeCount()
		_, err := b.follower.CatchUp(t.Context())
		require.NoError(t, err)
		require.Equal(t, a.entries, b.entries)
		require.Equal(t, map[string]int{methodGet: 3}, b.store.takeCount(), "head, catalog and pack")
	})
}

func TestFullPacksGoWhenTheBaseHasPassedThem(t *testing.T) {
	systems.Only(t)
	simulate(t, func(t *testing.T, o *objects) {
		a := newHolder(t, o)
		for range 5 {
			require.NoError(t, a.WaitDurable(a.add(partBytes/2), nil))
		}
		require.NoError(t, a.collect(t.Context(), 0))
		require.Len(t, o.keys(packPrefix), 3)
		require.NoError(t, a.collect(t.Context(), 3))
		require.Len(t, o.keys(packPrefix), 2, "the second pack still has entry 4")
		require.Len(t, o.keys(snapshotPrefix), 3)
		a.Close()
		require.Equal(t, a.entries, newHolder(t, o).entries)
	})
}

func TestAFollowerRestoresOnlyIfItIsBehindTheBase(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a, b := newHolder(t, o), newProcess(t, o)
		for _, step := range []struct{ base, restores int }{{0, 0}, {10, 0}, {21, 1}, {5, 1}} {
			a.write(10)
			require.NoError(t, a.collect(t.Context(), uint64(step.base)))
			_, err := b.follower.CatchUp(t.Context())
			require.NoError(t, err)
			require.Equal(t, a.entries, b.entries)
			require.Equal(t, step.restores, b.restores)
		}
	})
}

func TestAFencedHolderDeletesNothing(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a := newHolder(t, o)
		a.write(3)
		a.store.set(only(methodPut, headKey, fault{refusal: err503}))
		newHolder(t, o)
		before := o.keys("")
		time.AfterFunc(time.Minute, func() { a.store.set(healthy) })
		require.ErrorIs(t, a.collect(t.Context(), 3), ErrFenced)
		require.Subset(t, o.keys(""), before)
	})
}

func TestALateSweepSparesTheObjectsOfSuccessorsAndStrangers(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		o.data["log/1"], o.data["pack/notes.txt"] = make([]byte, 100), make([]byte, 100)
		a := newHolder(t, o)
		a.write(3)
		require.NoError(t, a.bucket.PutAudit(t.Context(), 19, []byte("{}\n")))
		require.NoError(t, a.collect(t.Context(), 1))
		a.Close()
		b := newHolder(t, o)
		b.write(3)
		require.NoError(t, b.collect(t.Context(), 2))
		before := o.keys("")
		require.NoError(t, a.collector.sweep(t.Context()))
		require.Equal(t, before, o.keys(""))
		require.Subset(t, before, []string{"log/1", "pack/notes.txt"})
		last, err := b.bucket.LastAudit(t.Context())
		require.NoError(t, err)
		require.EqualValues(t, 19, last)
	})
}
