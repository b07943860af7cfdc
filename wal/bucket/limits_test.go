package bucket

import (
	"bytes"
	"context"
	"errors"
	"io"
	"testing"
	"testing/iotest"
	"time"

	"github.com/stretchr/testify/require"
)

func endingIn(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

func TestAnUploadGetsMoreTimeOnlyAfterATimeout(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		var seconds []float64
		err := newProcess(t, o).follower.bucket.retry(t.Context(), methodPut, "k", uploadRate, func(ctx context.Context, _ func()) (int, error) {
			began := time.Now()
			defer func() { seconds = append(seconds, time.Since(began).Seconds()) }()
			if len(seconds) == 1 {
				return 0, err503
			}
			if <-ctx.Done(); len(seconds) == 6 {
				return 0, nil // a late success counts
			}
			return 0, ctx.Err()
		})
		require.NoError(t, err)
		require.Equal(t, []float64{1 + 1, 0, 4 + 2, 4 + 4, 4 + 8, 4 + 16, 4 + 16}, seconds)
	})
}

func TestASweepDeletesAFewObjectsAtOnceAndReportsTheSizeOfTheRest(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		unrelated := "other/00000000000000000001"
		o.data[unrelated] = make([]byte, 100)
		a := newActiveNode(t, o)
		a.write(maxConcurrentDeletes + 2)
		a.store.set(only(methodDelete, "", fault{delay: time.Hour}))
		a.store.takeCount()
		require.ErrorIs(t, a.collect(endingIn(t, firstTimeout/2), 0), context.DeadlineExceeded)
		require.Equal(t, maxConcurrentDeletes, a.store.takeCount()[methodDelete])
		require.Zero(t, a.bucket.metrics.stored.Load(), "an interrupted sweep knows no size")

		a.store.set(healthy)
		require.NoError(t, a.collect(t.Context(), 0))
		a.Close()
		require.Contains(t, o.keys(""), unrelated)
		size := 0
		for _, data := range o.data {
			size += len(data)
		}
		require.EqualValues(t, size, a.bucket.metrics.stored.Load())
	})
}

func TestAReaderKeepsAFewRequestsAheadAndTellsAnInterruptionFromTheEnd(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		o.data["part"] = frame(snapshotMagic, []byte("state"))
		p := newProcess(t, o)
		read := func(ctx context.Context) *stateReader {
			parts := p.follower.bucket.fetch(ctx, 10, partsAhead, func(uint64) string { return "part" })
			t.Cleanup(parts.close)
			return &stateReader{parts: parts}
		}
		require.NoError(t, iotest.TestReader(read(t.Context()), bytes.Repeat([]byte("state"), 10)))
		p.store.takeCount()
		state := read(endingIn(t, time.Second))
		time.Sleep(time.Minute)
		require.Equal(t, partsAhead-1, p.store.takeCount()[methodGet], "one more starts when the reader waits")
		_, err := io.ReadAll(state)
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}

func TestAFollowerHoldsOneFullObjectForEachAppendToItsReplica(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a, b := newActiveNode(t, o), newProcess(t, o)
		require.NoError(t, a.WaitDurable(a.add(objectBytes-(window+1)*fenceBytes-entryHeaderBytes-1), nil))
		a.write(2)
		require.NoError(t, a.Release(t.Context()))
		began := time.Now()
		b.fsync = time.Hour
		_, err := b.follower.CatchUp(t.Context())
		require.NoError(t, err)
		require.EqualValues(t, 2, time.Since(began)/b.fsync)
	})
}

// terseReplica reads a whole state, and then fails with an error of its own.
type terseReplica struct{ Replica }

func (terseReplica) Restore(_ Snapshot, state io.Reader) error {
	_, _ = io.Copy(io.Discard, state)
	return errDisk
}

