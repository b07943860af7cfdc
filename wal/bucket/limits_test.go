package bucket

import (
	"bytes"
	"context"
	"io"
	"testing"
	"testing/iotest"
	"time"

	"github.com/stretchr/testify/require"
)

// endingIn returns a context that times out after d.
func endingIn(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

func TestAnUploadGetsMoreTimeOnlyAfterATimeout(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		// The second attempt fails at once, and all others run into their timeout. The seventh then succeeds, which still counts.
		var seconds []float64 // the duration of each attempt
		upload := func(ctx context.Context, _ func()) (int, error) {
			attempt := len(seconds) + 1
			began := time.Now()
			defer func() { seconds = append(seconds, time.Since(began).Seconds()) }()

			if attempt == 2 {
				return 0, err503
			}
			<-ctx.Done()
			if attempt == 7 {
				return 0, nil
			}
			return 0, ctx.Err()
		}

		const size = uploadRate // one second's worth of bytes
		bucket := newProcess(t, o).follower.bucket
		require.NoError(t, bucket.retry(t.Context(), methodPut, "k", size, upload))

		// An attempt gets firstTimeout or laterTimeout, plus time for its bytes. That time doubles after each timeout, until the
		// rate has fallen to minUploadRate.
		require.Equal(t, []float64{1 + 1, 0, 4 + 2, 4 + 4, 4 + 8, 4 + 16, 4 + 16}, seconds)
	})
}

// Compaction ends with a sweep, which deletes obsolete objects, at most maxConcurrentDeletes at a time. Only a complete
// sweep updates the metric of stored bytes.
func TestASweepDeletesAFewObjectsAtOnceAndReportsTheSizeOfTheRest(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		unrelated := "other/00000000000000000001"
		o.data[unrelated] = make([]byte, 100)
		active := newActiveNode(t, o)
		active.writeEntries(maxConcurrentDeletes + 2)

		// The deletes hang, and the collection ends before any is retried, so the count shows how many ran at once.
		active.store.set(only(methodDelete, "", fault{delay: time.Hour}))
		active.store.takeCount()
		require.ErrorIs(t, active.collect(endingIn(t, firstTimeout/2), noSnapshot), context.DeadlineExceeded)
		require.Equal(t, maxConcurrentDeletes, active.store.takeCount()[methodDelete])
		require.Zero(t, active.bucket.metrics.stored.Load(), "an interrupted sweep knows no size")

		active.store.set(healthy)
		require.NoError(t, active.collect(t.Context(), noSnapshot))
		active.Close()
		require.Contains(t, o.keys(""), unrelated)

		size := 0
		for _, data := range o.data {
			size += len(data)
		}
		require.EqualValues(t, size, active.bucket.metrics.stored.Load())
	})
}

func TestASweepOutlastsAListingThatTakesMinutes(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		active := newActiveNode(t, o)
		active.writeEntries(3)
		written := o.keys("log/")

		active.store.set(only(methodList, "", fault{delay: 3 * time.Minute}))
		require.NoError(t, active.collect(endingIn(t, time.Hour), noSnapshot))
		require.Less(t, len(o.keys("log/")), len(written))
	})
}

// The reader of a snapshot prefetches a limited number of parts. If its context ends, it returns that error rather than
// io.EOF.
func TestAReaderKeepsAFewRequestsAheadAndTellsAnInterruptionFromTheEnd(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		o.data["part"] = frame(snapshotMagic, []byte("state"))
		p := newProcess(t, o)

		// read starts reading a snapshot of ten equal parts.
		read := func(ctx context.Context) *stateReader {
			parts := p.follower.bucket.fetch(ctx, 10, partsAhead, func(uint64) string { return "part" })
			t.Cleanup(parts.close)
			return &stateReader{parts: parts}
		}

		// An uninterrupted reader returns all parts, and then io.EOF.
		require.NoError(t, iotest.TestReader(read(t.Context()), bytes.Repeat([]byte("state"), 10)))

		// Nobody consumes this reader before its context ends. partsAhead includes the part that a Read is waiting for, so
		// without a Read, one request fewer is made.
		p.store.takeCount() // resets the count
		state := read(endingIn(t, time.Second))
		time.Sleep(time.Minute)
		require.Equal(t, partsAhead-1, p.store.takeCount()[methodGet], "one more starts when the reader waits")

		// The remaining parts were never fetched, which must not look like the end of the snapshot.
		_, err := io.ReadAll(state)
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}

