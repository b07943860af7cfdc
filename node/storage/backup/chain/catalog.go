package chain

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"penstock/internal/calendar"
	"penstock/node/storage/backup/encryption"
	"penstock/wal/bucket"
)

// kind is what an upload holds.
type kind string

const (
	fullKind kind = "full" // a state, and the entries that it needs
	logKind  kind = "log"  // entries alone
)

// Moment is a point in a cluster's history: the state after the entry at Index.
type Moment struct {
	Index uint64 `json:"index"`
	// Time is the calendar time, and Offset is how far that was ahead of the cluster's time. People choose a moment by
	// the former, while ages are measured in the latter.
	Time   time.Time     `json:"time"`
	Offset time.Duration `json:"offset,omitempty"`
	// Link identifies the entry, and so the history. It is set for the end of an upload.
	Link string `json:"link,omitempty"`
}

// momentAt returns the moment after an entry, given the cluster's time.
func momentAt(index uint64, clusterTime time.Time, cal calendar.Calendar) Moment {
	at := cal.Convert(clusterTime)
	return Moment{Index: index, Time: at, Offset: at.Sub(clusterTime)}
}

// ClusterTime returns the cluster's time at the moment.
func (m Moment) ClusterTime() time.Time { return m.Time.Add(-m.Offset) }

func (m Moment) String() string {
	return fmt.Sprintf("%s (index %d)", m.Time.UTC().Format(time.RFC3339Nano), m.Index)
}

// uploadName holds the fields that all object keys of one upload share. The upload contains the entries after base, up to
// end.Index, and none of them is later than end.ClusterTime.
type uploadName struct {
	cluster string
	kind    kind
	base    uint64
	end     Moment
	id      string // random, so that no two attempts share a key

	baseLink   string // the link of the entry at base; unknownLink in a full backup
	recipients string // see encryption.Recipients.Fingerprint
}

// part is one object of an upload. Its key is
//
//	CLUSTER/KIND/BASE-INDEX-TIME[_OFFSET]-ID-LINKS-RECIPIENTS-NUMBER-BYTES-PREVIOUS-DIGEST-TAG.part[.age]
//
// The part that completes the upload has .last instead of .part.
type part struct {
	uploadName
	number    int   // from 1
	bytes     int64 // as it was written
	last      bool
	encrypted bool

	previous string // the reference of the part before, or unknownLink
	digest   string // of the content
	tag      string // of all the rest of the key

	resized bool // the size in the listing differs from bytes
}

const timeLayout = "20060102T150405.000000000Z"

var keyPattern = regexp.MustCompile(
	`^([0-9a-f]{32})/(full|log)/(\d{20})-(\d{20})-([0-9T.]{25}Z)(?:_(-?\d{1,19}))?-([0-9a-f]{16})` +
		`-([0-9a-f]{16})([0-9a-f]{16})-([0-9a-f]{8})-(\d{6,9})-(\d{1,9})-([0-9a-f]{16})-([a-z2-7]{26})-([a-z2-7]{26})\.(part|last)(\.age)?$`)

// key returns the part's object key, which encodes its metadata.
func (p part) key() string {
	extension := ".part"
	if p.last {
		extension = ".last"
	}
	if p.encrypted {
		extension += encryption.Extension
	}

	at := p.end.Time.UTC().Format(timeLayout)
	if p.end.Offset != 0 {
		at += "_" + strconv.FormatInt(int64(p.end.Offset), 10)
	}

	return fmt.Sprintf("%s/%s/%020d-%020d-%s-%s-%s%s-%s-%06d-%d-%s-%s-%s%s",
		p.cluster, p.kind, p.base, p.end.Index, at, p.id, p.baseLink, p.end.Link, p.recipients,
		p.number, p.bytes, p.previous, p.digest, p.tag, extension)
}

// parseKey is the inverse of part.key. It returns false for a key that this package did not write.
func parseKey(key string) (p part, ok bool) {
	field := keyPattern.FindStringSubmatch(key)
	if field == nil {
		return p, false
	}

	// Parse errors can be ignored, because a field that fails to parse also fails the comparison of keys below.
	p.cluster = field[1]
	p.kind = kind(field[2])
	p.base, _ = strconv.ParseUint(field[3], 10, 64)
	p.end.Index, _ = strconv.ParseUint(field[4], 10, 64)
	p.end.Time, _ = time.Parse(timeLayout, field[5])
	offset, _ := strconv.ParseInt(field[6], 10, 64)
	p.end.Offset = time.Duration(offset)
	p.id = field[7]
	p.baseLink = field[8]
	p.end.Link = field[9]
	p.recipients = field[10]
	p.number, _ = strconv.Atoi(field[11])
	p.bytes, _ = strconv.ParseInt(field[12], 10, 64)
	p.previous = field[13]
	p.digest = field[14]
	p.tag = field[15]
	p.last = field[16] == "last"
	p.encrypted = field[17] != ""

	validRange := p.base < p.end.Index || (p.base == p.end.Index && p.kind == fullKind)
	return p, p.key() == key && validRange
}

