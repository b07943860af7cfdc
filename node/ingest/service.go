package ingest

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"penstock/event"
	"penstock/fsm"
	"penstock/internal/limit/cores"
	"penstock/internal/secret"
	"penstock/node/ingest/intake"
	"penstock/node/tracing"
	"penstock/wal"
)

// Cluster is the part of cluster.Cluster that ingest uses.
type Cluster interface {
	Propose(ctx context.Context, command []byte) ([]byte, error)
	ReadIndex(ctx context.Context) (uint64, error)
	TryReadIndex(ctx context.Context) (uint64, error)
}

// Log reports the disk usage of the log.
type Log interface{ Stats() wal.Stats }

// Deps are the parts that a Service works with. All are required.
type Deps struct {
	Machine *fsm.Machine
	Cluster Cluster
	Log     Log
	Cores   *cores.Cores  // shared with all other heavy work of the node
	Secrets *secret.Store // of inbound webhooks
	Metrics prometheus.Registerer
	Logger  *slog.Logger
	MaxOpen int64           // dead_letter.max_open
	Tracer  *tracing.Tracer // nil if tracing is off
}

// Config holds the limits of ingest.
type Config struct {
	Limits event.Limits
	// InFlight and InFlightBytes limit the running requests of producers, and their bodies.
	InFlight      int
	InFlightBytes int64
}

// Service takes events into the log. It is safe for concurrent use, and starts no goroutine.
type Service struct {
	// Producers admits the requests of callers with a credential.
	Producers *Admission
	// Webhooks admits inbound webhooks, with a quarter of the limits. The node must read an unauthenticated body before it
	// can verify the signature, so these requests must not take the capacity of producers.
	Webhooks *Admission
	// Unverified admits large requests to the SQS port until their signature is verified, with half of the limits.
	Unverified *Admission

	deps               Deps
	cfg                atomic.Pointer[Config]
	fullVoters         atomic.Pointer[[]string] // see SetFullVoters
	checker            intake.Checker
	inFlight           inFlight
	events             eventCounters
	dropped            droppedParameters
	secretWarnings     rate.Sometimes
	forUnauthenticated sharedCatchUp
}

// New returns a Service and registers its metrics.
func New(cfg Config, deps Deps) *Service {
	s := &Service{
		Producers:      newAdmission(),
		Webhooks:       newAdmission(),
		Unverified:     newAdmission(),
		deps:           deps,
		secretWarnings: rate.Sometimes{Interval: time.Minute},
		inFlight:       inFlight{byChannel: map[uint64]int64{}},
	}

	s.events = registerMetrics(deps.Metrics, s.Producers, s.Webhooks, s.Unverified)

	s.SetConfig(cfg)
	return s
}

// SetConfig changes the limits. A running request may see the old or the new values.
func (s *Service) SetConfig(cfg Config) {
	cfg.Limits = cfg.Limits.WithDefaults()
	s.cfg.Store(&cfg)
	s.Producers.resize(cfg.InFlight, cfg.InFlightBytes)
	s.Webhooks.resize(max(1, cfg.InFlight/4), cfg.InFlightBytes/4)
	s.Unverified.resize(max(1, cfg.InFlight/2), cfg.InFlightBytes/2)
}

// Config returns the current limits.
func (s *Service) Config() Config { return *s.cfg.Load() }

// Limits returns the current limits for parsing a request or a record.
func (s *Service) Limits() event.Limits { return s.cfg.Load().Limits }

// NoCapacityError returns an error with the reason NoCapacity, which names the limits. An entrance shows it for
// ErrNoCapacity.
func (s *Service) NoCapacityError() error {
	cfg := s.cfg.Load()
	return reject(NoCapacity, "this node has reached limits.in_flight (%d requests) or limits.in_flight_bytes (%d), or this caller its quota",
		cfg.InFlight, cfg.InFlightBytes)
}

// Cause returns the reason why a stored event is invalid under the channel's present spec, or nil if it is valid.
func (s *Service) Cause(ctx context.Context, ch fsm.ChannelInfo, e event.Event) (*intake.Violation, error) {
	return s.checker.Cause(ctx, ch, e)
}

// ForgetDeleted frees the compiled schemas and the dropped parameters of deleted channels.
func (s *Service) ForgetDeleted() {
	s.checker.Forget(s.channelExists)
	s.dropped.forget(s.channelExists)
}

func (s *Service) channelExists(index uint64) bool {
	_, ok := s.deps.Machine.ChannelByIndex(index)
	return ok
}

// NewID returns an id for an event whose producer gave none.
func NewID() string { return uuid.Must(uuid.NewV7()).String() }