// A follower that catches up buffers downloads until it has objectBytes, and then appends them to its local log. This
// bounds its memory without costing an fsync for each small object.
func TestAFollowerHoldsOneFullObjectForEachAppendToItsReplica(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		active := newActiveNode(t, o)
		standby := newProcess(t, o)

		// Together with the fences before it, the first entry is exactly as large as a full object. The 1 is the digit that add appends.
		const size = objectBytes - (window+1)*fenceBytes - entryHeaderBytes - 1
		require.NoError(t, active.WaitDurable(active.add(size), nil))
		active.writeEntries(2)
		require.NoError(t, active.Release(t.Context()))

		// Each append to the replica takes an hour, so the elapsed time counts them.
		began := time.Now()
		standby.fsync = time.Hour
		_, err := standby.follower.CatchUp(t.Context())
		require.NoError(t, err)
		require.EqualValues(t, 2, time.Since(began)/standby.fsync, "one append for the large entry, and one for the two small ones")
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
		active := newActiveNode(t, o)
		standby := newProcess(t, o)
		active.writeEntries(3)
		require.NoError(t, active.collect(t.Context(), snapshotUpTo(2)))
		require.NoError(t, active.Release(t.Context()))

		standby.follower.replica = terseReplica{standby.follower.replica}
		require.ErrorIs(t, standby.takeOver(t.Context()), errDisk)

		delete(o.data, o.keys(snapshotPrefix)[0])
		require.ErrorIs(t, standby.takeOver(t.Context()), ErrDamaged)
	})
}

// The head is the log's root object. If it is missing or unreadable while log objects exist, that is damage, and no
// reason to start a new log.
func TestADamagedHeadIsNeitherAnEmptyStoreNorAValidHead(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		active := newActiveNode(t, o)
		active.Close()

		for _, head := range [][]byte{nil, []byte("garbage"), frame(headMagic, []byte("{"))} {
			o.data[headKey] = head
			_, err := active.bucket.Head(t.Context())
			require.ErrorIs(t, err, ErrDamaged)
		}
	})
}

// The catalog is the object that lists the snapshot and the compacted entries. If it is missing, the log is damaged,
// unless another node has taken over and may have replaced it.
func TestALostCatalogIsDamageUnlessASuccessorHasReplacedIt(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		former := newActiveNode(t, o)
		former.writeEntries(1)
		require.NoError(t, former.collect(t.Context(), noSnapshot))
		require.NoError(t, former.Release(t.Context()))

		successor := newActiveNode(t, o)
		successor.store.set(only(methodGet, catalogPrefix, fault{rejection: ErrNotFound}))
		_, err := successor.Collector(t.Context())
		require.ErrorIs(t, err, ErrDamaged)

		// After a further take-over, the new active node may have deleted the catalog on purpose.
		successor.Close()
		newActiveNode(t, o)
		_, err = successor.Collector(t.Context())
		require.ErrorIs(t, err, ErrFenced)
	})
}

// If a conditional upload fails during compaction and the writer's own bytes are not under that key, another node must
// have taken over. The compaction stops with ErrFenced.
func TestACollectionWhoseUploadASuccessorHasDeletedIsFenced(t *testing.T) {
	for _, prefix := range []string{snapshotPrefix, packPrefix, catalogPrefix, headKey} {
		simulate(t, func(t *testing.T, o *objects) {
			active := newActiveNode(t, o)
			active.writeEntries(3)

			// The condition fails, and yet the writer doesn't find its own bytes under the key.
			active.store.set(only(methodPut, prefix, fault{rejection: ErrCondition}))
			require.ErrorIs(t, active.collect(t.Context(), snapshotUpTo(1)), ErrFenced, prefix)
			require.Zero(t, active.collector.Collected())
		})
	}
}

func TestNoCallReportsSuccessDuringAnOutage(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		active := newActiveNode(t, o)
		active.store.set(outage)

		_, err := active.bucket.Create(endingIn(t, time.Second), "test")
		require.ErrorIs(t, err, context.DeadlineExceeded)
		_, err = active.bucket.Head(endingIn(t, time.Second))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		_, err = active.bucket.LastAudit(endingIn(t, time.Second))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorIs(t, active.bucket.PutAudit(endingIn(t, time.Second), 1, nil), context.DeadlineExceeded)
		require.ErrorIs(t, active.Release(endingIn(t, time.Second)), ErrClosed)

		standby := newProcess(t, o)
		standby.store.set(unavailable(methodPut, headKey))
		require.ErrorIs(t, standby.takeOver(endingIn(t, time.Minute)), context.DeadlineExceeded)
	})
}

// At most window uploads are in flight. An entry that waits for its turn is sent as soon as one finishes, without
// needing another append to trigger it.
func TestAnObjectBehindAFullWindowIsSentWithoutAFurtherAppend(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		active := newActiveNode(t, o)

		// Each entry gets an object of its own, and the last one has to wait for room in the window.
		active.store.set(unavailable(methodPut, logPrefix))
		for range window + 1 {
			active.add(tinyEntry)
			time.Sleep(2 * testFlush)
		}

		active.store.set(healthy)
		require.NoError(t, active.WaitDurable(window+1, endingIn(t, time.Second).Done()))
	})
}

// Each heartbeat writes the node's current clock to the head object, even if that clock has jumped or is unknown
// (zero).
func TestEachHeadHasTheActiveNodesTimeAsItIsThenOrNone(t *testing.T) {
	for _, now := range []time.Time{{}, time.Unix(1e9, 0).UTC()} {
		simulate(t, func(t *testing.T, o *objects) {
			// By the first heartbeat, the clock has jumped to another time or has become unknown.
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
