package chain

import (
	"cmp"
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/node/storage/backup"
	"penstock/node/storage/backup/archive"
	"penstock/wal"
)

func TestUploaderSavesTheLogOncePerIntervalOrAfterABurst(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.run()
		h.wait(h.uploader.cfg.LogEvery) // the start may have counted as an upload
		h.traffic(1)
		h.wait(time.Second)
		require.Equal(t, h.Applied(), h.saved(), "the last upload is long ago")

		before := h.saved()
		h.traffic(1)
		h.wait(8 * time.Second)
		require.Equal(t, before, h.saved())
		h.wait(2 * time.Second)
		require.Equal(t, h.Applied(), h.saved())

		h.Send("orders", make([]string, smallSizes.LogBytes/10)...)
		h.wait(time.Second)
		require.Equal(t, h.Applied(), h.saved(), "a burst does not wait for the interval")
		h.requireRestores(Request{}, h.Applied())
	})
}

func TestUploaderReportsTheLossDuringAnOutageAndCatchesUpAfterIt(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.run()
		before := h.saved()

		h.store.failOn("PUT", "")
		h.NewTerm() // the first unsaved entry has no time
		h.traffic(1)
		firstUnsaved := h.Now()
		h.traffic(3)
		h.wait(time.Minute)

		state := h.uploader.State()
		require.Equal(t, before, state.Saved.Index)
		require.Equal(t, firstUnsaved, state.UnsavedSince)
		require.Contains(t, state.Failure.Error, errAway.Error())
		require.Greater(t, h.Now().Sub(state.Failure.Since), 45*time.Second, "the failure dates from its first occurrence")
		require.Empty(t, state.GaveUp)

		h.store.setFault(nil)
		h.wait(time.Minute)
		require.Equal(t, State{LogEvery: 10 * time.Second, Recipients: h.uploader.recipients, Saved: Moment{Index: h.Applied(), Time: h.Now(), Link: h.uploader.linkAt(h.Applied())}}, h.uploader.State())
		h.requireRestoresFrom(before)

		// The next outage is measured from its own first entry.
		h.store.failOn("PUT", "")
		h.traffic(1)
		h.wait(time.Minute)
		require.WithinDuration(t, h.Now(), h.uploader.State().UnsavedSince, time.Second)

		h.Advance(h.uploader.cfg.HoldFor + time.Second)
		h.wait(2 * time.Second)
		require.Contains(t, h.uploader.State().GaveUp, "waited for over")
	})
}

func TestUploaderOfAFollowerUploadsNothingAndGoesOnWhereTheLeaderStopped(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.step()
		first := h.Applied()
		h.leaderProgress, _ = h.uploader.Progress()
		objects := len(h.store.objects)

		h.follows.Store(true)
		h.restartUploader()
		h.store.failOn("LIST", "") // so that only the leader's report can tell it
		h.traffic(3)
		h.run()
		h.wait(time.Minute)
		progress, known := h.uploader.Progress()
		require.True(t, known)
		require.Equal(t, first, progress.Saved.Index)
		require.Len(t, h.store.objects, objects)

		h.follows.Store(false)
		h.store.setFault(nil)
		h.wait(2 * time.Minute)
		require.Equal(t, h.Applied(), h.saved())
		require.Len(t, h.catalog().fulls, 1)
		h.requireRestoresFrom(first)
	})
}

func TestUploadsOfTheLogAreCutAtACommandAndRecordTheStateHash(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.step()

		// These entries are no commands, and fill an upload by themselves.
		for range smallSizes.LogBytes/entryOverhead + 1 {
			h.Noop()
		}
		h.traffic(4)
		h.uploadLog()

		logs := h.catalog().logs
		require.Greater(t, len(logs), 2)
		for _, u := range logs {
			require.True(t, h.entry(u.end.Index).Command)
		}

		// A restore compares its own state with that hash.
		d := newDownload(t.Context(), h.store, nil, logs[len(logs)-1:])
		defer d.close()
		require.NoError(t, d.next(func(r *archive.Reader) error {
			require.Equal(t, h.hashAt(h.Applied()), r.Header.StateHash)
			return nil
		}))
	})
}

