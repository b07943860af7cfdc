package chain

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"time"

	"penstock/cluster"
	"penstock/cluster/snapshot"
	"penstock/fsm"
	"penstock/internal/waitlock"
	"penstock/node/storage/backup"
	"penstock/node/storage/backup/encryption"
	"penstock/wal"
	"penstock/wal/bucket"
)

// The loops look at the state after each change, but at least lookPause apart, and at most idleLook apart.
const (
	lookPause = 100 * time.Millisecond
	idleLook  = time.Second
)

// Config holds the settings of an Uploader. All but EncryptTo and Sizes are required.
type Config struct {
	FullEvery, LogEvery time.Duration
	Keep                int
	// Timeout is the longest time that a full backup can take.
	Timeout time.Duration
	// HoldFor is the age up to which a node keeps an entry from deletion because the bucket lacks it.
	HoldFor   time.Duration
	EncryptTo encryption.Recipients
	Sizes     Sizes
}

// Sizes says where an Uploader cuts its uploads. A zero field takes the default. Only tests set them, so that little data
// crosses these boundaries. A reader of the bucket does not need to know them.
type Sizes struct {
	PartBytes int // see defaultPartBytes
	LogBytes  int // see defaultLogBytes
}

// Cluster is the part of cluster.Cluster that an Uploader uses.
type Cluster interface {
	Status() cluster.Status
	IsLeader() bool
	Now() time.Time
	HoldLog() *snapshot.Hold
	Repair(index uint64)
}

// Log is the part of wal.Log that an Uploader uses.
type Log interface {
	Stats() wal.Stats
	SizeFrom(index uint64) int64
}

// Deps are the parts that an Uploader works with. All are required.
type Deps struct {
	Cluster Cluster
	Machine *fsm.Machine
	Log     Log
	Take    func(context.Context, backup.Trigger, backup.Destination) error // backup.Source.Take
	// Connect opens the store. It is called again until it succeeds.
	Connect func(context.Context) (bucket.Store, error)
	// LeaderProgress returns the Progress that another node, which leads, has last reported.
	LeaderProgress func() (Progress, bool)
	Version        string
	Logger         *slog.Logger
}

// Progress says how far the bucket is. The leader reports it to the other nodes, so that they hold the same entries,
// know what would be lost, and can go on at once when they lead.
type Progress struct {
	// Saved is the newest moment that can be restored, or zero if there is none.
	Saved Moment `json:"saved"`
	// Logged is the moment after which the next upload of the log begins. It is ahead of Saved while a new chain waits
	// for its full backup.
	Logged Moment `json:"logged"`
}

// intact reports whether the next upload of the log extends what can be restored.
func (p Progress) intact() bool { return p.Saved.Index > 0 && p.Saved.Index == p.Logged.Index }

// Uploader is one node's part in the continuous backup. Every node holds the log and measures the loss. The leader also
// uploads, checks and prunes. Its methods are safe for concurrent use.
type Uploader struct {
	cfg     Config
	deps    Deps
	hold    *snapshot.Hold
	metrics metrics

	// uploadingLog is held during uploadLog, which both the log and a full backup call.
	uploadingLog waitlock.Mutex

	mu struct {
		sync.Mutex
		store    bucket.Store // nil until Connect has succeeded
		known    bool         // a listing or a leader has told the progress
		progress Progress
		// chainBase is the index from which the log in the bucket is known to be whole up to progress.Logged. A full
		// backup at or after it makes the chain intact.
		chainBase    uint64
		sinceFull    int64 // bytes of log that the bucket has after its newest full backup
		unsavedSince time.Time
		gaveUp       string                  // why the node does not hold the log, or ""
		abortFull    context.CancelCauseFunc // of the latest full backup
		failures     [taskCount]taskFailure
		gap          Failure // the newest one that a check has found
	}
}

// New returns an Uploader, which holds the log from now on. The caller must call Run, which releases it.
func New(cfg Config, deps Deps) *Uploader {
	cfg.Sizes.PartBytes = cmp.Or(cfg.Sizes.PartBytes, defaultPartBytes)
	cfg.Sizes.LogBytes = cmp.Or(cfg.Sizes.LogBytes, defaultLogBytes)

	u := &Uploader{cfg: cfg, deps: deps, hold: deps.Cluster.HoldLog(), metrics: newMetrics()}
	u.mu.abortFull = func(error) {}
	return u
}

// Run works until ctx ends.
func (u *Uploader) Run(ctx context.Context) {
	defer u.hold.Release()
	var loops sync.WaitGroup
	loops.Go(func() { u.watch(ctx) })
	loops.Go(func() { u.runLog(ctx) })
	loops.Go(func() { u.runSchedule(ctx) })
	loops.Wait()
}

// Progress reports false until this node knows it.
func (u *Uploader) Progress() (Progress, bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.mu.progress, u.mu.known
}

// connected returns the store, or nil.
func (u *Uploader) connected() bucket.Store {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.mu.store
}

func (u *Uploader) applied() uint64 {
	index, _ := u.deps.Machine.Applied()
	return index
}

// follow replaces the progress, usually by what the leader has reported.
func (u *Uploader) follow(p Progress) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.mu.known = true
	u.mu.progress = p
	u.mu.chainBase = p.Logged.Index
}

// startChain gives up the entries up to a moment. The next full backup joins the log after it.
func (u *Uploader) startChain(at Moment) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.mu.progress.Logged = at
	u.mu.chainBase = at.Index
}

// noteLog records an upload of the log.
func (u *Uploader) noteLog(name uploadName, bytes int64) {
	u.mu.Lock()
	defer u.mu.Unlock()
	p := &u.mu.progress
	u.mu.sinceFull += bytes
	if name.base > p.Logged.Index || name.end.Index <= p.Logged.Index { // another leader's report came in between
		return
	}
	if p.intact() {
		p.Saved = name.end
	}
	p.Logged = name.end
}

// noteListing takes the newest moment that a listing has shown. expected is what counted as saved before it began.
func (u *Uploader) noteListing(found, expected Moment) {
	u.mu.Lock()
	defer u.mu.Unlock()
	p := &u.mu.progress
	u.mu.known = true
	switch {
	case found.Index < expected.Index: // an object is gone
		p.Saved = found
		u.mu.chainBase = p.Logged.Index
	case found.Index >= p.Logged.Index:
		p.Saved = found
		p.Logged = found
	case found.Index >= u.mu.chainBase && found.Index > 0:
		p.Saved = p.Logged
	case found.Index > p.Saved.Index:
		p.Saved = found
	}
}
