package bucket

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/seeds"
	"penstock/internal/testkit/systems"
)

// Only conditional writes keep two writers apart, so Open probes for them and refuses a store that overwrites
// regardless.
func TestAStoreThatIgnoresAConditionIsRejected(t *testing.T) {
	for _, header := range []string{"If-None-Match", "If-Match"} {
		simulate(t, func(t *testing.T, o *objects) {
			o.ignoresAbsent = header == "If-None-Match"
			o.ignoresVersion = header == "If-Match"

			_, err := Open(t.Context(), o.connect(), NewMetrics(nil), quiet)
			require.ErrorIs(t, err, ErrUnsuited)
			require.ErrorContains(t, err, header)
			require.Empty(t, o.keys(""), "the probe cleans up")
		})
	}
}

// A standby never takes the log from a live writer. When the writer releases it, the standby takes over without waiting
// for the lease to expire.
func TestAReleasedLogIsTakenOverAtOnce(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		active := newActiveNode(t, o)
		standby := newProcess(t, o)
		done := make(chan error, 1)
		go func() { done <- standby.takeOver(t.Context()) }()

		active.writeEntries(3)
		time.Sleep(time.Minute)
		require.Empty(t, done, "an idle active node keeps the log")

		require.NoError(t, active.Release(t.Context()))
		began := time.Now()
		require.NoError(t, <-done)
		require.Less(t, time.Since(began), 500*time.Millisecond)
		require.Equal(t, active.entries, standby.entries)
	})
}

// Each heartbeat writes the active node's clock to the head object. A successor can continue that clock only if it saw
// a heartbeat arrive, because it cannot otherwise tell how old the value is.
func TestOnlyAFollowerThatWatchedTheActiveNodeKnowsItsTime(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		active := newActiveNode(t, o)
		standby := newProcess(t, o)
		standby.fsync = time.Second // Time spent on a slow disk must not make the standby's estimate fall behind.
		go func() {
			active.writeEntries(500)
			active.Close()
		}()

		require.NoError(t, standby.takeOver(t.Context()))
		now, known := standby.follower.ActiveNodeTime()
		require.True(t, known)
		require.WithinRange(t, now, activeNodeNow().Add(-heartbeatInterval), activeNodeNow())

		// A node that starts an hour after the last heartbeat has never seen the head change.
		time.Sleep(time.Minute)
		standby.Close()
		time.Sleep(time.Hour)
		_, known = newActiveNode(t, o).follower.ActiveNodeTime()
		require.False(t, known, "the head does not tell its age")
	})
}

// Two standbys can have different copies of the time, as when one of them got a heartbeat late. If one takes over, commits
// and dies before its first heartbeat, the other must continue from that node's time. Its own copy may be ahead, and would
// then end the new entries' delays and leases early.
func TestAClaimPassesTheClaimantsTimeOn(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		const lag = 3 * time.Second
		active := newActiveNode(t, o)
		first, second := newProcess(t, o), newProcess(t, o)
		poll := func(p *process) {
			_, err := p.follower.CatchUp(t.Context())
			require.NoError(t, err)
		}

		// Both standbys see a heartbeat, but the first one's copy lags.
		for range 2 {
			time.Sleep(heartbeatInterval + pollInterval)
			poll(first)
			poll(second)
		}
		first.follower.clock.time = first.follower.clock.time.Add(-lag)

		require.NoError(t, active.Release(t.Context()))
		released, err := first.follower.bucket.existingHead(t.Context())
		require.NoError(t, err)
		w, err := first.follower.claim(t.Context(), released, Config{Flush: testFlush, Now: activeNodeNow})
		require.NoError(t, err)
		w.Close()
		poll(second)

		claimantsTime, _ := first.follower.ActiveNodeTime()
		now, known := second.follower.ActiveNodeTime()
		require.True(t, known)
		require.WithinRange(t, now, claimantsTime.Add(-time.Second), claimantsTime)
	})
}

