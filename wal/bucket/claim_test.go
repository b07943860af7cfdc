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

func TestAStoreThatIgnoresAConditionIsRejected(t *testing.T) {
	for _, header := range []string{"If-None-Match", "If-Match"} {
		simulate(t, func(t *testing.T, o *objects) {
			o.ignoresAbsent, o.ignoresVersion = header == "If-None-Match", header == "If-Match"
			_, err := Open(t.Context(), o.connect(), NewMetrics(nil), quiet)
			require.ErrorIs(t, err, ErrUnsuited)
			require.ErrorContains(t, err, header)
			require.Empty(t, o.keys(""))
		})
	}
}

func TestAReleasedLogIsTakenOverAtOnce(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a, b := newActiveNode(t, o), newProcess(t, o)
		done := make(chan error, 1)
		go func() { done <- b.takeOver(t.Context()) }()
		a.write(3)
		time.Sleep(time.Minute)
		require.Empty(t, done, "an idle active node keeps the log")
		require.NoError(t, a.Release(t.Context()))
		began := time.Now()
		require.NoError(t, <-done)
		require.Less(t, time.Since(began), 500*time.Millisecond)
		require.Equal(t, a.entries, b.entries)
	})
}

func TestOnlyAFollowerThatWatchedTheActiveNodeKnowsItsTime(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		active, standby := newActiveNode(t, o), newProcess(t, o)
		standby.fsync = time.Second
		go func() {
			active.write(500)
			active.Close()
		}()
		require.NoError(t, standby.takeOver(t.Context()))
		now, known := standby.follower.ActiveNodeTime()
		require.True(t, known)
		require.WithinRange(t, now, activeNodeNow().Add(-heartbeatInterval), activeNodeNow())

		time.Sleep(time.Minute)
		standby.Close()
		time.Sleep(time.Hour)
		_, known = newActiveNode(t, o).follower.ActiveNodeTime()
		require.False(t, known, "the head does not tell its age")
	})
}

// A heartbeat that has waited out an outage has an old time. The next one must correct it, although the active node has
// lost its lease by then, and with it Config.Now.
func TestAnActiveNodeWithoutALeaseStillPassesItsTimeOn(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		active := newActiveNode(t, o)
		time.Sleep(2 * heartbeatInterval)
		h := <-active.Writer.head // holds up the heartbeats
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
	for _, written := range []int{41, 50, 59} { // the active node dies early, midway or late between two beats
		simulate(t, func(t *testing.T, o *objects) {
			a, b := newActiveNode(t, o), newProcess(t, o)
			b.fsync = 90 * time.Millisecond
			done := make(chan error, 1)
			go func() { done <- b.takeOver(t.Context()) }()
			a.write(written)
			a.Close()
			began := time.Now()
			require.NoError(t, <-done)
			require.Less(t, time.Since(began), takeOverAfter+time.Second)
			require.Equal(t, a.entries, b.entries)
		})
	}
}

func TestAnOutageOfTheBucketCausesNoTakeOver(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a, b := newActiveNode(t, o), newProcess(t, o)
		go b.takeOver(t.Context())
		time.Sleep(time.Second)
		a.store.set(away)
		b.store.set(away)
		index := a.add(0)
		time.Sleep(time.Minute)
		require.Equal(t, time.Minute, a.Unsynced())
		b.store.set(healthy)
		time.Sleep(time.Second)
		a.store.set(healthy)
		require.NoError(t, a.WaitDurable(index, nil))
		time.Sleep(time.Minute)
		require.NoError(t, a.Confirm(t.Context()))
		require.Positive(t, a.LeaseRemaining())
	})
}

func TestASleeperIsFencedByNamesAloneAfterACollection(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a := newActiveNode(t, o)
		a.write(3)
		a.store.set(only(methodPut, headKey, fault{rejection: err503})) // so it never learns of the take-over from the head
		began := time.Now()
		b := newActiveNode(t, o)
		require.Less(t, time.Since(began), 7*time.Second)
		require.Negative(t, a.LeaseRemaining())
		b.write(10)
		require.NoError(t, b.collect(t.Context(), 13))
		require.Len(t, o.keys(logPrefix), 2*window, "only the fences stay")
		require.ErrorIs(t, a.WaitDurable(a.add(0), nil), ErrFenced)
	})
}

func TestASleeperCannotConfirmARead(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a := newActiveNode(t, o)
		a.store.set(only(methodPut, headKey, fault{rejection: err503}))
		newActiveNode(t, o)
		require.ErrorIs(t, a.Confirm(t.Context()), ErrFenced)
	})
}

