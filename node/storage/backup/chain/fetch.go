package chain

import (
	"bufio"
	"cmp"
	"context"
	"crypto/hmac"
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"
	"strings"
	"time"

	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/formats"
	"penstock/node/storage/backup/archive"
	"penstock/node/storage/backup/encryption"
	"penstock/wal/bucket"
)

// Request selects a moment. Without Before and BeforeIndex, that is the newest one.
type Request struct {
	// ClusterID is the id of a cluster, or a prefix of it. It may be empty if the bucket has only one cluster.
	ClusterID string
	// Before leaves out the entries from this time on, and BeforeIndex those from this index on. A time that occurred
	// more than once means the earliest instant that the bucket covers.
	Before      time.Time
	BeforeIndex uint64
	Identities  encryption.Identities
	// History selects one of the histories of a ForkError. It may be empty if the bucket has only one.
	History string
	// Until, if set, ends the log instead of Before, which then only selects the full backup. It sees every later entry,
	// and the first one for which it returns true is left out.
	Until func(archive.Entry, command.Entry) bool

	cutoff cutoff // where Before lies in the cluster's time; set by Fetch
}

// excludes reports whether m lies beyond the requested moment.
func (r Request) excludes(m Moment) bool {
	pastTime := !r.cutoff.at.IsZero() && !m.ClusterTime().Before(r.cutoff.at)
	pastIndex := r.BeforeIndex > 0 && m.Index >= r.BeforeIndex
	return pastTime || pastIndex
}

// BrokenError means that the log cannot be followed up to the requested moment.
type BrokenError struct {
	// LastGood is the latest moment before the fault. Fetch succeeds with a BeforeIndex of LastGood.Index+1.
	LastGood Moment
	// Newest is the latest moment of which the bucket has an upload.
	Newest Moment
	Cause  error
}

func (e *BrokenError) Error() string {
	givenUp := max(e.Newest.ClusterTime().Sub(e.LastGood.ClusterTime()), 0).Round(time.Second)
	return fmt.Sprintf("%v; the last good moment is %s, which you get with --before-index %d; that gives up the following %s, up to %s",
		e.Cause, e.LastGood, e.LastGood.Index+1, givenUp, e.Newest)
}

func (e *BrokenError) Unwrap() error { return e.Cause }

// Fetched is the state of a cluster at one moment. It is not safe for concurrent use.
type Fetched struct {
	// Header is that of the backup that Open returns. Its Created is the time of the last entry.
	Header archive.Header
	// Skipped has the fault of each newer full backup that could not be used.
	Skipped []error
	// Ignored has the keys of the objects that the cluster did not write.
	Ignored []string
	// Uncompared has the end of each branch whose entries could not be compared with later uploads. Only its time suggests
	// that it belongs to the same history. The furthest comes first.
	Uncompared []Moment

	store   bucket.Store
	request Request
	machine *fsm.Machine
	key     authKey     // of the full backup
	uploads []*upload   // the full backup, and the log that was read after it
	terms   []termStart // of all entries that were read, ascending
	read    uint64      // the last entry that was read
	reached bool        // an entry was left out, because the request excludes it
}

// CheckOneWriter returns an error that wraps archive.ErrDamaged if any object was ignored. A forged full backup makes the
// real objects look foreign, so the state must then not be trusted until an operator has reviewed it.
func (f *Fetched) CheckOneWriter() error {
	if len(f.Ignored) == 0 {
		return nil
	}
	return fmt.Errorf("%w: somebody else has written to the bucket, so the backup may be forged; "+
		"the ignored objects may be your real backups, so check the bucket's access log before you remove anything", archive.ErrDamaged)
}

type termStart struct{ index, term uint64 }