// The active node writes its clock to the head object for its successor. After an outage it has lost its lease, and
// Config.Now returns nothing. It must then write its last known time plus the time that has passed.
func TestAnActiveNodeWithoutALeaseStillPassesItsTimeOn(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		active := newActiveNode(t, o)
		time.Sleep(2 * heartbeatInterval)

		// Taking the head blocks the heartbeats, as an outage would. Meanwhile the node's clock becomes unknown.
		h := <-active.Writer.head
		active.Writer.cfg.Now = func() time.Time { return time.Time{} }
		time.Sleep(time.Minute)
		active.Writer.head <- h

		require.NoError(t, active.Release(t.Context()))
		h, err := active.Writer.bucket.existingHead(t.Context())
		require.NoError(t, err)
		require.WithinRange(t, h.Time, activeNodeNow().Add(-time.Second), activeNodeNow())
	})
}

func TestASlowDiskAddsLittleToATakeOver(t *testing.T) {
	// Twenty entries take one heartbeat interval, so the active node dies early, midway or late between two heartbeats.
	for _, written := range []int{41, 50, 59} {
		simulate(t, func(t *testing.T, o *objects) {
			active := newActiveNode(t, o)
			standby := newProcess(t, o)
			standby.fsync = 90 * time.Millisecond
			done := make(chan error, 1)
			go func() { done <- standby.takeOver(t.Context()) }()

			active.writeEntries(written)
			active.Close()
			began := time.Now()
			require.NoError(t, <-done)
			require.Less(t, time.Since(began), takeOverAfter+time.Second)
			require.Equal(t, active.entries, standby.entries)
		})
	}
}

func TestAnOutageOfTheBucketCausesNoTakeOver(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		active := newActiveNode(t, o)
		standby := newProcess(t, o)
		go standby.takeOver(t.Context())
		time.Sleep(time.Second)

		active.store.set(outage)
		standby.store.set(outage)
		index := active.add(tinyEntry)
		time.Sleep(time.Minute)
		require.Equal(t, time.Minute, active.Unsynced())

		// The standby gets through first and sees a minute-old head, but must not count the outage as silence.
		standby.store.set(healthy)
		time.Sleep(time.Second)
		active.store.set(healthy)
		require.NoError(t, active.WaitDurable(index, nil))

		time.Sleep(time.Minute)
		require.NoError(t, active.Confirm(t.Context()))
		require.Positive(t, active.LeaseRemaining())
	})
}

// A successor blocks the former writer with fences: empty objects under the names that it would write next. Compaction
// (a collection) keeps them, so a writer that missed the take-over still cannot append.
func TestASleeperIsFencedByNamesAloneAfterACollection(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		former := newActiveNode(t, o)
		former.writeEntries(3)

		former.store.set(noHeartbeats)
		began := time.Now()
		successor := newActiveNode(t, o)
		require.Less(t, time.Since(began), takeOverAfter+time.Second)
		require.Negative(t, former.LeaseRemaining())

		successor.writeEntries(10)
		require.NoError(t, successor.collect(t.Context(), snapshotUpTo(13)))
		require.Len(t, o.keys(logPrefix), 2*window, "only the fences of the two claims stay")

		// The former active node still finds its next object's name taken by a fence.
		require.ErrorIs(t, former.WaitDurable(former.add(tinyEntry), nil), ErrFenced)
	})
}

// Confirm checks that a node still holds the log before it serves a read. It must fail on a node that has not noticed a
// take-over.
func TestASleeperCannotConfirmARead(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		former := newActiveNode(t, o)
		former.store.set(noHeartbeats)
		newActiveNode(t, o)

		require.ErrorIs(t, former.Confirm(t.Context()), ErrFenced)
	})
}