func TestUploaderStartsANewChainIfItCannotContinueTheOldOne(t *testing.T) {
	for name, interrupt := range map[string]func(*harness){
		"the node has deleted the next entries": func(h *harness) {
			h.wait(time.Second) // for the log to prepare its next segment
			_, err := h.wal.EndSegment(h.Applied())
			require.NoError(h.t, err)
			h.traffic(5)
			h.hashAt(h.Applied()) // while the entries are still there
			h.wal.SetFloor(h.Machine.Horizon() - 1)
			h.wal.ReleaseBelow(h.Machine.Horizon() - 1)
			synctest.Wait()
		},
		"the bucket ends with another entry than the node has there": func(h *harness) {
			progress, _ := h.uploader.Progress()
			progress.Logged.Link = "1111111111111111"
			h.uploader.follow(progress)
		},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, h *harness) {
				h.step()
				before := h.saved()
				h.traffic(5)
				interrupt(h)

				// The log of the new chain restores nothing until it has a full backup.
				h.uploadLog()
				h.traffic(1)
				h.uploadLog()
				require.Equal(t, before, h.saved())

				h.step()
				require.Equal(t, h.Applied(), h.saved())
				h.requireRestores(Request{}, h.Applied())

				spans := h.catalog().Spans()
				require.Len(t, spans, 2)
				require.Equal(t, before, spans[0].To.Index)
				require.Contains(t, h.uploader.State().Gap.Error, fmt.Sprintf("the entries %d to", before+1))
			})
		})
	}
}

func TestProgressCountsAsSavedOnlyWhatAListingSupports(t *testing.T) {
	at := func(index uint64) Moment { return Moment{Index: index} }

	// A new chain began at entry 30, and the upload of the entries up to 40 ends during the listing.
	for name, c := range map[string]struct {
		newest             uint64
		loggedIsRestorable bool
		want               Progress
	}{
		"an object is gone":                {10, false, Progress{Saved: at(10), Logged: at(40)}},
		"the new chain has no full backup": {20, false, Progress{Saved: at(20), Logged: at(40)}},
		"only another chain has one":       {35, false, Progress{Saved: at(35), Logged: at(40)}},
		"the new chain has one":            {30, true, Progress{Saved: at(40), Logged: at(40)}},
		"another leader has gone further":  {50, false, Progress{Saved: at(50), Logged: at(50)}},
	} {
		u := &Uploader{}
		u.follow(Progress{Saved: at(20), Logged: at(20)})
		u.startChain(at(30))

		before := u.beginListing()
		u.noteLog(uploadName{base: 30, end: at(40)}, 1)
		u.noteListing(before, at(c.newest), c.loggedIsRestorable)

		got, _ := u.Progress()
		require.Equal(t, c.want, got, name)
	}
}

func TestProgressDoesNotCountAChainThatBeganDuringTheListing(t *testing.T) {
	u := &Uploader{}
	u.follow(Progress{Saved: Moment{Index: 10}, Logged: Moment{Index: 10}})

	before := u.beginListing()
	u.startChain(Moment{Index: 30})
	u.noteListing(before, Moment{Index: 10}, true)

	got, _ := u.Progress()
	require.EqualValues(t, 10, got.Saved.Index)
}

func TestProgressIgnoresAnUploadThatDoesNotContinueIt(t *testing.T) {
	reported := Progress{Saved: Moment{Index: 20}, Logged: Moment{Index: 20}}

	for _, name := range []uploadName{{base: 21, end: Moment{Index: 30}}, {base: 10, end: Moment{Index: 19}}} {
		u := &Uploader{}
		u.follow(reported)
		u.noteLog(name, 1)

		got, _ := u.Progress()
		require.Equal(t, reported, got)
	}
}

// sizedLog is a log whose entries all have the same size.
type sizedLog struct {
	stats      wal.Stats
	entryBytes int64
}

func (l sizedLog) Stats() wal.Stats            { return l.stats }
func (l sizedLog) SizeFrom(index uint64) int64 { return (1000 - int64(index)) * l.entryBytes }

func TestUploaderGivesUpItsHoldOnlyIfTheLogNeedsThatSpace(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.traffic(4)
		horizon := h.Machine.Horizon()

		// Each entry is 1/64 of the log.
		for name, c := range map[string]struct {
			stats       wal.Stats
			heldEntries uint64
			givesUp     bool
		}{
			"a quarter is used, and the hold is large": {wal.Stats{MaxBytes: 6400, RetainedBytes: 1600, FreeBytes: -1}, 2, true},
			"less is used":                       {wal.Stats{MaxBytes: 6400, RetainedBytes: 1599, FreeBytes: -1}, 2, false},
			"the hold is small":                  {wal.Stats{MaxBytes: 6400, RetainedBytes: 1600, FreeBytes: -1}, 1, false},
			"the disk is smaller than the log":   {wal.Stats{MaxBytes: 1 << 30, RetainedBytes: 1600, FreeBytes: 5000, LowWaterBytes: 200}, 2, true},
			"the disk is low":                    {wal.Stats{MaxBytes: 6400, FreeBytes: -1, LowWater: true}, 1, true},
			"the state needs the entries anyway": {wal.Stats{MaxBytes: 6400, FreeBytes: -1, LowWater: true}, 0, false},
		} {
			h.uploader.deps.Log = sizedLog{stats: c.stats, entryBytes: 100}
			reason := h.uploader.reasonToGiveUp(horizon-c.heldEntries, 0)
			require.Equal(t, c.givesUp, reason != "", name)
		}
	})
}

