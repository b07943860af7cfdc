package emit

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sort"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit/budget"
	"penstock/emit/target"
	"penstock/event"
	"penstock/internal/delivery"
	"penstock/internal/loop"
	"penstock/internal/spec"
)

// harness stands in for the rest of Penstock around one emitter: the log with its pending batches, the replicated
// state, the volume, the lease and the destination. journal lists the steps in order.
type harness struct {
	renewed loop.Signal
	t       *testing.T
	mu      sync.Mutex

	batches  []Batch
	resolved map[uint64]delivery.Kind // by sequence number
	prior    map[uint64]Prior         // by first sequence number
	changed  chan struct{}
	source   func() error

	journal  []string
	outcomes []Outcome
	propose  func(outcomes []Outcome) error // before they are applied; an error rejects them

	letters []DeadLetter
	write   func() error

	valid bool
	lost  chan struct{}

	deliver func(ctx context.Context, c *Batch) Result
	sends   []send
	began   time.Time

	control *Control       // for one Run, or nil
	budget  *budget.Budget // or nil
	// forgetful leaves journal, outcomes and sends empty, for long runs.
	forgetful bool
}

type send struct {
	id   string
	seqs []uint64
	at   time.Duration
}

func newHarness(t *testing.T) *harness {
	return &harness{
		t:        t,
		resolved: map[uint64]delivery.Kind{},
		prior:    map[uint64]Prior{},
		changed:  make(chan struct{}),
		valid:    true,
		lost:     make(chan struct{}),
		began:    time.Now(),
		deliver:  func(context.Context, *Batch) Result { return Result{OK: true, Status: 200} },
	}
}

// add cuts a batch of n events, and assigns the keys in turn.
func (w *harness) add(n int, keys ...uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	first := uint64(1)
	if k := len(w.batches); k > 0 {
		first = w.batches[k-1].Last + 1
	}
	c := Batch{ID: fmt.Sprintf("c%d", first), First: first, Last: first + uint64(n) - 1}
	for i := range n {
		seq := first + uint64(i)
		d := Delivery{
			Seq:      seq,
			Position: event.Position{Index: 100 + seq},
			Event:    event.Event{ID: fmt.Sprintf("e%d", seq), Source: "/s", Type: "t", DataKind: event.DataJSON, Data: []byte(fmt.Sprint(seq))},
		}
		if len(keys) > 0 {
			d.OrderKey = keys[i%len(keys)]
		}
		c.Deliveries = append(c.Deliveries, d)
	}
	w.batches = append(w.batches, c)
	w.notify()
}

func (w *harness) notify() {
	close(w.changed)
	w.changed = make(chan struct{})
}

func (w *harness) Next(ctx context.Context, after uint64) (Batch, error) {
	for {
		w.mu.Lock()
		if w.source != nil {
			if err := w.source(); err != nil {
				w.mu.Unlock()
				return Batch{}, err
			}
		}
		from := sort.Search(len(w.batches), func(i int) bool { return w.batches[i].First > after })
		for _, c := range w.batches[from:] {
			out := c
			out.Deliveries = nil
			for _, d := range c.Deliveries {
				if w.resolved[d.Seq] == 0 {
					out.Deliveries = append(out.Deliveries, d)
				}
			}
			if len(out.Deliveries) > 0 {
				out.Prior = w.prior[c.First]
				w.mu.Unlock()
				return out, nil
			}
		}
		changed := w.changed
		w.mu.Unlock()
		select {
		case <-ctx.Done():
			return Batch{}, ctx.Err()
		case <-changed:
		}
	}
}

func (w *harness) Propose(_ context.Context, outcomes []Outcome) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.propose != nil {
		if err := w.propose(outcomes); err != nil {
			return err
		}
	}
	for _, o := range outcomes {
		if !w.forgetful {
			w.journal = append(w.journal, fmt.Sprintf("%s %d-%d", o.Kind, o.First, o.Last))
			w.outcomes = append(w.outcomes, o)
		}
		p := w.prior[o.First]
		switch {
		case o.Kind == delivery.Attempted:
			p.Attempted = true
			w.prior[o.First] = p
		case o.Kind == delivery.Failed:
			if p.Attempts == 0 {
				p.FirstFailed = o.At
			}
			if o.At.After(p.LastFailed) {
				p.Attempts += o.Attempts
			}
			p.LastFailed, p.Class, p.Status, p.Reason = o.At, o.Class, o.Status, o.Reason
			p.RetryAfter = o.RetryAfter
			p.Excused = o.Excused
			w.prior[o.First] = p
		default:
			for seq := o.First; seq <= o.Last; seq++ {
				if w.resolved[seq] == 0 {
					w.resolved[seq] = o.Kind
				}
			}
		}
	}
	w.notify()
	return nil
}

func (w *harness) Write(_ context.Context, letters []DeadLetter) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.write != nil {
		if err := w.write(); err != nil {
			return err
		}
	}
	for _, l := range letters {
		w.journal = append(w.journal, fmt.Sprintf("fsync %d", l.Seq))
	}
	w.letters = append(w.letters, letters...)
	return nil
}

func (w *harness) Valid() bool { w.mu.Lock(); defer w.mu.Unlock(); return w.valid }
func (w *harness) Lost() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.lost
}

func (w *harness) Held() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	held := w.renewed.Wait()
	if w.valid {
		w.renewed.Fire()
	}
	return held
}

func (w *harness) setLease(valid bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.valid && !valid {
		close(w.lost)
		w.lost = make(chan struct{})
	}
	w.valid = valid
	if valid {
		w.renewed.Fire()
	}
}