// Log objects are numbered and uploaded in parallel. While an earlier one is missing, the later ones are not
// acknowledged, and a successor ignores them even after the missing one arrives.
func TestObjectsBehindAGapAreNeitherAcknowledgedNorRead(t *testing.T) {
	// Either the first log object or all of them arrive only after their sender's death.
	for _, late := range []string{logKey(window + 1), logPrefix} {
		simulate(t, func(t *testing.T, o *objects) {
			former := newActiveNode(t, o)
			former.store.set(only(methodPut, late, fault{delay: 30 * time.Second}))
			for range 2 * window {
				former.add(tinyEntry)
				time.Sleep(2 * testFlush)
			}
			require.Zero(t, former.Durable().Index)
			former.Close()

			successor := newActiveNode(t, o)
			require.Empty(t, successor.entries)

			// The late requests arrive, and must not affect what later readers see.
			time.Sleep(time.Minute)
			successor.writeEntries(2 * window)
			successor.Close()
			require.Equal(t, successor.entries, newActiveNode(t, o).entries)
		})
	}
}

// A take-over (claim) writes the head object, reads the log, and checks the head again. If another process took over in
// between, the first must not become the writer, because it may have missed entries.
func TestAnOvertakenClaimDoesNotLead(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		former := newActiveNode(t, o)
		slow := newProcess(t, o)
		h, err := slow.follower.CatchUp(t.Context())
		require.NoError(t, err)
		former.writeEntries(2 * window)
		former.Close()

		// The slow process claims the head, but then can't read the first entry.
		slow.store.set(unavailable(methodGet, logKey(window+1)))
		done := make(chan error)
		go func() { _, err := slow.follower.claim(t.Context(), h, Config{}); done <- err }()

		// Meanwhile another process takes over, and deletes the log objects.
		successor := newActiveNode(t, o)
		require.NoError(t, successor.collect(t.Context(), noSnapshot))

		// The slow process now mistakes a deleted object for the end of the log, but its second look at the head stops it.
		slow.store.set(healthy)
		require.ErrorIs(t, <-done, ErrFenced)

		// Its next attempt finds every entry.
		successor.Close()
		require.NoError(t, slow.takeOver(t.Context()))
		require.Equal(t, former.entries, slow.entries)
	})
}

// No entry is lost if a process dies at any request of a take-over (claim) or of the compaction (collection) after it.
func TestAProcessMayDieAtEachRequestOfClaimAndCollection(t *testing.T) {
	// The loop ends when the standby finishes its work in fewer requests than step.
	for step, finished := 1, false; !finished && !t.Failed(); step++ {
		for _, landsAfter := range []time.Duration{0, 30 * time.Second} {
			simulate(t, func(t *testing.T, o *objects) {
				active := newActiveNode(t, o)
				standby := newProcess(t, o)
				active.writeEntries(3)
				require.NoError(t, active.collect(t.Context(), snapshotUpTo(1)))
				active.writeEntries(3)
				require.NoError(t, active.Release(t.Context()))

				// The standby dies at that request, which still takes effect, either at once or after the next take-over.
				ctx, die := context.WithCancel(t.Context())
				defer die()
				left := step
				standby.store.set(func(method, key string) fault {
					if left--; left != 0 {
						return healthy(method, key)
					}
					die()
					standby.store.faults = outage
					return fault{delay: landsAfter, responseLost: true}
				})

				err := standby.takeOver(ctx)
				if standby.Writer != nil {
					context.AfterFunc(ctx, standby.Close)
				}
				finished = err == nil && standby.collect(ctx, snapshotUpTo(4)) == nil
				die()

				// A third process finds every entry, and its own collection cleans up after the dead one.
				successor := newActiveNode(t, o)
				require.Equal(t, active.entries, successor.entries, "step %d", step)

				successor.writeEntries(1)
				time.Sleep(time.Minute)
				require.NoError(t, successor.collect(t.Context(), snapshotUpTo(5)))
				successor.Close()
				require.Equal(t, successor.entries, newActiveNode(t, o).entries, "step %d", step)
				require.Len(t, slices.Concat(o.keys(packPrefix), o.keys(snapshotPrefix), o.keys(catalogPrefix)), 3, "one object of each kind remains")
			})
		}
	}
}

