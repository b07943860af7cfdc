package emit

import (
	"errors"
	"fmt"
	"log/slog"
	"math"
	"time"

	"penstock/emit/budget"
	"penstock/emit/target"
	"penstock/event"
	"penstock/internal/calendar"
	"penstock/internal/delivery"
	"penstock/internal/limit/cores"
	"penstock/internal/spec"
	"penstock/internal/untrusted"
)

// Config identifies the emitter of a Run and sets its limits.
type Config struct {
	Channel string
	delivery.EmitterRef

	// Emitter is the spec with defaults applied. Run uses Retry, Concurrency and DeadLetter.
	Emitter      spec.Emitter
	Semantics    spec.Semantics
	Order        spec.Order
	OnKeyFailure string // park or skip; applies to order key and total
	// ParksPoison means that a batch that would be parked after a rejection is also parked if its sink calls it poison.
	ParksPoison bool
	// FirstPoison, if set, is passed to the sink with each pending batch. See Batch.FirstPoison.
	FirstPoison func() (seq uint64, ok bool)

	// IDKey is the channel's key, for the fingerprints of failures.
	IDKey event.IDKey
	// Node and Epoch identify the owner in dead-letter records and logs.
	Node  string
	Epoch uint64

	// Paused keeps a queue from leasing. Its workers can still finish. Other emitters have no Run while they are paused.
	Paused bool
	// Fenced, if set, reports whether this node's state forbids attempts, because Epoch has ended or the emitter is paused. It
	// covers the time until the Run is cancelled.
	Fenced func() bool
	// Outdated, if set, reports whether the emitter's settings have changed since this Config was made. Whatever supplies batches
	// to a Run or to a job must then withhold new ones. Run itself doesn't ask, and finishes what it can until it is cancelled.
	Outdated func() bool

	// Recent, if set, remembers the attempts of NewTarget's result. Share it between all emitters of a node.
	Recent *target.Recent

	// Window is how many deliveries Run may read beyond the oldest unresolved one. Default: no limit.
	Window uint64
	// MaxWaiting limits the unresolved batches that Run tracks, unless most of them wait because of failures. Then
	// only Deps.Budget limits them. Default 65,536.
	MaxWaiting int
	// MemoryBytes limits the payload that Run keeps even if Deps.Budget has room for more. Default 32 MiB.
	MemoryBytes int

	// Outcomes are proposed after OutcomeInterval (default 50 ms), and may then be deferred (package deferral). They go
	// after OutcomeLinger (default 3 ms) if the emitter waits for one, and at once if there are OutcomeBatch of them
	// (default 1024).
	OutcomeInterval, OutcomeLinger time.Duration
	OutcomeBatch                   int

	// Grace is how long attempts in flight may continue after Run is cancelled (default 2 s). They are then
	// aborted and not counted. HandoverGrace replaces it if the cause is ErrHandover, so that the next Run
	// need not send slow requests again (default 10 s). Drain is the time allowed after that for committing
	// outcomes (default 5 s).
	Grace, HandoverGrace, Drain time.Duration
	// Closing Hurry shortens the remaining HandoverGrace to at most Grace.
	Hurry <-chan struct{}

	// Now is the cluster's clock, used for records and the TTL. Waits use the local monotonic clock. Default
	// time.Now.
	Now func() time.Time
	// Calendar converts the wall clock to the time of Now. An emitter with delayed or expiring events needs a new Run when
	// it changes.
	Calendar calendar.Calendar

	// Pending, if set, counts the unresolved deliveries. Run polls it for penstock_emit_lag_events.
	Pending func() uint64
	// Accepted, if set, returns a channel that is closed when Pending may have risen. It wakes an idle Run.
	Accepted func() <-chan struct{}
	// Resolved, if set, reports whether all deliveries from first to last are resolved. Run polls it for
	// stuck and spilled batches, because operators may discard them.
	Resolved func(first, last uint64) bool
	// RecordsParked, if set, reports whether parked events get records, which depends on the cluster's feature level.
	RecordsParked func() bool
}

// Deps holds the dependencies of a Run. All are required unless marked.
type Deps struct {
	Source      Source
	Proposer    Proposer
	DeadLetters DeadLetterWriter
	Lease       Lease
	Target      *target.Target // from NewTarget; share it with the emitter's replays and jobs

	Queue       QueueDeps    // only for a queue
	Transformer *Transformer // only for a queue with a transform; other emitters have it in their sink
	Timetable   *Timetable   // only for the scheduled replays of an emitter whose events can have a delay

	Control   *Control         // optional
	Budget    *budget.Budget   // optional; share it between all Runs of a node
	Turnstile *cores.Turnstile // optional; share it between all Runs of a node
	Metrics   *Metrics         // optional
	Logger    *slog.Logger     // optional
}