func TestUploaderNeverSkipsAnEntryThatItCannotRead(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.step()
		before := h.saved()
		h.traffic(2)

		h.damaged = before + 1
		require.ErrorIs(t, h.uploader.uploadLog(t.Context()), damagedEntry(h.damaged))
		require.Equal(t, []uint64{h.damaged}, h.repairs)
		require.Equal(t, before, h.saved())

		h.damaged = 0
		h.uploadLog()
		h.requireRestoresFrom(before)
	})
}

func TestUploaderAbortsAFullBackupWhenItGivesUpItsHold(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		var aborted error
		h.uploader.deps.Take = func(ctx context.Context, _ backup.Trigger, _ backup.Destination) error {
			<-ctx.Done()
			aborted = cmp.Or(aborted, context.Cause(ctx))
			return aborted
		}
		h.store.failOn("PUT", "")
		h.run()
		h.traffic(1)
		h.wait(2 * time.Second)
		require.NoError(t, aborted)

		h.Advance(h.uploader.cfg.HoldFor + time.Second)
		h.wait(2 * time.Second)
		require.ErrorContains(t, aborted, "too far behind")
	})
}

func TestUploaderWithoutSizesPutsASmallLogIntoOneObject(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		cfg := h.uploader.cfg
		cfg.Sizes = Sizes{}
		h.uploader = New(cfg, h.uploader.deps)
		h.schedule = &schedule{Uploader: h.uploader}

		h.step()
		h.traffic(5)
		h.uploadLog()
		require.Len(t, h.store.objects, 3, "the full backup, the log and the name")
	})
}

func TestTheChainGoesOnInCalendarTimeAfterACorrection(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.traffic(3)
		h.step()

		// A step backwards gives later uploads earlier names.
		const offset = -2 * time.Hour
		h.Commit(command.Calendar{Stamp: h.Now().UnixNano(), Wall: h.Now().Add(offset).UnixNano()})
		h.traffic(3)
		h.uploadLog()
		wanted, wantedAt := h.Applied(), h.Now().Add(offset)
		h.takeFull()

		h.traffic(3)
		h.uploadLog()

		spans := h.catalog().Summary().Spans
		require.Len(t, spans, 1)
		require.Equal(t, Moment{Index: h.Applied(), Time: h.Now().Add(offset), Offset: offset, Link: h.uploader.linkAt(h.Applied())}, spans[0].To)
		h.requireRestores(Request{Before: wantedAt.Add(time.Millisecond)}, wanted)
	})
}

func TestUntilFindsAnEntryFromBeforeAForwardStepOfTheCalendar(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.step()
		h.wait(time.Second)
		h.traffic(3)
		wanted, stamp := h.Applied(), h.Machine.Stamp()
		h.traffic(3)
		h.uploadLog()
		h.takeFull()

		h.Commit(command.Calendar{Stamp: h.Now().UnixNano(), Wall: h.Now().Add(10 * time.Minute).UnixNano()})
		h.traffic(3)
		h.uploadLog()

		request := Request{
			Before: h.Machine.Calendar().Time(stamp),
			Until:  func(e archive.Entry, _ command.Entry) bool { return e.Index > wanted },
		}
		h.requireRestores(request, wanted)
	})
}

// A node that has fetched its state from a peer keeps its own log, which may end with entries that were never committed.
// It stops before a leader has corrected them.
func TestAStoppingNodeUploadsNoEntryThatWasNeverCommitted(t *testing.T) {
	for name, missing := range map[string]uint64{"its log is as long as its state": 0, "its log is shorter": 1} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, h *harness) {
				h.traffic(3)
				h.step()
				saved := h.saved()

				// The entries fill several uploads.
				never := command.AppendEntry(nil, h.Machine.Stamp()+1, [][]byte{command.Encode(h.Request("orders", "never"))})
				h.NewTerm()
				h.traffic(10)
				require.NoError(t, h.wal.DeleteRange(saved+1, h.Applied()))
				for index := saved + 1; index <= h.Applied()-missing; index++ {
					require.NoError(t, h.wal.StoreLog(&raft.Log{Index: index, Term: 1, Type: raft.LogCommand, Data: never}))
				}

				h.follows.Store(true)
				err := h.uploader.Flush(t.Context())
				require.Equal(t, saved, h.catalog().newest().Index)
				require.ErrorIs(t, err, errUnconfirmed)

				_, err = Fetch(t.Context(), h.store, Request{})
				require.NoError(t, err)
			})
		})
	}
}
