package chain

import (
	"context"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/fsm/command"
	"penstock/node/storage/backup"
	"penstock/node/storage/backup/archive"
)

func TestFetchAsksForTheHistoryOfAForkBehindAGap(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.step()
		fork := h.uploader.ownProgress().Saved
		h.Commit(command.Tick{})
		h.Commit(command.Tick{})
		h.uploadLog()
		own := h.uploader.ownProgress().Saved

		// A clone has another entry after the fork.
		clone, err := h.uploader.readLog(fork, fork.Index+1)
		require.NoError(t, err)
		clone.entries[0].Data = command.AppendEntry(nil, h.Now().UnixNano()+1, nil)
		clone.endLink = someKey.link(clone.entries[0])
		_, err = h.uploader.put(t.Context(), clone.name(), clone.write)
		require.NoError(t, err)

		// The chain after the gap cannot be compared with either branch.
		h.traffic(2)
		h.uploader.startChain(h.uploader.momentNow(h.Applied()))
		h.step()
		h.requireRestores(Request{}, h.Applied())

		_, err = Fetch(t.Context(), h.store, Request{BeforeIndex: fork.Index + 2})
		var forked *ForkError
		require.ErrorAs(t, err, &forked)
		require.Equal(t, []Moment{own, clone.name().end}, forked.Histories)
		h.requireRestores(Request{BeforeIndex: fork.Index + 2, History: own.Link}, fork.Index+1)
	})
}

// Fetch detects a fork by comparing the end of a branch with the entry that the newest history has at the same index. If
// the upload with that entry is damaged or missing, the restore succeeds, but lists the branch as Uncompared.
func TestFetchReportsABranchThatItCouldNotCompare(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		// The cluster uploads a full backup, a log of two entries, and another full backup.
		h.step()
		fork := h.uploader.ownProgress().Saved
		h.Commit(command.Tick{})
		h.Commit(command.Tick{})
		h.uploadLog()
		ownLog := h.catalog().logs[0].parts[0].key()
		h.takeFull()
		require.Empty(t, h.requireRestores(Request{}, h.Applied()).Uncompared)

		// A clone of the cluster uploads a different entry after the first full backup. A different timestamp is enough to
		// change its link, the hash by which entries are compared.
		clone, err := h.uploader.readLog(fork, fork.Index+1)
		require.NoError(t, err)
		clone.entries[0].Data = command.AppendEntry(nil, h.Now().UnixNano()+1, nil)
		clone.endLink = someKey.link(clone.entries[0])
		_, err = h.uploader.put(t.Context(), clone.name(), clone.write)
		require.NoError(t, err)

		// As long as the cluster's own log is intact, it proves the fork.
		_, err = Fetch(t.Context(), h.store, Request{})
		require.ErrorAs(t, err, new(*ForkError))

		// The restore starts from the second full backup, so it still works if that log is damaged or deleted.
		want := []Moment{clone.name().end}
		h.store.objects[ownLog][0] ^= 1
		require.Equal(t, want, h.requireRestores(Request{}, h.Applied()).Uncompared)

		delete(h.store.objects, ownLog)
		require.Equal(t, want, h.requireRestores(Request{}, h.Applied()).Uncompared)
	})
}

func TestFetchNamesTheCloneThatHasContinuedTheUploadsBeforeAGap(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.step()
		h.Commit(command.Tick{})
		h.uploadLog()
		lastSaved := h.uploader.ownProgress().Saved

		// The cluster has a gap, and then begins a new chain.
		h.Commit(command.Tick{})
		h.Commit(command.Tick{})
		h.uploader.startChain(h.uploader.momentNow(h.Applied()))
		h.step()
		h.Commit(command.Tick{})
		h.uploadLog()
		own := h.uploader.ownProgress().Saved

		// A clone still has the entries of the gap. It continues the old chain, and ends with an entry of its own.
		clone, err := h.uploader.readLog(lastSaved, own.Index)
		require.NoError(t, err)
		last := &clone.entries[len(clone.entries)-1]
		last.Data = command.AppendEntry(nil, h.Now().UnixNano()+1, nil)
		clone.endLink = someKey.link(*last)
		_, err = h.uploader.put(t.Context(), clone.name(), clone.write)
		require.NoError(t, err)

		_, err = Fetch(t.Context(), h.store, Request{BeforeIndex: lastSaved.Index + 1, History: own.Link})

		var other *OtherHistoryError
		require.ErrorAs(t, err, &other)
		require.Equal(t, []Moment{clone.name().end}, other.Histories)
		h.requireRestores(Request{BeforeIndex: lastSaved.Index + 1, History: other.Histories[0].Link}, lastSaved.Index)
	})
}