func (w *harness) Deliver(ctx context.Context, b *Batch) Result {
	s := send{id: b.ID, at: time.Since(w.began)}
	for _, d := range b.Deliveries {
		s.seqs = append(s.seqs, d.Seq)
	}
	w.mu.Lock()
	if !w.forgetful {
		w.sends = append(w.sends, s)
		w.journal = append(w.journal, "send "+b.ID)
	}
	deliver := w.deliver
	w.mu.Unlock()
	return deliver(ctx, b)
}

func (w *harness) Close() error { return nil }

// config is an emitter with plain retries: 1 s doubling to 1 m without jitter, ttl 30 m.
func config() Config {
	return Config{
		Channel:      "ch",
		EmitterRef:   delivery.EmitterRef{ChannelIndex: 1, EmitterIndex: 2},
		Node:         "n1",
		Epoch:        7,
		Semantics:    spec.AtLeastOnce,
		Order:        spec.OrderNone,
		OnKeyFailure: "park",
		Emitter: spec.Emitter{
			Name:        "em",
			Kind:        "webhook",
			Concurrency: 4,
			Retry: spec.Retry{
				TTL: spec.Duration(30 * time.Minute),
				Backoff: spec.Backoff{
					Min: spec.Duration(time.Second),
					Max: spec.Duration(time.Minute),
				},
			},
			DeadLetter: spec.DeadLetter{MaxRetries: 5},
		},
	}
}

// start runs the emitter. The returned func stops it and returns its error.
func (w *harness) start(cfg Config) (stop func() error) { return w.startWith(cfg, w) }

func (w *harness) startWith(cfg Config, s Sink) (stop func() error) {
	return w.startTo(cfg, NewTarget(cfg, s, w, nil))
}

// target sends to the harness.
func (w *harness) target(cfg Config) *target.Target { return NewTarget(cfg, w, w, nil) }

// targetWithoutBreaker sends to the harness however often it fails.
func (w *harness) targetWithoutBreaker(cfg Config) *target.Target {
	return target.New(w, w, target.Config{Emitter: cfg.Emitter, BreakerFailures: 1 << 20})
}

// tell passes a response to the throttle, as if a manual replay had received it.
func tell(to *target.Target, res Result) {
	permit, _ := to.Admit(time.Now(), target.Request{Kind: target.Manual})
	permit.End(time.Now(), target.Sent{Result: res, Fate: target.Responded})
}

func (w *harness) startTo(cfg Config, to *target.Target) (stop func() error) {
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() {
		ended <- Run(ctx, cfg, Deps{Source: w, Proposer: w, DeadLetters: w, Lease: w, Target: to, Control: w.control, Budget: w.budget})
	}()
	return func() error {
		cancel()
		return <-ended
	}
}

// result returns a deliver func with a fixed response.
func result(r Result) func(context.Context, *Batch) Result {
	return func(context.Context, *Batch) Result { return r }
}

func transient() Result { return Result{Class: delivery.ClassTransient, Status: 503, Reason: "503"} }

func (w *harness) kind(seq uint64) delivery.Kind {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.resolved[seq]
}

func (w *harness) sent(id string) (at []time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, s := range w.sends {
		if s.id == id {
			at = append(at, s.at)
		}
	}
	return at
}

func (w *harness) order() (ids []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, s := range w.sends {
		ids = append(ids, s.id)
	}
	return ids
}

func (w *harness) events() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.journal)
}

func (w *harness) set(do func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	do()
}

// gaps returns the rounded waits between attempts.
func gaps(at []time.Duration) (out []time.Duration) {
	for i := 1; i < len(at); i++ {
		out = append(out, (at[i] - at[i-1]).Round(10*time.Millisecond))
	}
	return out
}

// firstArrivals returns the ids in the order of their first attempts.
func firstArrivals(ids []string) (out []string) {
	for _, id := range ids {
		if !slices.Contains(out, id) {
			out = append(out, id)
		}
	}
	return out
}

var errRejected = errors.New("rejected")

func noError(t *testing.T, stop func() error) {
	t.Helper()
	require.NoError(t, stop())
}

// dice is a seeded source of numbers for several goroutines.
type dice struct {
	mu sync.Mutex
	r  *rand.Rand
}

func newDice(a, b uint64) *dice { return &dice{r: rand.New(rand.NewPCG(a, b))} }

func (d *dice) roll(n int) int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.r.IntN(n)
}

// openBreaker reports failures until the breaker opens.
func (w *harness) openBreaker(to *target.Target) {
	for n := 0; !to.Status().Open; n++ {
		require.Less(w.t, n, 1000, "the breaker stays closed")
		tell(to, transient())
	}
}

func (w *harness) sentSeqs() (seqs []uint64) {
	w.set(func() {
		for _, s := range w.sends {
			seqs = append(seqs, s.seqs...)
		}
	})
	return seqs
}

func (w *harness) sendTimes() (at []time.Duration) {
	w.set(func() {
		for _, s := range w.sends {
			at = append(at, s.at)
		}
	})
	return at
}

func inMillis(all ...time.Duration) []time.Duration {
	for i := range all {
		all[i] *= time.Millisecond
	}
	return all
}

// acceptAfter is a destination that needs d for each batch.
func acceptAfter(d time.Duration) func(context.Context, *Batch) Result {
	return func(ctx context.Context, _ *Batch) Result { return Result{OK: loop.Sleep(ctx, d)} }
}

func limitedTo(t *testing.T, text string) Config {
	cfg := config()
	var err error
	cfg.Emitter.Rate, err = spec.ParseRate(text)
	require.NoError(t, err)
	return cfg
}

// rejectMarked rejects the events whose place in the pattern has an x.
func rejectMarked(pattern string) func(context.Context, *Batch) Result {
	return func(_ context.Context, b *Batch) Result {
		return Result{OK: pattern[b.First-1] != 'x', Class: delivery.ClassPermanent}
	}
}