// Fetch computes the state at a moment, from the last full backup before it and the log in between. It checks the state
// against every hash that the nodes have recorded on the way. It holds the state in memory, but no entries, because the
// log of a day can be far larger than any disk of a node.
//
// A failed download gives ErrNotRead, and the log of a later version formats.ErrOtherVersion. A gap or a damaged object gives a
// BrokenError, which wraps archive.ErrDamaged unless a key would help. Several histories give a ForkError, and a
// moment that only another history reaches gives an OtherHistoryError.
func Fetch(ctx context.Context, store bucket.Store, request Request) (*Fetched, error) {
	catalog, err := findCluster(ctx, store, request.ClusterID)
	if err != nil {
		return nil, err
	}
	request.cutoff = catalog.cutoffAt(request.Before)

	catalog, plain := catalog.withoutPlainAfterEncrypted(request.Identities)
	fulls := &fullLoader{store: store, request: request, faults: map[string]error{}}
	key, err := fulls.learnKey(ctx, catalog)
	if err != nil {
		return nil, err
	}

	// From here on, ignore every object that the cluster did not write.
	catalog, forged := catalog.authentic(key)
	histories := historyReader{store: store, request: request, key: key, catalog: catalog, uncompared: map[*upload]bool{}}
	histories.catalog, err = histories.withoutOtherHistories(ctx)
	if err != nil {
		return nil, err
	}
	fulls.request.cutoff = histories.catalog.cutoffAt(request.Before)

	ignored := slices.Concat(plain, forged)
	f, err := fulls.restore(ctx, histories)
	if err != nil && len(ignored) > 0 {
		err = fmt.Errorf("%w; but first find out who wrote the %d objects that do not belong to the newest full backup, such as %s",
			err, len(ignored), ignored[0])
	}
	if err != nil {
		return nil, withOtherHistories(err, fulls.request, histories.catalog, catalog)
	}

	f.Ignored = ignored
	for _, u := range histories.catalog.furthestFirst() {
		if histories.uncompared[u] {
			f.Uncompared = append(f.Uncompared, u.end)
		}
	}
	return f, nil
}

// withoutPlainAfterEncrypted leaves out the unencrypted objects after the first encrypted full backup, and returns their
// keys. No node writes such objects. Without identities it leaves out nothing, so that one object with a made-up name
// cannot hide an unencrypted chain.
func (c *Catalog) withoutPlainAfterEncrypted(identities encryption.Identities) (_ *Catalog, ignored []string) {
	first := slices.IndexFunc(c.fulls, (*upload).encrypted)
	if len(identities) == 0 || first < 0 {
		return c, nil
	}

	encryptedSince := c.fulls[first].end.Index
	return c.filterParts(func(p part) bool { return p.encrypted || p.end.Index <= encryptedSince })
}

// fullLoader loads full backups. It remembers the results, because the one that gives the key is usually also the one
// to restore.
type fullLoader struct {
	store   bucket.Store
	request Request

	latest *Fetched
	faults map[string]error // by the key of the last part
}

// load fetches a full backup. It caches every failure, but only the latest success.
func (l *fullLoader) load(ctx context.Context, full *upload) (*Fetched, error) {
	name := full.parts[len(full.parts)-1].key()
	if err := l.faults[name]; err != nil {
		return nil, err
	}
	if l.latest != nil && slices.Equal(l.latest.uploads[0].parts, full.parts) {
		l.latest.request = l.request
		return l.latest, nil
	}

	l.latest = nil // Only one state should be in memory.
	f := &Fetched{store: l.store, request: l.request}
	if err := f.load(ctx, full); err != nil {
		l.faults[name] = err
		return nil, err
	}
	l.latest = f
	return f, nil
}

// learnKey returns the authentication key from the newest readable full backup. It skips any backup that fails to load,
// because it cannot tell yet whether the cluster wrote it.
func (l *fullLoader) learnKey(ctx context.Context, catalog *Catalog) (authKey, error) {
	// Any full backup has the key, but one that the request wants saves a download.
	var wanted, later []*upload
	for _, full := range slices.Backward(catalog.fulls) {
		if l.request.excludes(full.end) {
			later = append(later, full)
		} else {
			wanted = append(wanted, full)
		}
	}

	var faults []error
	for _, full := range slices.Concat(wanted, later) {
		for candidate := range full.candidates() {
			f, err := l.load(ctx, candidate)
			if err == nil {
				return f.key, nil
			}
			if ctx.Err() != nil {
				return nil, err
			}
			faults = append(faults, err)
		}
	}
	return nil, noFullBackup(catalog, faults)
}

