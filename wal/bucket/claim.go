package bucket

import (
	"cmp"
	"context"
	"errors"
	"math"
	"time"

	"penstock/internal/loop"
)

const (
	pollInterval = 250 * time.Millisecond
	// maxSilencePerPoll limits how much one poll adds to the active node's silence. A slow poll suggests an outage of the bucket,
	// and then the active node could not write either.
	maxSilencePerPoll = time.Second
)

// Config describes a future writer. All fields are required.
type Config struct {
	ActiveNode ActiveNode
	// Flush is the least time between two log objects, unless the second one is full.
	Flush time.Duration
	// Waiting is called after each poll while another process holds the log.
	Waiting func(Head)
	// Now returns the time that a successor should continue from, or zero while that is unknown. It must not block.
	Now func() time.Time
}

// TakeOver follows the log until the active node has released it or is silent, and then claims it. The replica then has
// every entry. The caller must close the Writer, which outlives ctx.
func (f *Follower) TakeOver(ctx context.Context, cfg Config) (*Writer, error) {
	for {
		h, err := f.awaitVacancy(ctx, cfg.Waiting)
		if err != nil {
			return nil, err
		}

		if w, err := f.claim(ctx, h, cfg); !errors.Is(err, ErrFenced) {
			return w, err
		}
	}
}

// awaitVacancy returns a released head, or one written at least takeOverAfter ago.
func (f *Follower) awaitVacancy(ctx context.Context, waiting func(Head)) (Head, error) {
	var seen Head
	var silence time.Duration
	for polled := time.Now(); ; loop.Sleep(ctx, pollInterval) {
		h, err := f.CatchUp(ctx)
		if err != nil {
			return h, err
		}

		silence += min(time.Since(polled), maxSilencePerPoll)
		polled = time.Now()
		if h.Nonce != seen.Nonce {
			seen = h
			silence = 0
			f.bucket.metrics.sawNewObject(h.Epoch)
		}

		if h.Released || silence >= takeOverAfter {
			return h, nil
		}
		waiting(h)
	}
}

// claim takes the log over. The follower must have caught up with h.
func (f *Follower) claim(ctx context.Context, h Head, cfg Config) (*Writer, error) {
	began := time.Now()
	h.Epoch++
	h.ActiveNode = cfg.ActiveNode
	h.Released = false

	// Announce the time that this node will continue from, because it may commit entries and die before its first heartbeat.
	// Another standby would then use its own copy, which may be ahead.
	h.Time = time.Time{}
	if now, known := f.ActiveNodeTime(); known {
		h.Time = now.UTC()
	}

	h, err := f.bucket.writeHead(ctx, h)
	if err != nil {
		return nil, err
	}

	failed := f.fence(ctx, h.Epoch)

	// If a successor has collected the objects meanwhile, the end or damage that we found is not real, so ErrFenced takes
	// precedence.
	if err := cmp.Or(f.bucket.stillHeld(ctx, h), failed); err != nil {
		f.at, f.epoch = Mark{}, 0
		return nil, err
	}

	return newWriter(f.bucket, h, began, f.at, cfg), nil
}

// fence reads to the end of the log, and occupies every number that an earlier writer may still be sending.
func (f *Follower) fence(ctx context.Context, epoch uint64) error {
	if err := f.readLog(ctx, math.MaxUint64); !errors.Is(err, ErrNotFound) {
		return err
	}
	if last, _ := f.replica.Last(); last != f.at.Index {
		return damaged("the log ends at entry %d, but this node has %d: was the bucket rolled back?", f.at.Index, last)
	}

	for covered := 0; covered < window && f.epoch <= epoch; {
		fence := segment{cluster: f.cluster, epoch: epoch, number: f.at.Number + 1}
		_, err := f.bucket.put(ctx, logKey(fence.number), fence.encode(), Absent)
		switch {
		case err == nil:
			err = f.take(fence)
		case errors.Is(err, ErrCondition): // the object is live before our first fence, and dead after it
			err = required(f.readLog(ctx, fence.number))
		}
		if err != nil {
			return err
		}

		if f.epoch == epoch {
			covered++
		}
	}

	if f.epoch > epoch {
		return damaged("the log has epoch %d, but the head has %d: was the head rolled back?", f.epoch, epoch)
	}
	return nil
}