// NewTarget returns a Target that sends the attempts of cfg's emitter to s. m may be nil. The caller closes s
// after all senders have ended.
func NewTarget(cfg Config, s Sink, lease Lease, m *Metrics) *target.Target {
	c := target.Config{
		Channel: cfg.Channel,
		Emitter: cfg.Emitter,
		Seed:    Seed(cfg.EmitterRef, 0),
		Recent:  cfg.Recent,
		Ref:     cfg.EmitterRef,
	}
	if m != nil {
		c.Metrics = m.attempts
	}
	return target.New(s, epochLease{lease, cfg.Fenced}, c)
}

// epochLease is the right to send in one epoch. The node's lease is not enough, because it can return after the
// emitter has moved.
type epochLease struct {
	node   Lease
	fenced func() bool
}

// Valid checks the node's lease before the epoch. A node regains its lease only after it has applied every move, so the
// second check then sees them. In the other order, a move and a new lease could both arrive between the two checks.
func (l epochLease) Valid() bool { return l.node.Valid() && (l.fenced == nil || !l.fenced()) }

// The defaults of Config.
const (
	defaultMaxWaiting   = 65_536
	defaultMemoryBytes  = 32 << 20
	defaultOutcomeBatch = 1024
)

// WithDefaults returns a copy of c in which unset fields have their default values.
func (c Config) WithDefaults() Config {
	if c.Window == 0 {
		c.Window = math.MaxUint64
	}
	if c.MaxWaiting == 0 {
		c.MaxWaiting = defaultMaxWaiting
	}
	if c.MemoryBytes == 0 {
		c.MemoryBytes = defaultMemoryBytes
	}
	if c.OutcomeLinger == 0 {
		c.OutcomeLinger = 3 * time.Millisecond
	}
	if c.OutcomeBatch == 0 {
		c.OutcomeBatch = defaultOutcomeBatch
	}
	if c.OutcomeInterval == 0 {
		c.OutcomeInterval = 50 * time.Millisecond
	}
	if c.Grace == 0 {
		c.Grace = 2 * time.Second
	}
	if c.HandoverGrace == 0 {
		c.HandoverGrace = 10 * time.Second
	}
	if c.Drain == 0 {
		c.Drain = 5 * time.Second
	}
	if c.Now == nil {
		c.Now = time.Now
	}
	if c.Emitter.Concurrency == 0 {
		c.Emitter.Concurrency = 16
	}
	return c
}

// Validate rejects settings that would retry without a pause or forever.
func (c Config) Validate() error {
	var errs []error
	if c.Emitter.Retry.Backoff.Min <= 0 {
		errs = append(errs, errors.New("retry.backoff.min must be above 0"))
	}
	if c.Emitter.Retry.TTL <= 0 && c.Emitter.Retry.MaxAttempts <= 0 && c.Emitter.Queue == nil {
		errs = append(errs, errors.New("retry.ttl and retry.max_attempts cannot both be unlimited"))
	}
	if c.Emitter.Concurrency < 1 {
		errs = append(errs, errors.New("concurrency must be at least 1"))
	}
	switch c.Semantics {
	case spec.AtMostOnce, spec.AtLeastOnce, spec.ExactlyOnce:
	default:
		errs = append(errs, fmt.Errorf("unknown semantics %q", c.Semantics))
	}
	return errors.Join(errs...)
}

func (d Deps) validate() error {
	if d.Source == nil || d.Proposer == nil || d.DeadLetters == nil || d.Lease == nil || d.Target == nil {
		return errors.New("source, proposer, dead letters, lease and target are required")
	}
	return nil
}

// FingerprintOf returns the fingerprint of the failure that out reports. Operators group failed events by it. The response is
// untrusted text and stays out of the log, so an outcome carries only this hash.
func (c *Config) FingerprintOf(out *Outcome, response untrusted.Text) delivery.Fingerprint {
	return delivery.FingerprintOf(c.IDKey, delivery.Attempt{Class: out.Class, Status: out.Status, Reason: out.Reason, Body: response})
}

func (c *Config) atMostOnce() bool { return c.Semantics == spec.AtMostOnce }