func TestObjectsBehindAGapAreNeitherAcknowledgedNorRead(t *testing.T) {
	for _, late := range []string{logKey(window + 1), logPrefix} { // the first object arrives after its sender's death, or all do
		simulate(t, func(t *testing.T, o *objects) {
			a := newActiveNode(t, o)
			a.store.set(only(methodPut, late, fault{delay: 30 * time.Second}))
			for range 2 * window {
				a.add(0)
				time.Sleep(2 * testFlush)
			}
			require.Zero(t, a.Durable().Index)
			a.Close()
			b := newActiveNode(t, o)
			require.Empty(t, b.entries)
			time.Sleep(time.Minute)
			b.write(2 * window)
			b.Close()
			require.Equal(t, b.entries, newActiveNode(t, o).entries)
		})
	}
}

func TestAnOvertakenClaimDoesNotLead(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a, slow := newActiveNode(t, o), newProcess(t, o)
		h, err := slow.follower.CatchUp(t.Context())
		require.NoError(t, err)
		a.write(2 * window)
		a.Close()
		slow.store.set(only(methodGet, logKey(window+1), fault{rejection: err503}))
		done := make(chan error)
		go func() { _, err := slow.follower.claim(t.Context(), h, Config{}); done <- err }()
		b := newActiveNode(t, o)
		require.NoError(t, b.collect(t.Context(), 0))
		slow.store.set(healthy) // it now takes a collected number for the end of the log
		require.ErrorIs(t, <-done, ErrFenced)
		b.Close()
		require.NoError(t, slow.takeOver(t.Context()))
		require.Equal(t, a.entries, slow.entries)
	})
}

func TestAProcessMayDieAtEachRequestOfClaimAndCollection(t *testing.T) {
	for step, finished := 1, false; !finished && !t.Failed(); step++ {
		for _, landsAfter := range []time.Duration{0, 30 * time.Second} {
			simulate(t, func(t *testing.T, o *objects) {
				a, b := newActiveNode(t, o), newProcess(t, o)
				a.write(3)
				require.NoError(t, a.collect(t.Context(), 1))
				a.write(3)
				require.NoError(t, a.Release(t.Context()))
				ctx, die := context.WithCancel(t.Context())
				defer die()
				left := step
				b.store.set(func(method, key string) fault {
					if left--; left != 0 {
						return healthy(method, key)
					}
					die()
					b.store.faults = away
					return fault{delay: landsAfter, responseLost: true}
				})
				err := b.takeOver(ctx)
				if b.Writer != nil {
					context.AfterFunc(ctx, b.Close)
				}
				finished = err == nil && b.collect(ctx, 4) == nil
				die()

				c := newActiveNode(t, o)
				require.Equal(t, a.entries, c.entries, "step %d", step)
				c.write(1)
				time.Sleep(time.Minute)
				require.NoError(t, c.collect(t.Context(), 5))
				c.Close()
				require.Equal(t, c.entries, newActiveNode(t, o).entries, "step %d", step)
				require.Len(t, slices.Concat(o.keys(packPrefix), o.keys(snapshotPrefix), o.keys(catalogPrefix)), 3, "no leftovers")
			})
		}
	}
}

func TestADamagedOrMissingObjectIsNeverTakenForTheEnd(t *testing.T) {
	for _, prefix := range []string{headKey, logKey(window + 5), packPrefix, snapshotPrefix, catalogPrefix} {
		for _, missing := range []bool{false, true} {
			simulate(t, func(t *testing.T, o *objects) {
				a, b := newActiveNode(t, o), newProcess(t, o)
				a.write(3)
				require.NoError(t, a.collect(t.Context(), 1))
				a.write(3)
				require.NoError(t, a.Release(t.Context()))
				key := o.keys(prefix)[0]
				if o.data[key][20] ^= 1; missing {
					delete(o.data, key)
				}
				err := b.takeOver(t.Context())
				require.ErrorIs(t, err, ErrDamaged)
				require.ErrorContains(t, err, key)
				_, err = b.follower.bucket.Head(t.Context())
				require.NotErrorIs(t, err, ErrNotFound, "or a node would start a new log")
			})
		}
	}
}

func TestABucketThatWasRolledBackIsRejectedByANodeThatKnowsMore(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a := newActiveNode(t, o)
		old := &objects{data: maps.Clone(o.data)}
		a.write(3)
		b := newProcess(t, old)
		b.entries = a.entries
		require.ErrorContains(t, b.takeOver(t.Context()), "rolled back")
	})
}

func TestRivalsOnAFlakyStoreLoseNothing(t *testing.T) { rivals(t, 2) }

func TestRivalsOnAFlakyStoreLoseNothingInManyRuns(t *testing.T) {
	systems.Only(t)
	rivals(t, 40)
}

// rivals runs three processes that claim, write, collect, lose their connection and die.
func rivals(t *testing.T, runs int) {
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
				all, final := slices.Concat(acknowledged[:]...), newActiveNode(t, o).entries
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
		p.add(0)
		switch r.IntN(30) {
		case 0:
			p.store.set(away)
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