func TestAFailedRestoreBlamesTheBucketOnlyIfTheSnapshotIsDamaged(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a, b := newActiveNode(t, o), newProcess(t, o)
		a.write(3)
		require.NoError(t, errors.Join(a.collect(t.Context(), 2), a.Release(t.Context())))
		b.follower.replica = terseReplica{b.follower.replica}
		require.ErrorIs(t, b.takeOver(t.Context()), errDisk)
		delete(o.data, o.keys(snapshotPrefix)[0])
		require.ErrorIs(t, b.takeOver(t.Context()), ErrDamaged)
	})
}

func TestADamagedHeadIsNeitherAnEmptyStoreNorAValidHead(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a := newActiveNode(t, o)
		a.Close()
		for _, head := range [][]byte{nil, []byte("garbage"), frame(headMagic, []byte("{"))} {
			o.data[headKey] = head
			_, err := a.bucket.Head(t.Context())
			require.ErrorIs(t, err, ErrDamaged)
		}
	})
}

func TestALostCatalogIsDamageUnlessASuccessorHasReplacedIt(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a := newActiveNode(t, o)
		a.write(1)
		require.NoError(t, errors.Join(a.collect(t.Context(), 0), a.Release(t.Context())))
		b := newActiveNode(t, o)
		b.store.set(only(methodGet, catalogPrefix, fault{rejection: ErrNotFound}))
		_, err := b.Collector(t.Context())
		require.ErrorIs(t, err, ErrDamaged)
		b.Close()
		newActiveNode(t, o)
		_, err = b.Collector(t.Context())
		require.ErrorIs(t, err, ErrFenced)
	})
}

func TestACollectionWhoseUploadASuccessorHasDeletedIsFenced(t *testing.T) {
	for _, prefix := range []string{snapshotPrefix, packPrefix, catalogPrefix, headKey} {
		simulate(t, func(t *testing.T, o *objects) {
			a := newActiveNode(t, o)
			a.write(3)
			a.store.set(only(methodPut, prefix, fault{rejection: ErrCondition}))
			require.ErrorIs(t, a.collect(t.Context(), 1), ErrFenced, prefix)
			require.Zero(t, a.collector.Collected())
		})
	}
}

func TestNoCallReportsSuccessDuringAnOutage(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a := newActiveNode(t, o)
		a.store.set(away)
		_, create := a.bucket.Create(endingIn(t, time.Second), "test")
		_, head := a.bucket.Head(endingIn(t, time.Second))
		_, audit := a.bucket.LastAudit(endingIn(t, time.Second))
		for i, err := range []error{create, head, audit, a.bucket.PutAudit(endingIn(t, time.Second), 1, nil)} {
			require.ErrorIs(t, err, context.DeadlineExceeded, i)
		}
		require.ErrorIs(t, a.Release(endingIn(t, time.Second)), ErrClosed)
		b := newProcess(t, o)
		b.store.set(only(methodPut, headKey, fault{rejection: err503}))
		require.ErrorIs(t, b.takeOver(endingIn(t, time.Minute)), context.DeadlineExceeded)
	})
}

func TestAnObjectBehindAFullWindowIsSentWithoutAFurtherAppend(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a := newActiveNode(t, o)
		a.store.set(only(methodPut, logPrefix, fault{rejection: err503}))
		for range window + 1 {
			a.add(0)
			time.Sleep(2 * testFlush)
		}
		a.store.set(healthy)
		require.NoError(t, a.WaitDurable(window+1, endingIn(t, time.Second).Done()))
	})
}

func TestEachHeadHasTheActiveNodesTimeAsItIsThenOrNone(t *testing.T) {
	for _, now := range []time.Time{{}, time.Unix(1e9, 0).UTC()} {
		simulate(t, func(t *testing.T, o *objects) {
			began := time.Now()
			clock := func() time.Time {
				if time.Since(began) < heartbeatInterval {
					return began
				}
				return now
			}
			w, err := newProcess(t, o).follower.TakeOver(t.Context(), Config{Now: clock})
			require.NoError(t, err)
			defer w.Close()
			time.Sleep(3 * heartbeatInterval)
			h, err := w.bucket.Head(t.Context())
			require.NoError(t, err)
			require.Equal(t, now, h.Time)
		})
	}
}
