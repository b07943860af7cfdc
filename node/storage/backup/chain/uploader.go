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

// The loops check the state after each change. Two checks are at least minPollInterval and at most maxPollInterval apart.
const (
	minPollInterval = 100 * time.Millisecond
	maxPollInterval = time.Second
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
	ReadIndex(context.Context) (uint64, error)
	Committed() uint64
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

// Progress says how much of the log the bucket has. The leader reports it to the other nodes, so that they retain the same
// entries, know what would be lost, and can continue immediately if they become the leader.
type Progress struct {
	// Saved is the newest moment that can be restored, or zero if there is none.
	Saved Moment `json:"saved"`
	// Logged is the moment after which the next upload of the log begins. It is ahead of Saved while a new chain waits
	// for its full backup.
	Logged Moment `json:"logged"`
	// Recipients is the fingerprint of the keys to which the chain of both moments is encrypted.
	Recipients string `json:"recipients"`
}

func (p Progress) pointOf(m Moment) point { return point{m.Index, m.Link, p.Recipients} }

// intact reports whether the next upload of the log extends what can be restored.
func (p Progress) intact() bool { return p.Saved.Index > 0 && p.Saved.Index == p.Logged.Index }

// Uploader is one node's part in the continuous backup. Every node holds the log and measures the loss. The leader also
// uploads, checks and prunes. Its methods are safe for concurrent use.
type Uploader struct {
	cfg     Config
	deps    Deps
	hold    *snapshot.Hold
	metrics metrics
	// recipients is the fingerprint of Config.EncryptTo.
	recipients string

	// uploadingLog is held while the log is uploaded, and while a full backup chooses its index.
	uploadingLog waitlock.Mutex

	mu struct {
		sync.Mutex
		store    bucket.Store // nil until Connect has succeeded
		known    bool         // a listing or a leader has told the progress
		progress Progress

		// jumps counts the changes of progress.Logged that are not uploads which continue it.
		jumps int

		// mayBePlain is set once a listing has shown no encrypted backup, until the node follows another leader.
		mayBePlain bool

		// unencrypted is set if the last listing has shown encrypted backups to a node without recipients.
		unencrypted bool

		// leftOver is State.LeftOver. The slice is replaced, and never changed.
		leftOver []string

		fork         Failure // the latest upload of another history, by the last listing
		sinceFull    int64   // bytes of log that the bucket has after its newest full backup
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
	u.recipients = cfg.EncryptTo.Fingerprint()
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

// Progress returns the progress of the backup, and false if this node does not know it yet.
func (u *Uploader) Progress() (Progress, bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.mu.progress, u.mu.known
}

// ownProgress returns the progress of the chain that this node can continue. It ignores a chain for other recipients,
// because the current keys may be unable to read it.
func (u *Uploader) ownProgress() Progress {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.ownProgressLocked()
}

func (u *Uploader) ownProgressLocked() Progress {
	if u.mu.progress.Recipients != u.recipients {
		return Progress{Recipients: u.recipients}
	}
	return u.mu.progress
}

// mayUpload reports whether the node knows enough about the bucket. A node without recipients must have listed it itself.
func (u *Uploader) mayUpload() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.mu.known && u.mu.store != nil && (len(u.cfg.EncryptTo) > 0 || u.mu.mayBePlain)
}

// noteFollowing forgets what the node has concluded as a leader, because another leader now writes to the bucket.
func (u *Uploader) noteFollowing() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.mu.mayBePlain = false
	u.mu.unencrypted = false
	u.mu.fork = Failure{}
	u.mu.leftOver = nil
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
	u.mu.jumps++
}

// startChain gives up the entries up to a moment. The next full backup joins the log after it.
func (u *Uploader) startChain(at Moment) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.mu.progress = u.ownProgressLocked()
	u.mu.progress.Logged = at
	u.mu.jumps++
}

// noteLog records an upload of the log.
func (u *Uploader) noteLog(name uploadName, bytes int64) {
	u.mu.Lock()
	defer u.mu.Unlock()

	p := &u.mu.progress
	u.mu.sinceFull += bytes

	// A leader's report or a listing may have changed the progress during the upload.
	continuesChain := name.base == p.Logged.Index && name.baseLink == p.Logged.Link && p.Recipients == u.recipients
	if !continuesChain {
		return
	}

	if p.intact() {
		p.Saved = name.end
	}
	p.Logged = name.end
}

// beforeListing is what a node knew when it began a listing. Every upload up to there must be in that listing.
type beforeListing struct {
	Progress
	jumps int
}

func (u *Uploader) beginListing() beforeListing {
	u.mu.Lock()
	defer u.mu.Unlock()
	return beforeListing{Progress: u.ownProgressLocked(), jumps: u.mu.jumps}
}

// noteListing updates the progress after a listing, given the newest restorable moment in it and whether before.Logged is
// restorable.
func (u *Uploader) noteListing(before beforeListing, newest Moment, loggedIsRestorable bool) {
	u.mu.Lock()
	defer u.mu.Unlock()

	u.mu.known = true
	p := u.ownProgressLocked()
	switch {
	case newest.Index >= p.Logged.Index:
		p.Saved = newest
		p.Logged = newest
	case loggedIsRestorable && before.jumps == u.mu.jumps: // The listing has missed only the uploads since it began.
		p.Saved = p.Logged
	default:
		p.Saved = newest
	}
	u.mu.progress = p
}
