package chain

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"penstock/node/storage/backup/archive"
	"penstock/node/storage/backup/encryption"
	"penstock/wal/bucket"
)

// point is where uploads join: one continues another if it starts at the point where the other ends. So a chain has one
// history and one set of recipients.
type point struct {
	index      uint64
	link       string
	recipients string
}

func (n uploadName) startPoint() point { return point{n.base, n.baseLink, n.recipients} }
func (n uploadName) endPoint() point   { return point{n.end.Index, n.end.Link, n.recipients} }

// route is the path from a point to the furthest moment that the log reaches from there.
type route struct {
	next *upload
	end  Moment
}

type routes map[point]route

// routes finds the furthest-reaching route from each point. It works backwards, so that later routes are already known.
func (c *Catalog) routes() routes {
	all := routes{}
	for _, u := range slices.Backward(c.logs) {
		if !u.usable() {
			continue
		}
		if end := all.reach(u); end.Index > all[u.startPoint()].end.Index {
			all[u.startPoint()] = route{next: u, end: end}
		}
	}
	return all
}

// reach returns the furthest moment that an upload and the log after it give.
func (r routes) reach(u *upload) Moment {
	if onward, ok := r[u.endPoint()]; ok {
		return onward.end
	}
	return u.end
}

// logAfter returns the uploads that continue an upload, in order.
func (r routes) logAfter(u *upload) (run []*upload) {
	for next := r[u.endPoint()].next; next != nil; next = r[next.endPoint()].next {
		run = append(run, next)
	}
	return run
}

// restorable returns the points that a full backup and the log after it reach.
func (c *Catalog) restorable() map[point]bool {
	reached := map[point]bool{}
	for _, full := range c.usableFulls() {
		reached[full.endPoint()] = true
	}

	for _, u := range c.logs {
		if u.usable() && reached[u.startPoint()] {
			reached[u.endPoint()] = true
		}
	}
	return reached
}

// leadingTo returns the catalog of the finished uploads that end at one of the points, or are continued up to one.
func (c *Catalog) leadingTo(points ...point) *Catalog {
	leads := map[point]bool{}
	for _, p := range points {
		leads[p] = true
	}

	for _, u := range slices.Backward(c.logs) {
		if u.finished() && leads[u.endPoint()] {
			leads[u.startPoint()] = true
		}
	}

	return c.filter(func(u *upload) bool { return u.finished() && leads[u.endPoint()] })
}

// tips returns one upload for each point that nothing continues, the furthest first. A gap, a change of the recipients,
// the last upload of a former leader and a clone each leave one.
func (c *Catalog) tips() (tips []*upload) {
	seen := map[point]bool{}
	for _, u := range c.logs {
		if u.finished() {
			seen[u.startPoint()] = true
		}
	}

	for _, u := range c.furthestFirst() {
		if u.finished() && !seen[u.endPoint()] {
			seen[u.endPoint()] = true
			tips = append(tips, u)
		}
	}
	return tips
}

func (c *Catalog) furthestFirst() []*upload {
	all := c.uploads()
	slices.SortStableFunc(all, func(a, b *upload) int {
		return cmp.Or(cmp.Compare(b.end.Index, a.end.Index), b.end.ClusterTime().Compare(a.end.ClusterTime()))
	})
	return all
}

// ForkError means that the bucket has several histories of one cluster, because a copy of the cluster has written to it.
type ForkError struct {
	// Histories has the newest moment of each. Its Link selects it as Request.History.
	Histories []Moment
	// Chosen is the Request.History that fits all of them, or "" if the request had none.
	Chosen string
}

func (e *ForkError) Error() string {
	if e.Chosen != "" {
		return fmt.Sprintf("--history %s fits %d histories of this cluster, because they part after it or on the other side of a gap, "+
			"so pass one of these instead:%s", e.Chosen, len(e.Histories), listHistories(e.Histories))
	}
	return fmt.Sprintf("found %d histories of this cluster, because a clone or an old copy of its disks has written to the same prefix, "+
		"so choose one with --history:%s", len(e.Histories), listHistories(e.Histories))
}

func listHistories(ends []Moment) string {
	var text strings.Builder
	for _, m := range ends {
		fmt.Fprintf(&text, "\n  %s ends at %s", m.Link, m)
	}
	return text.String()
}