// upload is one archive in the bucket, as far as a listing shows it.
type upload struct {
	uploadName
	parts []part // by number
}

// finished reports whether the writer got to the end. Other uploads are running, or were abandoned.
func (u *upload) finished() bool { return u.parts[len(u.parts)-1].last }

// damage describes what is wrong with a finished upload, or returns "" if the listing shows no fault.
func (u *upload) damage() string {
	for i, p := range u.parts {
		if p.resized {
			return "the object " + p.key() + " has the wrong size"
		}
		if p.number != i+1 {
			return fmt.Sprintf("part %d before the object %s is missing", i+1, p.key())
		}
	}
	return ""
}

func (u *upload) usable() bool { return u.finished() && u.damage() == "" }

// encrypted reports whether any part is encrypted. The first part alone cannot tell, because it may be made up.
func (u *upload) encrypted() bool {
	return slices.ContainsFunc(u.parts, func(p part) bool { return p.encrypted })
}

func (u *upload) bytes() (total int64) {
	for _, p := range u.parts {
		total += p.bytes
	}
	return total
}

// Catalog is the listing of one cluster's objects.
type Catalog struct {
	ClusterID string
	fulls     []*upload // by their last index
	logs      []*upload // by their base
	nameKeys  []string  // see nameKey; only List sets them
}

func (c *Catalog) uploads() []*upload { return slices.Concat(c.fulls, c.logs) }

// add appends an upload to the catalog. Uploads must be added in the order of compareUploads.
func (c *Catalog) add(u *upload) {
	if u.kind == fullKind {
		c.fulls = append(c.fulls, u)
	} else {
		c.logs = append(c.logs, u)
	}
}

func (c *Catalog) filter(keep func(*upload) bool) *Catalog {
	result := &Catalog{ClusterID: c.ClusterID}
	for _, u := range c.uploads() {
		if keep(u) {
			result.add(u)
		}
	}
	return result
}

// newest returns the end of the upload that reaches furthest, whether or not a restore can get there.
func (c *Catalog) newest() (latest Moment) {
	for _, u := range c.uploads() {
		if u.end.Index >= latest.Index {
			latest = u.end
		}
	}
	return latest
}

