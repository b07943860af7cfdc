package chain

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"penstock/fsm"
	"penstock/internal/loop"
	"penstock/node/storage/backup"
	"penstock/node/storage/backup/archive"
)

const (
	// checkInterval is the longest time between two checks of the chain.
	checkInterval = time.Hour
	// maxRetryPause limits the pause after a failure, which doubles each time.
	maxRetryPause = time.Minute

	// logBytesBetweenFulls is the amount of log that triggers an early full backup, which bounds the time of a restore. If
	// the last full backup is larger, its size is the limit instead.
	logBytesBetweenFulls = 4 << 30
)

// StartAction is the action of the audit record that asks for a full backup. The request travels in the audit trail, so
// that any node can take it, and so that it outlasts a change of the leader.
const StartAction = "cluster.backup.start"

// schedule is the state of runSchedule.
type schedule struct {
	*Uploader
	catalog *Catalog  // nil if it must be listed again
	checked time.Time // when it was listed
	pruned  bool      // since then
	// gaps has the index before each gap that the last check has found, so that each is reported once.
	gaps map[uint64]bool
	// timedOut is zero unless the last full backup has run out of time.
	timedOut timeout

	strays  []*upload // see survey
	foreign *upload   // see survey
	anchor  *upload   // the newest full backup from which the saved moment is restored, or nil

	missingName  string    // the nameKey that the bucket lacks, or ""
	leftOverSeen time.Time // when the bucket was last searched for left-over backups

	requested    time.Time // the cluster's time of the latest StartAction
	requestsRead time.Time // when the audit trail was searched for it
}

// timeout records a full backup that ran out of time. It delays the next attempt, which would probably time out too.
type timeout struct {
	err   error
	at    time.Time
	pause time.Duration
}

// runSchedule checks the chain, takes full backups and prunes, while this node leads. Another node lists the bucket
// only if no leader has told it the progress.
func (u *Uploader) runSchedule(ctx context.Context) {
	s := &schedule{Uploader: u}
	pause := time.Duration(0)
	for range loop.Changes(ctx, minPollInterval, maxPollInterval, u.deps.Machine.Changed) {
		err := s.step(ctx)
		if errors.Is(err, backup.ErrBusy) {
			loop.Sleep(ctx, s.cfg.LogEvery) // each attempt uploads the log
			continue
		}

		u.noteResult(ctx, fullTask, err)
		if err == nil {
			pause = 0
			continue
		}

		// Force a new listing, which also shows whether the bucket is back before a snapshot is taken in vain.
		s.catalog = nil
		pause = min(max(2*pause, maxPollInterval), maxRetryPause)
		loop.Sleep(ctx, pause)
	}
}

// step does one round of the work described at runSchedule.
func (s *schedule) step(ctx context.Context) error {
	if err := s.connect(ctx); err != nil {
		return err
	}

	if !s.deps.Cluster.IsLeader() {
		// Discard a follower's listing, because only a leader's check notices a bucket that is ahead.
		defer func() { s.catalog = nil }()
		s.noteResult(ctx, pruneTask, nil)
		if _, known := s.Progress(); known || time.Since(s.checked) < maxRetryPause {
			return nil
		}
		return s.check(ctx)
	}

	if s.catalog == nil || !s.mayUpload() || time.Since(s.checked) >= min(checkInterval, s.cfg.FullEvery) {
		if err := s.check(ctx); err != nil || s.catalog == nil {
			return err
		}
	}

	s.forgetDeletedLeftOver(ctx)

	// Prune first too, so that the parts of failed attempts go even if no full backup ever succeeds.
	s.pruneOnce(ctx)
	if !s.fullIsDue() {
		return nil
	}

	if err := s.tryFull(ctx); err != nil {
		return err
	}
	if err := s.check(ctx); err != nil || s.catalog == nil {
		return err
	}
	s.pruneOnce(ctx)
	return nil
}

// tryFull takes a full backup, unless the last one has timed out too recently. The pause after a timeout doubles, up to
// the interval between two full backups.
func (s *schedule) tryFull(ctx context.Context) error {
	if last := s.timedOut; last.err != nil && time.Since(last.at) < last.pause {
		return last.err
	}

	began := time.Now()
	err := s.takeFull(ctx)
	if err == nil {
		s.timedOut = timeout{}
		return nil
	}

	if time.Since(began) >= s.cfg.Timeout {
		pause := min(max(2*s.timedOut.pause, maxRetryPause), s.cfg.FullEvery)
		s.timedOut = timeout{err: err, at: time.Now(), pause: pause}
	}
	return err
}

// pruneOnce prunes once for each listing. It also writes a missing name, whose failure must not stop the backup either.
func (s *schedule) pruneOnce(ctx context.Context) {
	if !s.pruned {
		s.pruned = true
		s.noteResult(ctx, pruneTask, errors.Join(s.putName(ctx), s.prune(ctx)))
	}
}