// OtherHistoryError means that Request.History has a gap at the requested moment, but another history reaches that moment.
//
// That happens if a clone has continued the cluster's last uploads before the gap. They then lead only to the clone's history,
// and nothing in the bucket shows where the cluster's uploads end and the clone's begin. So the operator has to decide.
type OtherHistoryError struct {
	// Histories has the newest moment of each that reaches the requested one. Its Link selects it as Request.History.
	Histories []Moment
	Cause     error
}

func (e *OtherHistoryError) Error() string {
	return fmt.Sprintf("%v; another history reaches the requested moment, so if that moment is from before the clone was made, "+
		"choose that history with --history:%s", e.Cause, listHistories(e.Histories))
}

func (e *OtherHistoryError) Unwrap() error { return e.Cause }

// withOtherHistories adds to the error of a restore from the chosen history which others of all would reach the moment.
func withOtherHistories(err error, request Request, chosen, all *Catalog) error {
	if request.History == "" || chosen.reaches(request) {
		return err
	}

	var others []Moment
	for _, tip := range all.tips() {
		if all.leadingTo(tip.endPoint()).reaches(request) {
			others = append(others, tip.end)
		}
	}
	if len(others) == 0 {
		return err
	}
	return &OtherHistoryError{Histories: others, Cause: err}
}

// reaches reports whether the requested moment lies within a span. It is false if the request is for the newest moment.
func (c *Catalog) reaches(request Request) bool {
	return slices.ContainsFunc(c.Spans(), func(s Span) bool {
		endsThere := s.To.Index+1 == request.BeforeIndex
		return !request.excludes(s.From) && (endsThere || request.excludes(s.To))
	})
}

// historyReader tells the histories in an authentic catalog apart.
type historyReader struct {
	store   bucket.Store
	request Request
	key     authKey
	catalog *Catalog

	// uncompared collects the tips that belongsTo had to judge by their time alone.
	uncompared map[*upload]bool
}

// withoutOtherHistories returns the catalog without the branches that contradict Request.History.
func (r historyReader) withoutOtherHistories(ctx context.Context) (*Catalog, error) {
	if r.request.History == "" {
		return r.catalog, nil
	}

	tips := r.catalog.tips()
	furthest := slices.IndexFunc(tips, r.isRequested)
	if furthest < 0 {
		return nil, fmt.Errorf("found no history %q: leave out --history to see the choices", r.request.History)
	}

	var kept []point
	for _, tip := range tips {
		agrees, err := r.agree(ctx, tip, tips[furthest])
		if err != nil {
			return nil, err
		}

		// A link from before the fork matches both branches, so both are kept.
		if agrees || r.isRequested(tip) {
			kept = append(kept, tip.endPoint())
		}
	}
	return r.catalog.leadingTo(kept...), nil
}

// isRequested reports whether Request.History selects the tip. An earlier link on the path to the tip also matches, because
// the history may have grown since the operator looked it up.
func (r historyReader) isRequested(tip *upload) bool {
	way := r.catalog.leadingTo(tip.endPoint()).uploads()
	return slices.ContainsFunc(way, func(u *upload) bool { return u.end.Link == r.request.History })
}

// checkUnambiguous returns a ForkError if any branch contradicts the one that a restore follows from full to end, unless the
// choice between them makes no difference to the request.
func (r historyReader) checkUnambiguous(ctx context.Context, request Request, full, end *upload) error {
	heads := []*upload{end} // One upload stands for each history.
	for _, tip := range r.catalog.tips() {
		known, err := r.agreesWithAny(ctx, tip, heads)
		if err != nil {
			return err
		}
		if !known {
			heads = append(heads, tip)
		}
	}
	if len(heads) == 1 || r.endsBeforeFork(request, full, heads) {
		return nil
	}

	fork := &ForkError{Chosen: request.History}
	for _, head := range heads {
		fork.Histories = append(fork.Histories, head.end)
	}
	slices.SortStableFunc(fork.Histories, func(a, b Moment) int { return cmp.Compare(b.Index, a.Index) })
	return fork
}