// List returns the catalog of each cluster whose id begins with idPrefix, by the time of its newest upload.
// It ignores all other objects.
func List(ctx context.Context, store bucket.Store, idPrefix string) ([]*Catalog, error) {
	uploads := map[uploadName]*upload{}
	nameKeys := map[string][]string{} // by cluster id
	page := ""
	for {
		var objects []bucket.Listed
		var next string
		err := requestUpTo(ctx, attempts, timeoutsForListing(), func(ctx context.Context) (err error) {
			objects, next, err = store.List(ctx, idPrefix, page)
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("list the bucket: %w", err)
		}

		for _, object := range objects {
			addObject(uploads, object)
			if id, _, isName := strings.Cut(object.Key, nameDirectory); isName {
				nameKeys[id] = append(nameKeys[id], object.Key)
			}
		}
		if next == "" {
			break
		}
		page = next
	}

	// Group the uploads by cluster.
	catalogs := map[string]*Catalog{}
	newest := map[string]Moment{} // the end of each cluster's last upload
	for _, u := range slices.SortedFunc(maps.Values(uploads), compareUploads) {
		slices.SortFunc(u.parts, func(a, b part) int { return cmp.Compare(a.number, b.number) })
		c := catalogs[u.cluster]
		if c == nil {
			c = &Catalog{ClusterID: u.cluster, nameKeys: nameKeys[u.cluster]}
			catalogs[u.cluster] = c
		}
		if u.end.ClusterTime().After(newest[u.cluster].ClusterTime()) {
			newest[u.cluster] = u.end
		}
		c.add(u)
	}

	return slices.SortedFunc(maps.Values(catalogs), func(a, b *Catalog) int {
		return cmp.Or(newest[a.ClusterID].Time.Compare(newest[b.ClusterID].Time), strings.Compare(a.ClusterID, b.ClusterID))
	}), nil
}

func addObject(uploads map[uploadName]*upload, object bucket.Listed) {
	p, ours := parseKey(object.Key)
	if !ours {
		return
	}

	u := uploads[p.uploadName]
	if u == nil {
		u = &upload{uploadName: p.uploadName}
		uploads[p.uploadName] = u
	}

	p.resized = object.Bytes != p.bytes
	u.parts = append(u.parts, p)
}

// compareUploads sorts full backups first, by their last index, and then uploads of the log, by their base.
func compareUploads(a, b *upload) int {
	if a.kind == logKind && b.kind == logKind && a.base != b.base {
		return cmp.Compare(a.base, b.base)
	}
	return cmp.Or(
		cmp.Compare(a.kind, b.kind),
		cmp.Compare(a.end.Index, b.end.Index),
		a.end.ClusterTime().Compare(b.end.ClusterTime()),
		cmp.Compare(a.id, b.id),
	)
}

// usableFulls returns the full backups that have all their parts, oldest first.
func (c *Catalog) usableFulls() []*upload {
	return slices.DeleteFunc(slices.Clone(c.fulls), func(u *upload) bool { return !u.usable() })
}

// gapAfter describes why nothing continues the log after index, or is "" if the bucket has nothing later.
func (c *Catalog) gapAfter(index uint64) string {
	gapEnd := uint64(0)
	for _, u := range slices.Concat(c.logs, c.fulls) {
		if !u.finished() || u.end.Index <= index {
			continue
		}

		missingUpTo := u.end.Index
		if u.kind == logKind {
			missingUpTo = u.base
		}
		if missingUpTo <= index && !u.usable() {
			return u.damage()
		}

		// An intact upload that overlaps index belongs to another chain, so at least the next entry is missing.
		missingUpTo = max(missingUpTo, index+1)
		if gapEnd == 0 || missingUpTo < gapEnd {
			gapEnd = missingUpTo
		}
	}

	if gapEnd == 0 {
		return ""
	}
	return fmt.Sprintf("the entries %d to %d are missing", index+1, gapEnd)
}

// Span is a stretch of history in which every moment can be restored.
type Span struct {
	From Moment `json:"from"`
	To   Moment `json:"to"`
	// Gap says why the span ends, if the bucket has something later.
	Gap string `json:"gap,omitempty"`
}

// Spans returns the spans, oldest first. It judges by names and sizes, so it does not notice changed bytes. Without the
// cluster's key, it does not notice forged names either.
func (c *Catalog) Spans() []Span {
	spans := []Span{}
	routes := c.routes()
	for _, full := range c.usableFulls() {
		if len(spans) == 0 || full.end.Index > spans[len(spans)-1].To.Index {
			spans = append(spans, Span{From: full.end, To: full.end})
		}

		to := &spans[len(spans)-1].To
		if reach := routes.reach(full); reach.Index > to.Index {
			*to = reach
		}
		// A full backup is dated a little after its last entry.
		if full.end.ClusterTime().After(to.ClusterTime()) {
			to.Time, to.Offset = full.end.Time, full.end.Offset
		}
	}

	for i := range spans {
		spans[i].Gap = c.gapAfter(spans[i].To.Index)
	}
	return spans
}

// Summary describes what one cluster has in the bucket.
type Summary struct {
	ClusterID   string `json:"cluster_id"`
	Spans       []Span `json:"spans"`
	FullBackups int    `json:"full_backups"` // that have all their parts
	Objects     int    `json:"objects"`
	Bytes       int64  `json:"bytes"`
	Encrypted   int    `json:"encrypted_objects"`
	// Damaged describes each full backup that lacks a part.
	Damaged []string `json:"damaged,omitempty"`
}

// Summary sums up the catalog.
func (c *Catalog) Summary() Summary {
	s := Summary{ClusterID: c.ClusterID, Spans: c.Spans(), FullBackups: len(c.usableFulls())}
	for _, u := range c.uploads() {
		s.Objects += len(u.parts)
		s.Bytes += u.bytes()
		if u.encrypted() {
			s.Encrypted += len(u.parts)
		}
		if u.kind == fullKind && u.finished() && !u.usable() {
			s.Damaged = append(s.Damaged, u.damage())
		}
	}
	return s
}

// describeSpans lists the restorable spans for an error message.
func (c *Catalog) describeSpans() string {
	var texts []string
	for _, span := range c.Spans() {
		texts = append(texts, fmt.Sprintf("from %s to %s", span.From, span.To))
	}
	return cmp.Or(strings.Join(texts, ", and "), "nothing, because it has no complete full backup")
}

// expired returns the uploads that can be deleted, in an order that leaves no span with a gap.
//
// A full backup expires once it has keep successors, of which the first is older than keepSince. So the extra backups
// that follow a gap or a burst do not shorten the history, and a restore that has begun has time to finish.
// An unfinished upload expires when it began before abandonedBefore.
func (c *Catalog) expired(keep int, keepSince, abandonedBefore time.Time) (all []*upload) {
	kept := c.usableFulls()
	for len(kept) > keep && kept[1].end.ClusterTime().Before(keepSince) {
		kept = kept[1:]
	}

	for _, u := range c.fulls {
		superseded := len(kept) > 0 && compareUploads(u, kept[0]) < 0
		if superseded || (!u.finished() && u.end.ClusterTime().Before(abandonedBefore)) {
			all = append(all, u)
		}
	}

	for _, u := range c.logs {
		superseded := len(kept) > 0 && u.end.Index <= kept[0].end.Index
		// An upload of the log is dated by its last entry, which may be much older. So only one that others have overtaken
		// is known to be abandoned.
		abandoned := !u.finished() && u.end.ClusterTime().Before(abandonedBefore) && c.newest().Index > u.end.Index
		if superseded || abandoned {
			all = append(all, u)
		}
	}
	return all
}