// If any object of the log is corrupt or missing, a take-over fails and names it, rather than continuing with a shorter
// log.
func TestADamagedOrMissingObjectIsNeverTakenForTheEnd(t *testing.T) {
	for _, prefix := range []string{headKey, logKey(window + 5), packPrefix, snapshotPrefix, catalogPrefix} {
		for _, missing := range []bool{false, true} {
			simulate(t, func(t *testing.T, o *objects) {
				active := newActiveNode(t, o)
				standby := newProcess(t, o)

				// This leaves an object of every kind. Log object window+5 is the middle one of the three that aren't collected.
				active.writeEntries(3)
				require.NoError(t, active.collect(t.Context(), snapshotUpTo(1)))
				active.writeEntries(3)
				require.NoError(t, active.Release(t.Context()))

				key := o.keys(prefix)[0]
				if missing {
					delete(o.data, key)
				} else {
					o.data[key][20] ^= 1
				}

				err := standby.takeOver(t.Context())
				require.ErrorIs(t, err, ErrDamaged)
				require.ErrorContains(t, err, key)

				_, err = standby.follower.bucket.Head(t.Context())
				require.NotErrorIs(t, err, ErrNotFound, "or a node would start a new log")
			})
		}
	}
}

func TestABucketThatWasRolledBackIsRejectedByANodeThatKnowsMore(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		active := newActiveNode(t, o)
		old := &objects{data: maps.Clone(o.data)}
		active.writeEntries(3)

		// The standby has the three entries on its disk, but the bucket was restored to a time before them.
		standby := newProcess(t, old)
		standby.entries = active.entries
		require.ErrorContains(t, standby.takeOver(t.Context()), "rolled back")
	})
}

// Three processes compete for the log while requests fail at random. Every entry that any of them acknowledged must be
// in the final log.
func TestRivalsOnAFlakyStoreLoseNothing(t *testing.T) {
	const runs = 2
	requireRivalsLoseNothing(t, runs)
}

// No acknowledged entry is lost when three processes compete for the log on an unreliable store. This form tries many
// more seeds.
func TestRivalsOnAFlakyStoreLoseNothingInManyRuns(t *testing.T) {
	systems.Only(t)

	const runs = 40
	requireRivalsLoseNothing(t, runs)
}

// requireRivalsLoseNothing runs three processes that claim, write, collect, lose their connection and die.
func requireRivalsLoseNothing(t *testing.T, runs int) {
	source := seeds.New()
	for range runs {
		seed := source.Uint64()
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			simulate(t, func(t *testing.T, o *objects) {
				var wg sync.WaitGroup
				var acknowledged [3][]Entry
				for i := range acknowledged {
					r := rand.New(rand.NewPCG(seed, uint64(i)))
					wg.Go(func() {
						for range 4 {
							acknowledged[i] = append(acknowledged[i], rivalLife(newProcess(t, o), r)...)
						}
					})
				}
				wg.Wait()

				// Every entry that any process acknowledged is in the final log.
				all := slices.Concat(acknowledged[:]...)
				final := newActiveNode(t, o).entries
				require.NotEmpty(t, all)
				for _, e := range all {
					require.LessOrEqual(t, e.Index, uint64(len(final)))
					require.Equal(t, e, final[e.Index-1])
				}
			})
		})
	}
}

// rivalLife returns the entries on which the process has relied.
func rivalLife(p *process, r *rand.Rand) []Entry {
	connected := flaky(rand.New(rand.NewPCG(r.Uint64(), 0)))
	p.store.set(connected)
	if err := p.takeOver(p.t.Context()); err != nil {
		assert.ErrorIs(p.t, err, ErrFenced)
		return nil
	}
	defer p.Close()

	for range r.IntN(60) {
		p.add(tinyEntry)
		switch r.IntN(30) {
		case 0:
			// The outage is long enough for a rival to take over.
			p.store.set(outage)
			time.Sleep(20 * time.Second)
			p.store.set(connected)
		case 1, 2:
			if err := p.collect(p.t.Context(), r.Uint64N(p.Durable().Index+1)); !errors.Is(err, ErrFenced) {
				assert.NoError(p.t, err)
			}
		}
		time.Sleep(time.Duration(r.IntN(200)) * time.Millisecond)
	}
	return p.entries[:p.Durable().Index]
}