// endsBeforeFork reports whether a restore that begins at full gives the same moment in each of the histories that end with heads.
//
// One choice can leave several histories, because a chain fits every branch on the other side of a gap. Without this rule,
// forks on both sides of a gap would leave no value of Request.History that selects the cluster's own branch.
func (r historyReader) endsBeforeFork(request Request, full *upload, heads []*upload) bool {
	// A link identifies all entries before it, so the chosen one settles the moments that lead to it.
	var chosen []point
	for _, u := range r.catalog.uploads() {
		if u.end.Link == request.History && u.end.Link != unknownLink {
			chosen = append(chosen, u.endPoint())
		}
	}
	if r.catalog.leadingTo(chosen...).settles(request, full) {
		return true
	}

	shared := r.catalog
	for _, head := range heads {
		leadsToHead := map[*upload]bool{}
		for _, u := range r.catalog.leadingTo(head.endPoint()).uploads() {
			leadsToHead[u] = true
		}
		shared = shared.filter(func(u *upload) bool { return leadsToHead[u] })
	}
	return shared.settles(request, full)
}

// settles reports whether the catalog's own uploads decide the requested moment, whichever entries follow them. The restore
// must begin at one of them, because another history's full backup may be dated before that moment too.
func (c *Catalog) settles(request Request, full *upload) bool {
	if !slices.Contains(c.fulls, full) {
		return false
	}

	// The date of a full backup proves nothing, because another history may have later entries with an earlier time.
	endsRequest := func(u *upload) bool {
		hasLastIndex := request.BeforeIndex > 0 && u.end.Index+1 >= request.BeforeIndex
		return hasLastIndex || (u.kind == logKind && request.excludes(u.end))
	}
	return c.reaches(request) && slices.ContainsFunc(c.uploads(), endsRequest)
}

func (r historyReader) agreesWithAny(ctx context.Context, tip *upload, heads []*upload) (bool, error) {
	for _, head := range heads {
		if agrees, err := r.agree(ctx, tip, head); agrees || err != nil {
			return agrees, err
		}
	}
	return false, nil
}

// agree reports whether the ends of two uploads can be moments of one history.
func (r historyReader) agree(ctx context.Context, a, b *upload) (bool, error) {
	if a.end.Index > b.end.Index {
		a, b = b, a
	}
	return r.belongsTo(ctx, a, b)
}

// belongsTo reports whether the tip is a moment in the history that ends with head.
func (r historyReader) belongsTo(ctx context.Context, tip, head *upload) (bool, error) {
	// Find the first upload of that history which reaches the tip's index, and the first which goes beyond it.
	var covering, beyond *upload
	for _, u := range r.catalog.leadingTo(head.endPoint()).furthestFirst() {
		if u.end.Index < tip.end.Index {
			break
		}
		if u.end.Index > tip.end.Index {
			beyond = u
		}
		if covering == nil || u.kind == logKind || u.end.Index < covering.end.Index {
			covering = u
		}
	}
	if covering == nil {
		return false, nil
	}

	link, err := r.linkAt(ctx, covering, tip.end.Index)
	if err != nil {
		return false, err
	}
	if link != unknownLink && tip.end.Link != unknownLink {
		return link == tip.end.Link, nil
	}

	if tip.endPoint() != head.endPoint() {
		r.uncompared[tip] = true
	}

	// An idle cluster takes full backups long after its last entry, so only a later entry limits the time of one.
	limit := covering
	if tip.kind == fullKind && covering.end.Index == tip.end.Index {
		limit = beyond
	}

	// The entries cannot be compared, as after a gap. But within one history, a lower index is not written later. The
	// slack is for a full backup, which is dated a little after its state was frozen.
	const slack = time.Minute
	return limit == nil || tip.end.ClusterTime().Before(limit.end.ClusterTime().Add(slack)), nil
}

// linkAt returns the link of an entry according to an upload, or unknownLink if the upload cannot tell.
func (r historyReader) linkAt(ctx context.Context, u *upload, index uint64) (string, error) {
	switch {
	case index == u.end.Index:
		return u.end.Link, nil
	case u.kind == fullKind || index < u.base:
		return unknownLink, nil
	case index == u.base:
		return u.baseLink, nil
	case !u.usable():
		return unknownLink, nil
	}

	d := newDownload(ctx, r.store, r.request.Identities, []*upload{u})
	defer d.close()

	var link string
	err := d.next(func(content *archive.Reader) error {
		return content.Entries(func(e archive.Entry) error {
			if e.Index == index {
				link = r.key.link(e)
			}
			return nil
		})
	})

	// The restore reports these faults itself if it needs the upload.
	needsOtherKeys := errors.Is(err, encryption.ErrWrongIdentity) || errors.Is(err, encryption.ErrNoIdentity) ||
		errors.Is(err, encryption.ErrNotEncrypted)
	if needsOtherKeys || errors.Is(err, archive.ErrDamaged) {
		return unknownLink, nil
	}
	return link, err
}
