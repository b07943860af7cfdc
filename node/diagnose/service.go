package diagnose

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"penstock/client/apitype"
	"penstock/cluster"
	"penstock/cluster/peer"
	"penstock/emit"
	"penstock/emit/target"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/limit/cores"
	"penstock/node/dispatch/deadletter"
	"penstock/node/dispatch/owner"
	"penstock/node/dispatch/routing"
	"penstock/node/history"
	"penstock/node/ingest/source"
	"penstock/node/storage/backup"
	"penstock/node/storage/backup/chain"
	"penstock/node/storage/logread"
	"penstock/node/storage/retention"
	"penstock/wal"
)

// Cluster is the part of cluster.Cluster that this package uses.
type Cluster interface {
	Status() cluster.Status
	Members() []cluster.Member
	Now() time.Time
	peer.Caller
	peer.Mux
}

// Runners is the part of owner.Runners that this package uses.
type Runners interface {
	Statuses(context.Context) map[delivery.EmitterRef]emit.Status
}

// Deps are the dependencies of a Service. They are required unless they are marked as optional.
type Deps struct {
	// NodeID is this node's id as a member, and Name the one that people know. They differ for a log in a bucket.
	NodeID, Name string

	Cluster  Cluster
	Machine  *fsm.Machine
	Runners  Runners
	Sources  func(channel string) map[uint64]source.Health // source.Service.HealthHere
	Ready    func() error
	Cores    *cores.Cores
	Catalog  *deadletter.Catalog
	Rings    *history.Rings
	Forecast *retention.Forecast
	Metrics  Metrics
	Logger   *slog.Logger

	Reader   *logread.Reader
	Filters  *routing.Workers
	Attempts *target.Recent
	Webhooks Webhooks // optional

	Log              func() wal.Stats         // optional; without it, the node reports no resources
	Tokens           func() []apitype.Token   // optional; access.Authorizer.Tokens
	Relocated        func() []owner.Relocated // optional; owner.Placer.Relocated
	Backups          func() backup.State
	ContinuousBackup func() *chain.State // optional; it returns nil without backup.s3

	// BackupSettings has the backup settings that must be the same on all nodes, by their keys.
	BackupSettings map[string]string
	// BackupEvery and BackupWarn are the settings backup.every and backup.warn.
	BackupEvery time.Duration
	BackupWarn  bool

	// Version and SupportedLevel describe this node's binary, and PinnedLevel is the setting cluster.max_feature_level.
	// All three are optional.
	Version        string
	SupportedLevel uint64
	PinnedLevel    uint64

	// CertificateExpiry is optional. See cluster.Cluster.CertificateExpiry.
	CertificateExpiry func(node string) time.Time
}

// Service reports for the whole cluster. It is safe for concurrent use.
type Service struct {
	deps    Deps
	started time.Time

	conditions conditions
	rejections *rejections
	repeats    repeats
	unrouted   unroutedTracks
	senders    senders
	mismatches mismatches
	tracker    tracker
	examples   examples

	differences differences
	misread     misreadSchemas

	reports  shared[map[string]*report]
	groups   shared[deadletter.Groups]
	exported atomic.Pointer[[]apitype.Finding] // by UpdateMetrics, for Collect
}

// New returns a Service and registers its handlers for other nodes' requests.
func New(deps Deps) *Service {
	s := &Service{deps: deps, started: time.Now(), rejections: newRejections()}
	s.repeats.tracks = map[history.Series]history.Track{}
	s.mismatches.due = map[uint64]bool{}
	s.mismatches.byChannel = map[uint64]map[delivery.EmitterRef]*mismatch{}
	s.differences.byPair = map[pair]comparison{}

	hashesMethod.Handle(deps.Cluster, s.hashesHere)
	reportMethod.Handle(deps.Cluster, s.reportHere)
	historyMethod.Handle(deps.Cluster, s.historyHere)
	attemptsMethod.Handle(deps.Cluster, s.attemptsHere)
	secretsMethod.Handle(deps.Cluster, s.secretsHere)
	return s
}

// Refresh makes the next response ask the nodes again, so that it shows the effect of an operator's action.
func (s *Service) Refresh() { s.reports.expire() }

// responseTimeout limits the wait for the other nodes.
const responseTimeout = time.Second

// callAll returns the responses of the members that give one, this node included.
func callAll[In, Out any](ctx context.Context, s *Service, m peer.Method[In, Out], in In) map[string]Out {
	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()

	var (
		mu        sync.Mutex
		calls     sync.WaitGroup
		responses = map[string]Out{}
	)

	// Skip unreachable members, but only if there is a leader to say which they are.
	nodes := []string{s.deps.NodeID}
	status := s.deps.Cluster.Status()
	hasLeader := status.Leader != "" && status.Lease
	for _, member := range s.deps.Cluster.Members() {
		if (member.Reachable || !hasLeader) && member.ID != s.deps.NodeID {
			nodes = append(nodes, member.ID)
		}
	}

	for _, node := range nodes {
		calls.Go(func() {
			if out, err := m.Call(ctx, s.deps.Cluster, node, in); err == nil {
				mu.Lock()
				defer mu.Unlock()
				responses[node] = out
			}
		})
	}
	calls.Wait()
	return responses
}

// silentOf returns the members without a response.
func silentOf[Out any](members []cluster.Member, responses map[string]Out) (ids []string) {
	for _, m := range members {
		if _, ok := responses[m.ID]; !ok {
			ids = append(ids, m.ID)
		}
	}
	return ids
}