// restore rolls forward from the best full backup that can be read.
func (l *fullLoader) restore(ctx context.Context, histories historyReader) (*Fetched, error) {
	catalog := histories.catalog
	routes := catalog.routes()
	fulls := slices.DeleteFunc(catalog.usableFulls(), func(u *upload) bool { return l.request.excludes(u.end) })

	// The newest comes first, unless the log after an older one gets closer to the requested moment.
	slices.Reverse(fulls)
	slices.SortStableFunc(fulls, func(a, b *upload) int {
		reachA, reachB := routes.reach(a), routes.reach(b)
		if l.request.excludes(reachA) && l.request.excludes(reachB) {
			return 0
		}
		return cmp.Compare(reachB.Index, reachA.Index)
	})

	var skipped []error
	for _, full := range fulls {
		f, err := l.load(ctx, full)
		if errors.Is(err, ErrNotRead) {
			return nil, err
		}
		if err != nil {
			// An older full backup with more log leads to the same state.
			skipped = append(skipped, err)
			continue
		}

		run := routes.logAfter(full)
		end := full
		if len(run) > 0 {
			end = run[len(run)-1]
		}

		// Ask for the history before the long download, unless only the entries show where the request ends.
		if l.request.Until == nil {
			if err := histories.checkUnambiguous(ctx, l.request, full, end); err != nil {
				return nil, err
			}
		}

		err = f.rollForward(ctx, catalog, run)
		if l.request.Until != nil {
			// The histories must also share the next entry, because that is the one at which Until has stopped.
			searched := Request{History: l.request.History, BeforeIndex: f.read + 2}
			if err := histories.checkUnambiguous(ctx, searched, full, end); err != nil {
				return nil, err
			}
		}
		if err != nil {
			return nil, cmp.Or(firstRecoverable(skipped), errors.Join(append(skipped, err)...))
		}

		// Report only damage. A full backup that is encrypted to other keys is not a fault.
		f.Skipped = slices.DeleteFunc(skipped, func(err error) bool { return !errors.Is(err, archive.ErrDamaged) })
		f.Skipped = append(f.Skipped, l.incompleteAfter(catalog, full)...)
		return f, nil
	}
	return nil, noFullBackup(catalog, skipped)
}

// incompleteAfter returns the fault of each later full backup that the listing alone shows to be damaged.
func (l *fullLoader) incompleteAfter(catalog *Catalog, used *upload) (faults []error) {
	for _, full := range catalog.fulls {
		wanted := full.end.Index > used.end.Index && !l.request.excludes(full.end)
		if wanted && full.finished() && !full.usable() {
			faults = append(faults, fmt.Errorf("%w: %s", archive.ErrDamaged, full.damage()))
		}
	}
	return faults
}

// firstRecoverable returns the first error that is not damage, or nil. Another key or a retry may fix such an error, so it must
// not be reported together with advice that gives up data.
func firstRecoverable(faults []error) error {
	for _, err := range faults {
		if !errors.Is(err, archive.ErrDamaged) {
			return err
		}
	}
	return nil
}

// noFullBackup explains why no full backup could be used, given the faults of those that were tried.
func noFullBackup(catalog *Catalog, faults []error) error {
	if err := firstRecoverable(faults); err != nil {
		return err
	}

	for _, damage := range catalog.Summary().Damaged {
		faults = append(faults, fmt.Errorf("%w: %s", archive.ErrDamaged, damage))
	}

	// Each made-up object adds a fault, so there can be any number of them.
	const maxListed = 10
	if more := len(faults) - maxListed; more > 0 {
		faults = append(faults[:maxListed], fmt.Errorf("and %d more", more))
	}
	if len(faults) > 0 {
		return errors.Join(append(faults, errors.New("no good moment is left before the requested one, because it needs an intact full backup"))...)
	}
	return fmt.Errorf("the requested moment is before the oldest full backup: cluster %s has %s; "+
		"if it was restored or recovered since that moment, pass its former id with --cluster-id", catalog.ClusterID, catalog.describeSpans())
}

const undeleteAdvice = "if objects were deleted from a bucket with versioning, remove their delete markers to get them back"

// findCluster returns the catalog of the only cluster whose id starts with id. It never guesses between several, because
// the newest may be an empty cluster that formed after a disaster.
func findCluster(ctx context.Context, store bucket.Store, id string) (*Catalog, error) {
	catalogs, err := List(ctx, store, id)
	if err != nil {
		return nil, err
	}

	switch {
	case len(catalogs) == 1:
		return catalogs[0], nil
	case len(catalogs) == 0 && id != "":
		return nil, fmt.Errorf("found no backup of a cluster %q: `penstock backup list` shows the ids; %s", id, undeleteAdvice)
	case len(catalogs) == 0:
		return nil, errors.New("found no backup: check backup.s3.bucket and backup.s3.prefix; " + undeleteAdvice)
	}

	var text strings.Builder
	for _, c := range catalogs {
		fmt.Fprintf(&text, "\n  %s has %s", c.ClusterID, c.describeSpans())
	}
	return nil, fmt.Errorf("found backups of %d clusters, so choose one with --cluster-id:%s\n"+
		"The last one is the newest. If it began after the disks were lost, it may be an empty cluster", len(catalogs), &text)
}

