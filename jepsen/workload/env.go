package workload

import (
	"context"
	"encoding/binary"
	"hash/fnv"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"penstock/jepsen/client"
	"penstock/jepsen/history"
)

// Env is the state shared by all clients of a run.
type Env struct {
	Clients []*client.Client // one per node
	Clock   history.Clock
	Dir     string // of the histories
	Seed    uint64

	// Acked counts acknowledged events, for progress and the liveness phase.
	Acked atomic.Int64
	// LastAck is the time (Clock) of the newest acknowledgement.
	LastAck atomic.Int64
	// Held keeps the writers from starting new requests. Probes ignore it.
	Held atomic.Bool
	// QueuesIgnoreHeld lets the users of queues go on while Held is set. [Env.Quiesce] still stops them.
	QueuesIgnoreHeld bool

	quiescing atomic.Bool
	inFlight  atomic.Int64 // requests between beginRequest and their end

	probes atomic.Int64 // numbers their histories

	mu        sync.Mutex
	unsettled []string // writers that had to give a request up
}

// Unsettled returns the writers whose last request never succeeded on any node.
func (e *Env) Unsettled() []string {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Sorted(slices.Values(e.unsettled))
}

func (e *Env) gaveUp(what string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.unsettled = append(e.unsettled, what)
}

// random gives each client a stream of its own that follows from the seed.
func (e *Env) random(name string) *rand.Rand {
	h := fnv.New64a()
	h.Write(binary.LittleEndian.AppendUint64(nil, e.Seed))
	h.Write([]byte(name))
	return rand.New(rand.NewPCG(e.Seed, h.Sum64()))
}

// recorder is one client's history.
type recorder struct {
	env    *Env
	name   string
	out    *history.Writer[history.Op]
	seq    uint64
	random *rand.Rand
}

func (e *Env) recorder(name string) (*recorder, error) {
	out, err := history.Create[history.Op](filepath.Join(e.Dir, name+".jsonl"))
	if err != nil {
		return nil, err
	}
	return &recorder{env: e, name: name, out: out, random: e.random(name)}, nil
}

// invoke records that an operation starts and returns the operation for its completion.
func (r *recorder) invoke(op history.Op) history.Op {
	r.seq++
	op.Client = r.name
	op.Seq = r.seq
	op.T = r.env.Clock.Now()
	op.Type = history.Invoke
	r.out.Append(op)
	return op
}

// complete records the outcome of an operation, without repeating the invocation's arguments.
func (r *recorder) complete(op history.Op, a client.Response) history.Op {
	op.T = r.env.Clock.Now()
	op.IDs, op.Sums, op.Traits, op.From = nil, nil, nil, ""
	op.Status, op.Problem = a.Status, a.Problem

	switch a.Outcome {
	case client.Done:
		op.Type = history.OK
	case client.NotDone:
		op.Type, op.Error = history.Fail, a.Error()
	default:
		op.Type, op.Error = history.Info, a.Error()
	}

	r.out.Append(op)
	return op
}

// node picks a node: mostly the one used before, as real clients do, sometimes another, always another after
// a failure.
func (r *recorder) node(current *client.Client, failed bool) *client.Client {
	if current != nil && !failed && r.random.IntN(20) != 0 {
		return current
	}
	return r.env.Clients[r.random.IntN(len(r.env.Clients))]
}

func (e *Env) acked(n int) {
	e.Acked.Add(int64(n))
	e.LastAck.Store(e.Clock.Now())
}

// think is a writer's pause between two requests. It goes on while the writers are held.
func (e *Env) think(ctx context.Context, d time.Duration) {
	pause(ctx, d)
	for e.Held.Load() && ctx.Err() == nil {
		pause(ctx, 20*time.Millisecond)
	}
}

// Quiesce keeps the users of queues and reminders from changing anything, and returns when their requests in flight
// have ended. A backup that is taken before resume therefore has everything that was confirmed to them.
func (e *Env) Quiesce() (resume func()) {
	e.quiescing.Store(true)
	for e.inFlight.Load() > 0 {
		time.Sleep(20 * time.Millisecond)
	}
	return func() { e.quiescing.Store(false) }
}

// beginRequest waits while the clients are quiesced. It polls, because waiting for a mutex would stop virtual time.
func (e *Env) beginRequest() (end func()) {
	for {
		// Count first, so that either Quiesce sees this request, or this request sees Quiesce.
		e.inFlight.Add(1)
		if !e.quiescing.Load() {
			return func() { e.inFlight.Add(-1) }
		}
		e.inFlight.Add(-1)
		time.Sleep(50 * time.Millisecond)
	}
}

// pause waits unless ctx ends first.
func pause(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}
