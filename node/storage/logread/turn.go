package logread

import (
	"context"
	"runtime"
	"strconv"
	"time"

	"penstock/internal/limit/semaphore"
)

// Reading one event again costs as much as decoding its whole request. Retries and keyed order can cause that for every
// event, so one channel could take all cores and keep a request in memory for each running attempt. Such reads therefore
// take turns by channel. The first read of an entry and reads from the cache need no turn.

// turnTime is how long a read keeps its turn while others wait. It always finishes the current entry.
const turnTime = 25 * time.Millisecond

// newTurns gives one channel at most half of the cores, and leaves a turn for another.
func newTurns() *semaphore.Fair {
	each := max(1, runtime.GOMAXPROCS(0)/2)
	return semaphore.NewFair(each+1, each)
}

// turn is the state of a Reader from InTurns. The zero turn never waits.
type turn struct {
	ctx          context.Context
	channelIndex uint64
	owner        string // set while it holds a slot
	since        time.Time
}

// InTurns returns a Reader for one goroutine that works for a channel. Its methods wait for the channel's turn before
// they read an entry again, and fail if ctx ends meanwhile. Call EndTurn once the events are decoded, and wait for
// nothing else before that.
func (r *Reader) InTurns(ctx context.Context, channelIndex uint64) *Reader {
	own := *r
	own.turn = turn{ctx: ctx, channelIndex: channelIndex}
	return &own
}

// EndTurn gives up the turn, if the Reader has one.
func (r *Reader) EndTurn() {
	if r.turn.owner != "" {
		r.turns.Release(r.turn.owner)
		r.turn.owner = ""
	}
}

func (r *Reader) awaitTurn() error {
	t := &r.turn
	if t.ctx == nil {
		return nil
	}
	keepsTurn := t.owner != "" && (time.Since(t.since) < turnTime || !r.turns.Blocks(t.owner))
	if keepsTurn {
		return nil
	}

	r.EndTurn()
	owner := strconv.FormatUint(t.channelIndex, 10)
	if err := r.turns.Acquire(t.ctx, owner); err != nil {
		return err
	}
	t.owner = owner
	t.since = time.Now()
	return nil
}

// awaitDecoding waits for a turn if a request that is being read again has yet to be decoded. A scan may have cached it
// without decoding it.
func (r *Reader) awaitDecoding(e *Entry, req *Request) error {
	if !e.again || req.decoded.Load() {
		return nil
	}
	return r.awaitTurn()
}