// load reads a full backup, and verifies its state hash and the tags of its parts.
func (f *Fetched) load(ctx context.Context, full *upload) error {
	f.uploads = []*upload{full}
	d := newDownload(ctx, f.store, f.request.Identities, f.uploads)
	defer d.close()

	return d.next(func(r *archive.Reader) (err error) {
		f.Header = r.Header
		f.terms = []termStart{{r.Header.Base, r.Header.BaseTerm}}
		if f.machine, err = fsm.Detached(r); err != nil {
			return err
		}
		if err := f.checkHash(r.Header); err != nil {
			return err
		}

		f.key = authKeyOf(f.machine)
		if slices.ContainsFunc(full.parts, func(p part) bool { return !f.key.wrote(p) }) {
			return fmt.Errorf("%w: the cluster in it did not write it under this name", archive.ErrDamaged)
		}

		return r.Entries(func(e archive.Entry) error {
			f.noteEntry(e)
			return nil
		})
	})
}

// rollForward applies the uploads in run up to the requested moment, and updates f.Header to describe the result.
func (f *Fetched) rollForward(ctx context.Context, catalog *Catalog, run []*upload) error {
	f.read = f.Header.Index
	d := newDownload(ctx, f.store, f.request.Identities, run)
	defer d.close()

	for _, u := range run {
		if f.complete() {
			break
		}

		good := f.moment()
		err := d.next(f.apply)
		if errors.Is(err, ErrNotRead) || errors.Is(err, formats.ErrOtherVersion) {
			return err // The chain may be intact, so there is no reason to give up its end.
		}
		if err != nil {
			return &BrokenError{LastGood: good, Newest: catalog.newest(), Cause: err}
		}
		f.uploads = append(f.uploads, u)
	}

	if gap := catalog.gapAfter(f.read); gap != "" && !f.complete() {
		return &BrokenError{
			LastGood: f.moment(),
			Newest:   catalog.newest(),
			Cause:    fmt.Errorf("%w: %s; %s", archive.ErrDamaged, gap, undeleteAdvice),
		}
	}

	f.Header.Index, f.Header.Term = f.machine.Applied()
	_, f.Header.StateHash, _ = f.machine.StateHash()
	f.Header.Created = f.moment().Time
	f.Header.Base = max(f.Header.Base, max(f.machine.Horizon(), 1)-1)
	f.Header.BaseTerm = f.termOf(f.Header.Base)
	return nil
}

// complete reports whether the request is known to want no further entry.
func (f *Fetched) complete() bool { return f.reached || f.read+1 == f.request.BeforeIndex }

// LeavesOut reports whether the request stopped the restore before the newest moment.
func (f *Fetched) LeavesOut() bool { return f.complete() }

// Repeated reports whether the time in Request.Before came again after the clocks were set back. If so, it returns the end
// of the last upload before that time's latest occurrence.
func (f *Fetched) Repeated() (Moment, bool) {
	return f.request.cutoff.repeatedAfter, f.request.cutoff.repeatedAfter.Index != 0
}

func (f *Fetched) moment() Moment {
	return momentAt(f.read, time.Unix(0, f.machine.Stamp()), f.machine.Calendar())
}

// apply applies the new entries of an upload. It reads those after the requested moment too, to verify the checksum.
func (f *Fetched) apply(r *archive.Reader) error {
	if !hmac.Equal([]byte(r.Header.Seal), []byte(f.key.seal(r.Header))) {
		return fmt.Errorf("%w: another cluster wrote it than the one in the full backup, so one of the two is forged", archive.ErrDamaged)
	}
	if r.Header.BaseTerm != f.termOf(r.Header.Base) && r.Header.Base >= f.terms[0].index {
		return fmt.Errorf("%w: it continues another history, in which entry %d has term %d", archive.ErrDamaged, r.Header.Base, r.Header.BaseTerm)
	}

	err := r.Entries(func(e archive.Entry) error {
		if f.complete() {
			return nil
		}

		if e.Command {
			entry, err := command.DecodeEntry(e.Data)
			if err != nil {
				return tooNew(err)
			}
			if f.endsAt(e, entry) {
				f.reached = true
				return nil
			}
			if _, err := f.machine.Apply(e.Index, e.Term, e.Data); err != nil {
				return tooNew(err)
			}
		}

		f.noteEntry(e)
		return nil
	})
	if err != nil || f.read < r.Header.Index || r.Header.StateHash == "" {
		return err
	}
	return f.checkHash(r.Header)
}