// uploadAsClone uploads the entries after a moment up to index, like a clone whose last entry is its own. It returns the
// end of that upload.
func (h *harness) uploadAsClone(after Moment, index uint64) Moment {
	h.t.Helper()
	piece, err := h.uploader.readLog(after, index)
	require.NoError(h.t, err)
	require.Equal(h.t, index, piece.header.Index, "the entries fit into one upload")

	last := &piece.entries[len(piece.entries)-1]
	last.Data = command.AppendEntry(nil, h.Now().UnixNano()+1, nil)
	piece.endLink = someKey.link(*last)
	_, err = h.uploader.put(h.t.Context(), piece.name(), piece.write)
	require.NoError(h.t, err)
	return piece.name().end
}

// uploadFullAs uploads a full backup of the present state that begins a chain, and is named for the given moment.
func (h *harness) uploadFullAs(end Moment) {
	h.t.Helper()
	put := func(ctx context.Context, header archive.Header, write func(io.Writer) error) error {
		name := uploadName{cluster: someCluster, kind: fullKind, base: header.Base, baseLink: unknownLink, end: end}
		_, err := h.uploader.put(ctx, name, write)
		return err
	}
	require.NoError(h.t, h.take(h.t.Context(), backup.Continuous, put))
}

// saveTicks commits and uploads some entries, and returns the saved moment.
func (h *harness) saveTicks(entries int) Moment {
	h.t.Helper()
	for range entries {
		h.Commit(command.Tick{})
	}
	h.uploadLog()
	return h.uploader.ownProgress().Saved
}

// twoClones has the moments of a bucket in which each of two clones has forked on its own side of a gap:
//
//	                /-- firstClone
//	full -- shared -+-- beforeGap    (gap)    full -- newest
//	                \------------------------------------------ secondClone
//
// The second clone has the cluster's entries up to its last one.
type twoClones struct{ shared, firstClone, beforeGap, newest, secondClone Moment }

func (h *harness) withTwoClonesAroundAGap() (m twoClones) {
	h.step()
	m.shared = h.saveTicks(2)
	m.beforeGap = h.saveTicks(2)
	m.firstClone = h.uploadAsClone(m.shared, m.shared.Index+1)

	h.Commit(command.Tick{})
	h.uploader.startChain(h.uploader.momentNow(h.Applied()))
	h.step()
	m.newest = h.saveTicks(1)
	m.secondClone = h.uploadAsClone(m.shared, m.newest.Index)
	return m
}

func TestFetchDoesNotAskForTheHistoryOfAMomentThatAllOfThemShare(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		m := h.withTwoClonesAroundAGap()

		// The chosen history fits both branches before the gap, but they only part later.
		h.requireRestores(Request{BeforeIndex: m.shared.Index, History: m.newest.Link}, m.shared.Index-1)
		h.requireRestores(Request{BeforeIndex: m.shared.Index + 1, History: m.newest.Link}, m.shared.Index)
	})
}

func TestFetchStopsAskingOnceTheChosenHistoryHasTheMoment(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		m := h.withTwoClonesAroundAGap()

		for index := m.shared.Index + 1; index <= m.beforeGap.Index; index++ {
			// Nothing shows which of the branches before the gap the newest chain continues.
			_, err := Fetch(t.Context(), h.store, Request{BeforeIndex: index + 1, History: m.newest.Link})
			var forked *ForkError
			require.ErrorAs(t, err, &forked)
			require.Equal(t, []Moment{m.beforeGap, m.firstClone}, forked.Histories)

			// Both the newest chain and the second clone fit this answer, but they only part after it.
			h.requireRestores(Request{BeforeIndex: index + 1, History: m.beforeGap.Link}, index)
			require.ErrorContains(t, err, "--history "+m.newest.Link+" fits 2 histories")
		}

		// The same answer leaves later moments open.
		for _, beforeIndex := range []uint64{m.beforeGap.Index + 2, 0} {
			_, err := Fetch(t.Context(), h.store, Request{BeforeIndex: beforeIndex, History: m.beforeGap.Link})
			var forked *ForkError
			require.ErrorAs(t, err, &forked)
			require.ElementsMatch(t, []Moment{m.newest, m.secondClone}, forked.Histories)
		}
	})
}

func TestUntilNeedsOnlyTheHistoryUpToTheEntryThatItFinds(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		m := h.withTwoClonesAroundAGap()
		until := func(history Moment, index uint64) Request {
			return Request{
				Before:  m.shared.Time, // selects the first full backup
				History: history.Link,
				Until:   func(e archive.Entry, _ command.Entry) bool { return e.Index == index },
			}
		}

		h.requireRestores(until(m.newest, m.shared.Index), m.shared.Index-1)
		h.requireRestores(until(m.beforeGap, m.beforeGap.Index), m.beforeGap.Index-1)

		// The other branch has another entry there, at which the search might not have ended.
		_, err := Fetch(t.Context(), h.store, until(m.newest, m.shared.Index+1))
		require.ErrorAs(t, err, new(*ForkError))

		_, err = Fetch(t.Context(), h.store, until(m.beforeGap, m.newest.Index))
		require.ErrorAs(t, err, new(*ForkError))
	})
}

