package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"

	"penstock/client/apitype"
	"penstock/internal/loop"
	"penstock/jepsen/client"
	"penstock/jepsen/history"
	"penstock/jepsen/workload"
	"penstock/plugin"
)

// upstream is the system that a channel's source reads: a list of records, whose checkpoint is a count.
//
// It is a writer for the checkers. Each record is a write that begins when the record is made. The write is
// acknowledged by an Ack, or by an Open at a later checkpoint.
type upstream struct {
	run     *run
	channel channel
	name    string

	mu      sync.Mutex
	dice    dice
	records []record
	ops     []history.Op
	deleted int  // the records before this one are gone
	acked   int  // the highest checkpoint that is known to be committed
	mayLose bool // an operator has asked to skip a gap
}

type record struct {
	event     *plugin.Event
	committed bool
}

func newUpstream(r *run, c channel) *upstream {
	return &upstream{run: r, channel: c, name: c.Name + ".source", dice: newDice(r.plan.Seed)}
}

func (u *upstream) produce(ctx context.Context) {
	for loop.Sleep(ctx, rand.N(u.channel.every(4))) {
		if !u.run.env.Held.Load() {
			u.mu.Lock()
			u.add()
			u.mu.Unlock()
		}
	}
}

// add makes the next record. The caller holds mu.
func (u *upstream) add() {
	trait := u.channel.drawTrait(u.name)(u.dice.Rand)
	p := workload.NewPayload(u.dice.Rand, u.name, uint64(len(u.records)+1), trait)
	e := &plugin.Event{
		Id:       p.ID(),
		Source:   p.Source(),
		Type:     p.Type,
		Subject:  p.Key,
		Data:     p.JSON(),
		DataKind: plugin.DataJSON,
	}
	u.records = append(u.records, record{event: e})

	op := u.op(history.Invoke, len(u.records)-1)
	op.IDs = []string{e.Id}
	op.Sums = []string{client.Sum(e.Data)}
	op.Traits = []history.Trait{trait}
	u.ops = append(u.ops, op)
}

func (u *upstream) op(typ history.Type, i int) history.Op {
	return history.Op{
		T:       u.run.clock.Now(),
		Type:    typ,
		Client:  u.name,
		Seq:     uint64(i),
		F:       history.Write,
		Channel: u.channel.Name,
	}
}

// commit acknowledges the writes of some records. The caller holds mu.
func (u *upstream) commit(from, to int) {
	for i := from; i < to; i++ {
		if !u.records[i].committed {
			u.records[i].committed = true
			u.ops = append(u.ops, u.op(history.OK, i))
		}
	}
}

// reader is one open source plugin.
type reader struct {
	*upstream
	next    int
	skipped bool // its next batch must have the checkpoint behind the gap
}

// open returns a reader at the request's checkpoint. It records a violation if the checkpoint has gone back, or if a gap is
// skipped without an operator's decision.
func (u *upstream) open(req *plugin.OpenSourceRequest) (*reader, error) {
	u.mu.Lock()
	defer u.mu.Unlock()

	next, _ := strconv.Atoi(string(req.Checkpoint)) // empty is 0
	if next < u.acked {
		u.run.violation(u.name, "it was opened at checkpoint %d, after %d had been acknowledged", next, u.acked)
	}
	if req.SkipGap && !u.mayLose {
		u.run.violation(u.name, "it was told to skip a gap, and no operator has decided that")
	}

	u.acked = max(u.acked, next)
	u.commit(min(u.deleted, next), next)
	if req.SkipGap {
		next = max(next, u.deleted)
	}
	return &reader{upstream: u, next: next, skipped: req.SkipGap}, nil
}

// rememberCheckpoints notes each source's acknowledged checkpoint. Call it before all disks are copied, and call rewind once
// they are back at the copies, because a copy cannot hold a checkpoint that was committed after it.
//
// Checkpoints can advance even though no records are made any more: if the last batch had no checkpoint, a restarted source
// reads it again and may then commit one.
func (r *run) rememberCheckpoints() (rewind func()) {
	acked := map[*upstream]int{}
	for _, u := range r.upstreams {
		u.mu.Lock()
		acked[u] = u.acked
		u.mu.Unlock()
	}

	return func() {
		for u, checkpoint := range acked {
			u.mu.Lock()
			u.acked = checkpoint
			u.mu.Unlock()
		}
	}
}

// read returns the next batch of records after a random wait. Some batches have no checkpoint, so the node must keep the
// previous one and drop the duplicates.
func (r *reader) read(ctx context.Context, req *plugin.ReadRequest) (*plugin.SourceBatch, error) {
	if !loop.Sleep(ctx, min(rand.N(time.Second), time.Duration(req.MaxWaitMs)*time.Millisecond)) {
		return nil, ctx.Err()
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	if r.next < r.deleted {
		return nil, plugin.Gap(fmt.Errorf("records %d to %d are deleted", r.next+1, r.deleted))
	}

	b := &plugin.SourceBatch{}
	from := r.next
	for ; r.next < len(r.records) && len(b.Records) < int(req.MaxRecords); r.next++ {
		b.Records = append(b.Records, &plugin.Record{Event: r.records[r.next].event})
	}

	if from < r.next || r.skipped {
		b.Receipt = fmt.Append(nil, from, r.next)
		if r.skipped || !r.dice.oneIn(4) || r.channel.Semantics == "at-most-once" {
			b.Checkpoint = fmt.Append(nil, r.next)
		}
	}

	r.skipped = false
	return b, nil
}

func (r *reader) ack(req *plugin.AckRequest) {
	var from, to int
	_, err := fmt.Sscan(string(req.Receipt), &from, &to)
	must(err)

	r.mu.Lock()
	defer r.mu.Unlock()
	r.commit(from, to)
	if len(req.Checkpoint) > 0 {
		r.acked = max(r.acked, to)
	}
}

// sourcesRead fails while a record that still exists is not known to be committed.
func (r *run) sourcesRead(context.Context) (err error) {
	for _, u := range r.upstreams {
		u.mu.Lock()
		for _, record := range u.records[u.deleted:] {
			if !record.committed {
				err = fmt.Errorf("the source has not acknowledged %s", record.event.Id)
			}
		}
		u.mu.Unlock()
	}
	return err
}

func withSource(p plan) (names []string) {
	for _, c := range p.Channels {
		if c.Source {
			names = append(names, c.Name)
		}
	}
	return names
}

// gap deletes all records, one of them unread. The operator skips the gap, and until then the source must stand still.
func gap(a *action) {
	u := a.upstreams[a.Target]
	if !a.begin("gap " + a.Target) {
		return
	}
	defer a.end("gap " + a.Target)

	u.mu.Lock()
	u.add()
	u.deleted = len(u.records)
	deleted := u.deleted
	u.mu.Unlock()

	// Leave the source stuck for the step's duration, and then skip the gap as an operator would.
	a.lasting()
	a.until("the source goes on behind the gap", func(ctx context.Context) error {
		u.mu.Lock()
		u.mayLose = true
		passed := u.acked >= deleted
		u.mu.Unlock()
		if passed {
			a.confirm("%d records were deleted", deleted)
			return nil
		}

		err := a.post(ctx, "/v1/sources/"+a.Target+"/"+a.Target+"-source/skip", apitype.ReasonRequest{Reason: a.reason()}, nil)
		return errors.Join(errors.New("its checkpoint is before the gap"), err)
	})
}
