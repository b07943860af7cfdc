package job

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	"penstock/dlq"
	"penstock/emit"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/loop"
	"penstock/node/dispatch/routing"
	"penstock/node/storage/logread"
)

const (
	// pollInterval is the interval for noticing a new job, and the pause between two proposals. The tests of changes in package
	// node aim at the moments around it.
	pollInterval = 250 * time.Millisecond
	// restartPause is the wait after an error. The job then continues with its unfinished steps.
	restartPause = 5 * time.Second
	// callTimeout limits one proposal.
	callTimeout = 5 * time.Second
	cacheBytes  = 16 << 20
)

// Cluster is the part of cluster.Cluster that this package uses.
type Cluster interface {
	Propose(ctx context.Context, command []byte) ([]byte, error)
	ReadIndex(ctx context.Context) (uint64, error)
}

// Records is the part of dlq.Volume that keeps the responses to failed replays.
type Records interface {
	NoteReplays(ctx context.Context, failed []dlq.Change) error
}

// Deps are the parts a Service works with. All but the last three are required.
type Deps struct {
	NodeID  string
	Machine *fsm.Machine
	Log     logread.Log // with the older entries of other members
	Reader  *logread.Reader
	Cluster Cluster
	Filters *routing.Workers
	Queues  Queues
	Records Records
	Logger  *slog.Logger

	// PageEvents replaces the number of events in a page of a move task. PendingKeys and DiscardedCopies replace how many of
	// those a job remembers. Only tests set them.
	PageEvents, PendingKeys, DiscardedCopies int
}

// Service runs and previews jobs. It is safe for concurrent use.
type Service struct {
	deps Deps
	// history reads finished events. It has its own cache, so that a job does not evict the emitters' entries.
	history *logread.Reader
	// running has the ids of the jobs that may have attempts on this node.
	running sync.Map
	copies  *lru.Cache[delivery.EmitterRef, *discardedCopies]
}

// New returns a Service.
func New(deps Deps) *Service {
	deps.PageEvents = cmp.Or(deps.PageEvents, defaultPageEvents)
	copies, _ := lru.New[delivery.EmitterRef, *discardedCopies](cachedEmitters) // fails only for a size below 1
	return &Service{deps: deps, history: logread.New(deps.Log, deps.Machine, cacheBytes), copies: copies}
}

// Run works on the jobs that send to one emitter until ctx ends. Call it on the emitter's owner, with the arguments
// of its emit.Run. Running attempts then get as long to finish as that Run's own, and their results cfg.Drain to commit.
func (s *Service) Run(ctx context.Context, cfg emit.Config, deps emit.Deps) {
	for loop.Sleep(ctx, pollInterval) {
		changed := s.deps.Machine.ChannelChanged(cfg.EmitterRef.ChannelIndex)
		j, ok := s.deps.Machine.JobOf(cfg.EmitterRef)
		if !ok || j.TargetRef() != cfg.EmitterRef || j.State != command.JobRunning {
			select {
			case <-changed:
			case <-ctx.Done():
			}
			continue
		}

		log := s.deps.Logger.With("job", j.Name(), "channel", j.Channel, "emitter", j.To)
		log.Info("replay job running on this node", "pending", j.Pending())
		if err := s.resume(ctx, j.ID, cfg, deps); err != nil {
			log.Warn("replay job interrupted", "error", err)
			loop.Sleep(ctx, restartPause)
			continue
		}
		log.Info("replay job stopped on this node")
	}
}

// resume continues a job. It catches up with the log first, because a stale cursor would redeliver batches.
func (s *Service) resume(ctx context.Context, id [16]byte, cfg emit.Config, deps emit.Deps) error {
	s.running.Store(id, true)
	defer s.running.Delete(id)

	readCtx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if _, err := s.deps.Cluster.ReadIndex(readCtx); err != nil {
		return fmt.Errorf("read the cursor: %w", err)
	}

	switch j, ok := s.deps.Machine.Job(id); {
	case !ok || j.State.Final():
		return nil
	case j.Move:
		return s.move(ctx, &j, cfg)
	default:
		return s.run(ctx, &j, cfg, deps)
	}
}

// read yields the job's unfinished steps in log order, until yield returns false or ctx ends.
func (s *Service) read(ctx context.Context, j *fsm.Job, yield func(*step) bool) error {
	c := &cutter{job: j, idKey: s.deps.Machine.IDKey(j.ChannelIndex), discards: s.newDiscardCheck(j), yield: yield}
	if j.FromLog {
		return s.readEvents(ctx, j, c)
	}
	return s.readLetters(ctx, j, c)
}