// endsAt reports whether the request leaves out an entry, and so all later ones.
func (f *Fetched) endsAt(e archive.Entry, entry command.Entry) bool {
	if f.request.Until != nil {
		return f.request.Until(e, entry)
	}
	return f.request.excludes(momentAt(e.Index, time.Unix(0, entry.Stamp), f.machine.Calendar()))
}

// tooNew wraps the error for an entry that cannot be applied. Its checksum was right, so some version wrote it that way.
// Skipping it would produce a state that the cluster never had.
func tooNew(err error) error {
	return fmt.Errorf("the backup was %w: %w", formats.ErrOtherVersion, err)
}

func (f *Fetched) checkHash(h archive.Header) error {
	if index, hash, _ := f.machine.StateHash(); index != h.Index || hash != h.StateHash {
		return fmt.Errorf("%w: it gives the state hash %s at index %d, but the cluster had %.64q at %d",
			archive.ErrDamaged, hash, index, h.StateHash, h.Index)
	}
	return nil
}

func (f *Fetched) noteEntry(e archive.Entry) {
	f.read = e.Index
	if e.Term != f.terms[len(f.terms)-1].term {
		f.terms = append(f.terms, termStart{e.Index, e.Term})
	}
}

func (f *Fetched) termOf(index uint64) (term uint64) {
	for _, start := range f.terms {
		if start.index <= index {
			term = start.term
		}
	}
	return term
}

// Open returns an ordinary backup of the moment, unencrypted. It downloads the entries that the state still needs a
// second time. The caller must close it.
func (f *Fetched) Open(ctx context.Context) io.ReadCloser {
	return stream(func(w io.Writer) error { return f.write(ctx, w) })
}

// stream runs write in a goroutine and returns a reader of its output. Closing the reader waits until write has returned.
func stream(write func(io.Writer) error) io.ReadCloser {
	r, w := io.Pipe()
	written := make(chan struct{})
	go func() {
		defer close(written)
		w.CloseWithError(write(w))
	}()
	return pipe{r, written}
}

type pipe struct {
	*io.PipeReader
	written <-chan struct{}
}

func (p pipe) Close() error {
	err := p.PipeReader.Close()
	<-p.written
	return err
}

// write writes the fetched state and the log entries that it needs to w as a backup archive.
func (f *Fetched) write(ctx context.Context, w io.Writer) error {
	snapshot, err := f.machine.Snapshot()
	if err != nil {
		return err
	}
	defer snapshot.Close()

	state := stream(func(w io.Writer) error {
		_, err := snapshot.WriteTo(w)
		return err
	})
	defer state.Close()

	next, stop := iter.Pull2(f.neededEntries(ctx))
	defer stop()
	nextEntry := func(uint64) (archive.Entry, error) {
		e, err, _ := next()
		return e, err
	}

	out := bufio.NewWriterSize(w, 256<<10)
	if err := archive.Write(out, f.Header, state, nextEntry); err != nil {
		return err
	}
	return out.Flush()
}

// neededEntries yields each entry after Header.Base once, or ends with an error.
func (f *Fetched) neededEntries(ctx context.Context) iter.Seq2[archive.Entry, error] {
	errEnough := errors.New("no more entries are needed")
	return func(yield func(archive.Entry, error) bool) {
		yielded := f.Header.Base
		needed := slices.DeleteFunc(slices.Clone(f.uploads), func(u *upload) bool { return u.end.Index <= yielded })
		d := newDownload(ctx, f.store, f.request.Identities, needed)
		defer d.close()

		each := func(e archive.Entry) error {
			if e.Index <= yielded {
				return nil
			}
			yielded = e.Index
			if !yield(e, nil) {
				return errEnough
			}
			return nil
		}

		for range needed {
			if err := d.next(func(r *archive.Reader) error { return r.Entries(each) }); err != nil {
				if !errors.Is(err, errEnough) {
					yield(archive.Entry{}, err)
				}
				return
			}
		}
	}
}