func TestFetchAsksForTheHistoryOfATimeAtWhichOnlyTheCloneHadMovedOn(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.step()
		shared := h.saveTicks(1)

		// The idle cluster takes a full backup of the shared entry, an hour after a clone has written the next one.
		h.takeFull()
		h.Advance(time.Minute)
		h.saveTicks(1)
		clone, err := h.uploader.readLog(shared, shared.Index+1)
		require.NoError(t, err)
		clone.header.Created = shared.Time.Add(time.Second)
		clone.entries[0].Data = command.AppendEntry(nil, clone.header.Created.UnixNano(), nil)
		clone.endLink = someKey.link(clone.entries[0])
		_, err = h.uploader.put(t.Context(), clone.name(), clone.write)
		require.NoError(t, err)

		_, err = Fetch(t.Context(), h.store, Request{Before: shared.Time.Add(time.Minute)})
		require.ErrorAs(t, err, new(*ForkError))
		h.requireRestores(Request{Before: shared.Time}, shared.Index-1)
	})
}

// An upload of the log is dated by its last entry, and a full backup by the time at which it was taken. So an idle cluster
// can have two uploads that end at the same entry, but are hours apart.
func TestFetchDoesNotTakeALateFullBackupOfTheSameEntryForAFork(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.step()
		first := h.Applied()
		saved := h.saveTicks(2)

		// A node that no longer has the entry begins a chain without its link.
		h.uploadFullAs(Moment{Index: saved.Index, Time: saved.Time.Add(time.Hour), Link: unknownLink})
		h.requireRestoresFrom(first)

		// The same holds if the older chain goes on.
		h.Advance(2 * time.Hour)
		h.saveTicks(2)
		h.requireRestoresFrom(first)
	})
}

func TestFetchTakesAnEarlierEntryThatWasWrittenLaterForAFork(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.step()
		fork := h.saveTicks(1)
		h.Commit(command.Tick{})
		h.Commit(command.Tick{})
		h.uploader.startChain(h.uploader.momentNow(h.Applied()))
		h.step()

		// An hour after the gap, an old copy of the disks writes its own entry at an index within that gap.
		clone, err := h.uploader.readLog(fork, fork.Index+1)
		require.NoError(t, err)
		clone.header.Created = clone.header.Created.Add(time.Hour)
		_, err = h.uploader.put(t.Context(), clone.name(), clone.write)
		require.NoError(t, err)

		_, err = Fetch(t.Context(), h.store, Request{})
		require.ErrorAs(t, err, new(*ForkError))
	})
}

// The cluster can't have had a state before it wrote the last entry of that state.
func TestFetchTakesAFullBackupFromLongBeforeItsEntryForAFork(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.step()
		h.Advance(2 * time.Hour)
		own := h.saveTicks(2)
		h.uploadFullAs(Moment{Index: own.Index, Time: own.Time.Add(-time.Hour), Link: unknownLink})

		_, err := Fetch(t.Context(), h.store, Request{})
		require.ErrorAs(t, err, new(*ForkError))
	})
}

func TestFetchNeverBeginsAtAClonesFullBackupForAMomentOfTheChosenHistory(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.step()
		h.saveTicks(2)
		h.Advance(30 * time.Second)
		beforeGap := h.saveTicks(2)

		h.Advance(5 * time.Minute)
		h.Commit(command.Tick{})
		h.uploader.startChain(h.uploader.momentNow(h.Applied()))
		h.step()
		newest := h.saveTicks(1)

		// The clone's backup is from just before the requested moment, and gets further than any other from that time.
		clonesLink := strings.Repeat("a", len(newest.Link))
		h.uploadFullAs(Moment{Index: newest.Index, Time: beforeGap.Time.Add(-20 * time.Second), Link: clonesLink})

		_, err := Fetch(t.Context(), h.store, Request{History: beforeGap.Link, Before: beforeGap.Time.Add(-10 * time.Second)})
		require.ErrorAs(t, err, new(*ForkError))
	})
}

// The uploads of a later leader have entries that a deposed one lacks, just like those of a clone.
func TestOnlyALeaderThatHasConfirmedItsTermReportsAFork(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.step()
		own := h.saveTicks(1)
		h.uploadFullAs(Moment{Index: own.Index + 10, Time: own.Time, Link: unknownLink})

		h.ReadIndexError = cluster.ErrNoLeader // Another node leads, although this one does not know that yet.
		err := h.schedule.check(t.Context())
		require.Zero(t, h.uploader.mu.fork)
		require.ErrorIs(t, err, cluster.ErrNoLeader, "so that the check is repeated")

		h.ReadIndexError = nil
		require.NoError(t, h.schedule.check(t.Context()))
		require.NotZero(t, h.uploader.mu.fork)
	})
}