func (s *schedule) connect(ctx context.Context) error {
	if s.connected() != nil {
		return nil
	}

	store, err := s.deps.Connect(ctx)
	if err != nil {
		return err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.store = store
	return nil
}

// check lists the bucket and corrects the progress to match. It does nothing until the cluster is initialized.
func (s *schedule) check(ctx context.Context) error {
	id := s.deps.Cluster.Status().ClusterID
	key := authKeyOf(s.deps.Machine)
	if id == "" || key == nil {
		return nil
	}

	// The listing includes the clusters that this one was restored from. They have the same key.
	before := s.beginListing()
	catalogs, err := List(ctx, s.connected(), "")
	if err != nil {
		return err
	}
	s.checked = time.Now()
	s.noteLeftOver(catalogs, id, key)

	catalog := &Catalog{ClusterID: id}
	if i := slices.IndexFunc(catalogs, func(c *Catalog) bool { return c.ClusterID == id }); i >= 0 {
		catalog = catalogs[i]
	}
	s.noteName(catalog)
	catalog, ignored := catalog.authentic(key)
	if len(ignored) > 0 {
		s.deps.Logger.Warn("the bucket of the backup has objects that this cluster did not write", "objects", len(ignored), "first", ignored[0])
	}
	if err := s.checkEncryption(catalogs, key); err != nil {
		return err
	}

	// Only this node's history counts as saved, and only as far as the present recipients can read it.
	found := s.survey(catalog, before.Progress)
	isReadable := func(u *upload) bool { return u.recipients == s.recipients }
	readable := found.own.filter(isReadable)
	newest := readable.newestRestorable()
	s.noteListing(before, newest, readable.restorable()[before.pointOf(before.Logged)])

	counted := found.counted.filter(isReadable)
	s.reportGaps(counted, counted.Summary(), newest, before.Saved)

	foreign, err := s.confirmForeign(ctx, found.foreign, catalog, before.Progress)
	if err != nil {
		return err
	}
	s.reportFork(foreign, newest)

	s.catalog = found.counted
	s.strays = found.strays
	s.foreign = found.foreign
	s.pruned = false
	s.noteAnchor(readable.leadingTo(before.pointOf(newest)))
	return nil
}

// checkEncryption fails if this node would add unencrypted uploads to an encrypted backup.
func (s *schedule) checkEncryption(catalogs []*Catalog, key authKey) error {
	isEncrypted := func(c *Catalog) bool {
		authentic, _ := c.authentic(key)
		return slices.ContainsFunc(authentic.uploads(), (*upload).encrypted)
	}
	unencrypted := len(s.cfg.EncryptTo) == 0 && slices.ContainsFunc(catalogs, isEncrypted)

	s.mu.Lock()
	defer s.mu.Unlock()

	s.mu.unencrypted = unencrypted
	s.mu.mayBePlain = !unencrypted
	if !unencrypted {
		return nil
	}

	// The node keeps the progress of an encrypted chain, so that all nodes go on holding the log for it.
	if s.mu.progress.Recipients == s.recipients {
		s.mu.progress = Progress{}
	}
	return errUnencrypted
}

// noteAnchor finds the newest full backup on the way to the saved moment, and measures the log after it.
func (s *schedule) noteAnchor(way *Catalog) {
	s.anchor = nil
	var sinceFull int64
	if fulls := way.usableFulls(); len(fulls) > 0 {
		s.anchor = fulls[len(fulls)-1]
		for _, u := range way.routes().logAfter(s.anchor) {
			sinceFull += u.bytes()
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.sinceFull = sinceFull
}

// confirmForeign returns the upload of another history that this node may report, or nil. suspect is the one that a survey has found.
//
// The cluster's own uploads look foreign to a node that lags. So only the leader reports one, and only after it has made sure
// that no other node has taken over, and has compared again.
func (s *schedule) confirmForeign(ctx context.Context, suspect *upload, catalog *Catalog, known Progress) (*upload, error) {
	if suspect == nil || !s.deps.Cluster.IsLeader() {
		return nil, nil
	}

	if _, err := s.deps.Cluster.ReadIndex(ctx); err != nil {
		return nil, fmt.Errorf("confirm that this node still leads: %w", err)
	}
	return s.survey(catalog, known).foreign, nil
}

// reportFork logs the latest upload of another history and records it for State, or clears the record if foreign is nil.
func (s *schedule) reportFork(foreign *upload, own Moment) {
	var fork Failure
	if foreign != nil {
		fork.Since = foreign.end.ClusterTime()
		fork.Error = fmt.Sprintf("an upload that ends at %s has entries that this cluster never had", foreign.end)
		s.deps.Logger.Warn("another copy of this cluster has written to the bucket of the backup",
			"its_history", foreign.end.Link, "its_end", foreign.end.String(), "own_history", own.Link)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.fork = fork
}

// reportGaps logs each gap that the last check did not find, and keeps the newest for State.
func (s *schedule) reportGaps(catalog *Catalog, summary Summary, newest, expected Moment) {
	known := s.gaps
	s.gaps = map[uint64]bool{}
	report := func(after uint64, text string) {
		s.gaps[after] = true
		if known[after] {
			return
		}
		s.deps.Logger.Warn("the check of the backup in the bucket has found a gap", "gap", text)
		s.mu.Lock()
		defer s.mu.Unlock()
		s.mu.gap = Failure{Since: s.deps.Cluster.Now().UTC(), Error: text}
	}

	for _, u := range catalog.fulls {
		if u.finished() && !u.usable() {
			report(u.end.Index, "a full backup is damaged: "+u.damage())
		}
	}

	for _, span := range summary.Spans {
		// An apparent gap after the newest span may just be an upload that was still running, so that span is compared with
		// expected below.
		if span.To.Index < newest.Index {
			report(span.To.Index, fmt.Sprintf("after %s, %s", span.To, span.Gap))
		}
	}

	if newest.Index < expected.Index {
		report(newest.Index, fmt.Sprintf("objects with the entries %d to %d are missing or damaged", newest.Index+1, expected.Index))
	}
}

func (s *schedule) fullIsDue() bool {
	fulls := s.catalog.usableFulls()
	if s.anchor == nil || !s.ownProgress().intact() {
		return s.applied() > archive.MinBase
	}
	if s.latestRequest().After(s.anchor.end.ClusterTime()) {
		return true
	}

	// An idle cluster keeps taking full backups until all the retained ones have its current state. Otherwise the older
	// ones would never be pruned, and would keep payloads that the nodes have erased.
	if oldestKept := len(fulls) - s.cfg.Keep; oldestKept >= 0 && fulls[oldestKept].end.Index >= s.applied() {
		return false
	}

	newest := s.anchor
	s.mu.Lock()
	sinceFull := s.mu.sinceFull
	s.mu.Unlock()

	age := s.deps.Cluster.Now().Sub(newest.end.ClusterTime())
	return age >= s.cfg.FullEvery || sinceFull > max(logBytesBetweenFulls, newest.bytes())
}

// latestRequest returns the time of the latest StartAction. It searches the audit trail at most once per maxPollInterval.
func (s *schedule) latestRequest() time.Time {
	if time.Since(s.requestsRead) < maxPollInterval {
		return s.requested
	}

	s.requestsRead = time.Now()
	query := fsm.AuditQuery{
		Action: StartAction,
		Newest: true,
		Limit:  1,
		Match:  func(r *fsm.AuditRecord) bool { return r.Result == fsm.AuditSuccess },
	}
	for _, record := range s.deps.Machine.Audit(query) {
		s.requested = time.Unix(0, record.At)
	}
	return s.requested
}

// takeFull takes a full backup, and uploads the log twice on the way. The first upload starts a new chain before the
// backup's index, if one is needed. The second ends exactly at that index, so that the next upload of the log continues the
// backup.
func (s *schedule) takeFull(ctx context.Context) error {
	if err := s.uploadLog(ctx); err != nil {
		return err
	}

	// No other upload of the log may pass the index of the backup while the state is being frozen.
	s.uploadingLog.Lock()
	resumeLog := sync.OnceFunc(s.uploadingLog.Unlock)
	defer resumeLog()

	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)

	s.mu.Lock()
	s.mu.abortFull = abort
	s.mu.Unlock()

	return s.deps.Take(ctx, backup.Continuous, func(ctx context.Context, h archive.Header, write func(io.Writer) error) error {
		name := uploadName{
			cluster:  h.ClusterID,
			kind:     fullKind,
			base:     h.Base,
			baseLink: unknownLink,
			end:      s.momentNow(h.Index),
		}

		if err := s.uploadLogTo(ctx, h.Index, h.StateHash, s.deps.Cluster.IsLeader); err != nil {
			return err
		}
		if logged := s.ownProgress().Logged; logged.Index == h.Index {
			name.end.Link = logged.Link // The entry itself may be deleted by now.
		}
		resumeLog()

		_, err := s.put(ctx, name, write)
		return err
	})
}

func (s *schedule) prune(ctx context.Context) error {
	now := s.deps.Cluster.Now()
	history := time.Duration(min(float64(s.cfg.Keep)*float64(s.cfg.FullEvery), float64(100*365*24*time.Hour)))
	for _, u := range s.deletable(now.Add(-history), now.Add(-s.cfg.Timeout)) {
		if err := remove(ctx, s.connected(), u); err != nil {
			return err
		}
	}
	return nil
}

// deletable returns the expired uploads, except for those that this cluster or a copy of it may still depend on.
func (s *schedule) deletable(keepSince, abandonedBefore time.Time) []*upload {
	// Two histories share their older uploads, and either may be the real one.
	forkIsRecent := s.foreign != nil && s.foreign.end.ClusterTime().After(keepSince)
	isNeeded := func(u *upload) bool {
		if !u.finished() {
			return false
		}
		return forkIsRecent || s.anchor == nil || u == s.anchor || u.end.Index > s.anchor.end.Index
	}

	expired := s.catalog.expired(s.cfg.Keep, keepSince, abandonedBefore)
	for _, u := range s.strays {
		if u.end.ClusterTime().Before(keepSince) {
			expired = append(expired, u)
		}
	}
	return slices.DeleteFunc(expired, isNeeded)
}
