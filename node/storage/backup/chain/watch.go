package chain

import (
	"context"
	"errors"
	"time"

	"penstock/internal/humanize"
	"penstock/internal/loop"
)

// watch keeps the entries that the bucket lacks from being deleted, and tracks the age of the oldest unsaved one. It never
// waits for the bucket.
func (u *Uploader) watch(ctx context.Context) {
	started := time.Now()
	var unsaved, unlogged nextCommand
	for range loop.Changes(ctx, minPollInterval, maxPollInterval, u.deps.Machine.Changed) {
		if !u.deps.Cluster.IsLeader() {
			u.noteFollowing()
			if progress, ok := u.deps.LeaderProgress(); ok {
				u.follow(progress)
			}
		}

		progress, _ := u.Progress()
		waited := time.Since(started)
		if progress.Logged.Index > 0 {
			waited = u.age(unlogged.after(u, progress.Logged))
		}

		gaveUp := u.reasonToGiveUp(progress.Logged.Index+1, waited)
		if gaveUp == "" {
			// The last uploaded entry is held too, so that the node can recognize its own chain after a restart.
			u.hold.From(progress.Logged.Index)
		} else {
			u.hold.Suspend()
		}

		u.noteWatch(unsaved.after(u, u.ownProgress().Saved), gaveUp)
	}
}

// reasonToGiveUp returns why the node cannot hold the entries from next on, or "". Giving up deletes nothing by itself,
// so the chain goes on if retention.keep still has the entries when the bucket is back.
func (u *Uploader) reasonToGiveUp(next uint64, waited time.Duration) string {
	if waited > u.cfg.HoldFor {
		return "they have waited for over " + humanize.Duration(u.cfg.HoldFor)
	}

	wanted := u.hold.WantedFrom()
	if next >= wanted { // the node keeps them anyway
		return ""
	}

	log := u.deps.Log.Stats()
	capacity := log.MaxBytes
	if log.FreeBytes >= 0 {
		capacity = min(capacity, log.RetainedBytes+max(0, log.FreeBytes-log.LowWaterBytes))
	}

	held := u.deps.Log.SizeFrom(next) - u.deps.Log.SizeFrom(wanted)
	// Quotas can reject events once the log is half full, so the hold ends well before that.
	if log.LowWater || (log.RetainedBytes >= capacity/4 && held >= capacity/32) {
		return "the log needs their space"
	}
	return ""
}

func (u *Uploader) noteWatch(unsavedSince time.Time, gaveUp string) {
	u.mu.Lock()
	before := u.mu.gaveUp
	u.mu.unsavedSince = unsavedSince
	u.mu.gaveUp = gaveUp
	abortFull := u.mu.abortFull
	u.mu.Unlock()

	if gaveUp != "" && before == "" {
		u.deps.Logger.Warn("this node no longer keeps entries for the backup in the bucket", "reason", gaveUp)
		abortFull(errors.New("the bucket is too far behind, and a full backup would hold the log too"))
	}
}

// age returns the cluster time that has passed since the given time, or 0 for the zero time.
func (u *Uploader) age(since time.Time) time.Duration {
	if since.IsZero() {
		return 0
	}
	return max(0, u.deps.Cluster.Now().Sub(since))
}

// nextCommand remembers the time of the first command after an index, because the entry may be deleted later.
type nextCommand struct {
	index uint64
	at    time.Time
}

// after returns the time of the first applied command after m, or the zero time if there is none. If the entry cannot be
// read, it errs towards the past.
func (n *nextCommand) after(u *Uploader, m Moment) time.Time {
	applied := u.applied()
	if m.Index == 0 || applied <= m.Index {
		return time.Time{}
	}

	if n.index != m.Index {
		*n = nextCommand{index: m.Index}
	}
	for index := m.Index + 1; n.at.IsZero() && index <= applied; index++ {
		var err error
		if _, n.at, err = u.entry(index); err != nil {
			n.at = m.ClusterTime()
		}
	}
	return n.at
}
