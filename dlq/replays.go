package dlq

import (
	"context"
	"errors"
	"slices"
	"time"
)

// Changing one record costs a rewrite of its whole file, so failed replays are collected in memory and written together.
// The larger their files are, the longer they wait.
const (
	rewriteBytesPerSecond = 32 << 10
	maxReplayWait         = 10 * time.Minute

	// maxUnwrittenReplays bounds the memory. Each failed replay has at most a reason and the start of a response.
	maxUnwrittenReplays = 4096
)

func rewritePause(bytes int64) time.Duration {
	return time.Duration(bytes/rewriteBytesPerSecond) * time.Second
}

// RewritePause returns the time between two rewrites of the whole volume at which their cost is negligible.
func (v *Volume) RewritePause() time.Duration {
	v.mu.Lock()
	defer v.mu.Unlock()
	return rewritePause(v.bytes())
}

// NoteReplays adds failed replays, or further failures of parked events, to their records. Every reader sees them at once, but the
// files follow only in a later Maintain, in Close, or when too many have collected. A failed write loses their responses, and so
// does a crash before SaveReplays. The replicated state has the rest.
func (v *Volume) NoteReplays(ctx context.Context, failed []Change) error {
	if len(failed) == 0 {
		return nil
	}

	v.mu.Lock()
	if len(v.replays) == 0 {
		v.replaysSince = v.cfg.Now()
	}
	v.replays = append(v.replays, failed...)
	v.replaysUnsaved = true
	full := len(v.replays) >= maxUnwrittenReplays
	v.mu.Unlock()

	if !full {
		return nil
	}
	return v.writeReplays(ctx)
}

// replaysDue reports whether the failed replays have waited long enough for the size of their files.
func (v *Volume) replaysDue() bool {
	v.mu.Lock()
	defer v.mu.Unlock()

	files := map[uint64]bool{}
	for _, c := range v.replays {
		if at, held := v.index.at[hashID([]byte(c.ID))]; held {
			files[at.number()] = true
		}
	}

	var bytes int64
	if files[v.next] {
		bytes = v.active.size
	}
	for _, s := range v.sealed {
		if files[s.number] {
			bytes += s.size
		}
	}

	wait := min(rewritePause(bytes), maxReplayWait)
	return v.cfg.Now().Sub(v.replaysSince).Abs() >= wait
}

// writeReplays writes the failed replays to their files. They stay in memory until then, so that readers never miss one.
func (v *Volume) writeReplays(ctx context.Context) error {
	v.replaysMu.Lock()
	defer v.replaysMu.Unlock()

	replays := v.unwrittenReplays()
	if len(replays) == 0 {
		return nil
	}
	err := v.Update(ctx, replays)

	v.mu.Lock()
	defer v.mu.Unlock()

	v.replays = slices.Clone(v.replays[len(replays):])
	v.replaysSince = v.cfg.Now()
	v.replaysUnsaved = true
	if v.hasNoted && v.usable() == nil {
		err = errors.Join(err, v.saveReplays())
	}
	return err
}

// unwrittenReplays returns the failed replays that the files may lack. A reader must call it before it opens a file.
func (v *Volume) unwrittenReplays() []Change {
	v.mu.Lock()
	defer v.mu.Unlock()
	return slices.Clone(v.replays)
}
