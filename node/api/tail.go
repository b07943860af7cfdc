package api

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/internal/limit/cores"
	"penstock/internal/limit/semaphore"
	"penstock/node/access"
	"penstock/node/storage/logread"
)

// tailAPI serves pages of events to consumers.
type tailAPI struct {
	*backend
	pages  *semaphore.Fair
	reader *logread.Reader
}

const (
	defaultTailEvents = 1000
	maxTailEvents     = 10_000
	// maxTailBytes limits a page. An event that does not fit starts the next one.
	maxTailBytes = 8 << 20
	maxTailWait  = 60 * time.Second

	// maxTailEntries and maxTailScan limit one scan of the log, so that a sparse channel costs no more than a busy
	// one. The page may then be short or empty, and the client continues at Penstock-Next.
	maxTailEntries = 50_000
	maxTailScan    = 2 * time.Second

	// tailPause is the least time between two scans of a waiting tail, so that entries accumulate.
	tailPause = 10 * time.Millisecond
	// maxCatchUp is how long a read without a wait lets a node catch up with its cursor.
	maxCatchUp = 500 * time.Millisecond
	// maxTailWrite is the time a client has to read a page.
	maxTailWrite = 30 * time.Second
)

// The two forms of a page. Each has a route of its own, because generated clients neither send Accept nor choose a
// decoder by the response's type.
const (
	pageOfLines = "application/x-ndjson"
	pageAsArray = "application/json"
)

// tail returns the handler for one form of a page.
func (a tailAPI) tail(form string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) { a.servePage(w, r, form) }
}

// servePage returns a channel's events in order, up to this node's applied index. It involves the leader only if the channel is
// unknown, if the cursor is ahead of this node, or if a wait ends without events.
func (a tailAPI) servePage(w http.ResponseWriter, r *http.Request, form string) {
	q, prob := tailQueryOf(r)
	if prob != nil {
		prob.write(w)
		return
	}

	ctx, cancel := context.WithTimeout(r.Context(), a.timeout()+q.wait)
	defer cancel()

	ch, prob := a.channel(ctx, r.PathValue("channel"))
	if prob != nil {
		prob.write(w)
		return
	}

	first, err := a.reader.FirstOf(ch.Index)
	if err != nil {
		newProblem(http.StatusInternalServerError, apitype.KindInternal, "log not readable", err.Error()).write(w)
		return
	}
	if q.from.IsZero() && !q.since.IsZero() {
		q.from.Position = event.Position{Index: a.machine.IndexBefore(ch.Index, a.machine.Calendar().Stamp(q.since))}
	}

	slot := pageSlot{of: a.pages, owner: actorOf(r)}
	defer slot.leave()
	body, next, prob := a.pageAfter(ctx, &slot, ch.Index, q, first)
	if prob != nil {
		prob.write(w)
		return
	}

	// The only member with some entries may have gone down while the request waited, and the page then skipped them too. If it
	// went down only after the scan, the response names too much as missing, which is the safer mistake.
	if firstNow, err := a.reader.FirstOf(ch.Index); err == nil {
		first = max(first, firstNow)
	}
	next.skips = !q.exact && next.Index < max(first, a.reader.KeptFrom(ch.Index))
	if form == pageAsArray {
		body = arrayOfLines(body)
	}

	applied := a.cluster.Applied()
	h := w.Header()
	h.Set("Content-Type", form)
	h.Set("Cache-Control", "no-store")
	h.Set("Penstock-Next", next.String())
	h.Set("Penstock-First", strconv.FormatUint(first, 10))
	h.Set("Penstock-Applied", strconv.FormatUint(applied, 10))
	if !q.exact {
		a.noteMissing(h, ch.Index, q.from.Index, first)
	}

	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(maxTailWrite))
	_, err = (&slowReaderGuard{ResponseWriter: w, needed: slot.needed}).Write(body)
	if err == nil && body != nil {
		pageBuffers.Put(&body)
	}
}

// pageAfter returns the page that follows the query's cursor, and the cursor at its end. oldest is the channel's first readable index.
func (a tailAPI) pageAfter(ctx context.Context, slot *pageSlot, channelIndex uint64, q tailQuery, oldest uint64) ([]byte, cursor, *problem) {
	reached, err := a.catchUpWith(ctx, q)
	if err != nil {
		return nil, q.from, readProblem(err)
	}
	if !reached {
		return nil, q.from, nil
	}
	if err := a.checkCursor(q.from, oldest); err != nil {
		return nil, q.from, readProblem(err)
	}

	if err := slot.enter(ctx); err != nil {
		return nil, q.from, noPageSlot()
	}
	body, end, err := a.page(ctx, slot, channelIndex, q)
	if err != nil {
		return nil, q.from, readProblem(err)
	}

	// The timeline of an entry that doesn't exist yet is unknown.
	if end == q.from.Position && q.from.lastRead() > a.cluster.Applied() {
		return body, q.from, nil
	}
	return body, a.cursorAt(end), nil
}

// catchUpWith makes this node current if the query's cursor is ahead of it, and reports whether the cursor can be checked.
func (a tailAPI) catchUpWith(ctx context.Context, q tailQuery) (reached bool, err error) {
	if q.from.lastRead() <= a.cluster.Applied() {
		return true, nil
	}
	if q.wait > 0 {
		return a.confirmCurrent(ctx)
	}

	// A reader that doesn't wait accepts an old state, so it gets an empty page from a node that is cut off.
	ctx, cancel := context.WithTimeout(ctx, maxCatchUp)
	defer cancel()
	reached, _ = a.confirmCurrent(ctx)
	return reached, nil
}

// noteMissing tells the client if its page has skipped events of the channel that retention still keeps.
func (a tailAPI) noteMissing(h http.Header, channelIndex, from, first uint64) {
	m := a.machine
	from = max(from, m.HorizonOf(channelIndex), 1)
	if from < first && m.SeqFrom(channelIndex, from) < m.SeqFrom(channelIndex, first) {
		h.Set("Penstock-Missing", fmt.Sprintf("%d-%d", from, first-1))
	}
}

// pageBuffers holds the buffers of written pages. Growing a new one allocates five times the page's size, and commits
// would wait for the copying and the garbage collector.
var pageBuffers sync.Pool // of *[]byte

func newPageBuffer() []byte {
	if used, ok := pageBuffers.Get().(*[]byte); ok {
		return (*used)[:0]
	}
	return nil
}

type tailQuery struct {
	from  cursor
	exact bool      // the read fails if events at or after from are deleted
	since time.Time // events accepted earlier are skipped
	limit int
	wait  time.Duration
	// accepted adds the time of acceptance to each event.
	accepted bool
}

func tailQueryOf(r *http.Request) (tailQuery, *problem) {
	bad := func(err error) (tailQuery, *problem) {
		return tailQuery{}, badRequest(err.Error())
	}
	q := tailQuery{limit: defaultTailEvents}
	v := r.URL.Query()

	if s := v.Get("from"); s != "" {
		from, err := parseCursor(s)
		if err != nil {
			return bad(fmt.Errorf("from: %w", err))
		}
		q.from = from
		q.exact = from.Index > 0 && !from.skips
	}

	if s := v.Get("since"); s != "" {
		t, err := time.Parse(time.RFC3339Nano, s)
		if err != nil || !time.Unix(0, t.UnixNano()).Equal(t) {
			return bad(fmt.Errorf("since %.64q: want an RFC 3339 time, such as 2026-04-05T17:31:00Z", s))
		}
		q.since = t
	}

	q.accepted = isOn(r, "accepted")
	if s := v.Get("limit"); s != "" {
		n, err := strconv.Atoi(s)
		if err != nil || n < 1 || n > maxTailEvents {
			return bad(fmt.Errorf("limit %q: want a number from 1 to %d", s, maxTailEvents))
		}
		q.limit = n
	}

	if s := v.Get("wait"); s != "" {
		d, err := apitype.ParseDuration(s)
		if err != nil || d < 0 {
			return bad(fmt.Errorf("wait %q: want a duration with a unit, such as 10s", s))
		}
		q.wait = min(d, maxTailWait)
	}

	return q, nil
}

// page builds one page, and waits up to q.wait for the first event. The caller holds the slot. page releases it
// while waiting, and holds it whenever it returns events.
func (a tailAPI) page(ctx context.Context, slot *pageSlot, channelIndex uint64, q tailQuery) ([]byte, event.Position, error) {
	deadline := time.NewTimer(q.wait)
	defer deadline.Stop()

	next := q.from.Position
	for {
		if err := cores.Step(ctx); err != nil {
			return nil, next, err
		}

		changed := a.machine.Changed()
		body, at, err := a.collect(ctx, channelIndex, next, q)
		if !a.channelExists(channelIndex) {
			return nil, next, errDeleted
		}
		if err != nil || len(body) > 0 || q.wait == 0 || ctx.Err() != nil {
			return body, at, err
		}

		next = at
		if applied := a.cluster.Applied(); next.Index <= applied {
			continue // the scan hit its limit before the end of the log
		}

		if more := a.waitMore(ctx, slot, changed, deadline.C); !more {
			// An empty page must not hide that this node is cut off.
			if confirmed, err := a.confirmCurrent(ctx); !confirmed {
				return nil, next, err
			}

			// If catching up has brought new entries, scan one last time.
			if next.Index > a.cluster.Applied() || slot.enter(ctx) != nil {
				return nil, next, nil
			}
			q.wait = 0
		}
		if err := stillAllowed(ctx); err != nil {
			return nil, next, err
		}
	}
}

// errDeleted ends a tail even if a new channel has the same name. Continuing would skip that channel's first
// events.
var errDeleted = errors.New("the channel was deleted during the request; retry the request to read a new channel with the same name")

type inputEndKey struct{}

// WithInputEnd attaches input, a context that ends when the client stops sending, to a request's context. Such a client may
// have left or may still be reading, so it gets its response, but the request does not wait for new events.
func WithInputEnd(ctx, input context.Context) context.Context {
	return context.WithValue(ctx, inputEndKey{}, input)
}

// inputOf returns a context that ends with the client's input.
func inputOf(ctx context.Context) context.Context {
	if input, ok := ctx.Value(inputEndKey{}).(context.Context); ok {
		return input
	}
	return context.Background()
}

// errNotCurrent fails a waiting read that has found no events on a node that may be missing some.
var errNotCurrent = errors.New("this node cannot confirm that it has the newest events, so repeat the request at another node")

// confirmCurrent waits until this node has applied everything that is committed. It gives up without an error if the
// request must not wait. The caller must not hold a page slot, because a node that is cut off takes seconds to fail.
func (a tailAPI) confirmCurrent(ctx context.Context) (confirmed bool, err error) {
	// A request that has spent its time waiting for a slot would fail even on a healthy node, and lose the progress of its scan.
	if a.mustNotWait(ctx) || ctx.Err() != nil {
		return false, nil
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(a.drain.begun, cancel)()
	defer context.AfterFunc(inputOf(ctx), cancel)()

	_, err = a.cluster.ReadIndex(ctx)
	if a.mustNotWait(ctx) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("%w: %w", errNotCurrent, err)
	}
	return true, nil
}

// mustNotWait reports whether the node drains or the client may have left.
func (a tailAPI) mustNotWait(ctx context.Context) bool {
	return a.drain.begun.Err() != nil || inputOf(ctx).Err() != nil
}

// waitMore releases the slot and waits for the next applied entry. It returns true if there is one and it holds the slot again.
func (a tailAPI) waitMore(ctx context.Context, slot *pageSlot, changed <-chan struct{}, deadline <-chan time.Time) bool {
	cores.Leave(ctx)
	slot.leave()
	paused := time.After(tailPause)

	select {
	case <-changed:
	case <-deadline:
		return false
	case <-a.drain.begun.Done():
		return false
	case <-inputOf(ctx).Done():
		return false
	case <-ctx.Done():
		return false
	}

	select {
	case <-paused:
	case <-ctx.Done():
		return false
	}
	return slot.enter(ctx) == nil
}

// collect scans the applied log once. An empty page does not mean that the log has ended.
func (a tailAPI) collect(ctx context.Context, channelIndex uint64, from event.Position, q tailQuery) ([]byte, event.Position, error) {
	first, err := a.reader.FirstOf(channelIndex)
	if err != nil {
		return nil, from, err
	}

	// Read the cluster's index first, so that no command lies between applied and through.
	through := a.cluster.Applied()
	applied, _ := a.machine.Applied()
	to := applied
	limit := q.limit
	if begin := a.machine.EntryFrom(channelIndex, max(from.Index, first)); applied > begin {
		to = min(applied, begin+maxTailEntries)
	}

	scan := a.reader.Scan
	if !q.exact {
		scan = a.reader.Resume
	}
	scanCtx, cancel := context.WithTimeout(ctx, maxTailScan)
	defer cancel()

	var body []byte
	var decodeErr error
	stoppedAt := event.Position{}
	cal := a.machine.Calendar()
	since := cal.Stamp(q.since)
	next, err := scan(scanCtx, channelIndex, from, to, func(it logread.Item) bool {
		if !q.since.IsZero() && it.Request.StampOf(it.I) < since {
			return true
		}

		e, err := it.Request.Event(it.I)
		if err != nil {
			decodeErr = err
			return false
		}

		p := it.Position()
		before := len(body)
		if cores.Step(scanCtx) != nil {
			stoppedAt = p
			return false
		}

		if q.accepted {
			accepted := event.Extension{Name: event.ExtensionAccepted, Value: cal.Timestamp(it.Request.StampOf(it.I))}
			e.Extensions = append(slices.Clip(e.Extensions), accepted)
		}
		body = appendTailLine(body, &e, p)
		if before > 0 && len(body) > maxTailBytes {
			body = body[:before]
			stoppedAt = p
			return false
		}

		limit--
		return limit > 0
	})
	if decodeErr != nil {
		return nil, next, decodeErr
	}

	if !stoppedAt.IsZero() {
		next = stoppedAt
	}
	if next.Index > applied && next.Index <= through { // skip Raft's own entries
		next = event.Position{Index: through + 1}
	}

	if err != nil && len(body) > 0 && ctx.Err() == nil {
		return body, next, nil // the next page reports the unreadable entry
	}
	if scanCtx.Err() != nil && errors.Is(err, scanCtx.Err()) {
		err = nil // the scan ran out of time, so return a short page
	}
	return body, next, err
}

// appendTailLine appends an event with its log position, as one line. A nil body starts a page.
func appendTailLine(body []byte, e *event.Event, p event.Position) []byte {
	if body == nil {
		body = newPageBuffer()
	}
	body = e.AppendStructured(body,
		event.Extension{Name: "penstockindex", Value: strconv.FormatUint(p.Index, 10), Kind: event.ExtensionInteger},
		event.Extension{
			Name:  "penstockordinal",
			Value: strconv.FormatUint(uint64(p.Ordinal), 10),
			Kind:  event.ExtensionInteger,
		})
	return append(body, '\n')
}

// arrayOfLines turns a page into a JSON array in place. This works because an event never contains a line break.
func arrayOfLines(page []byte) []byte {
	if len(page) == 0 {
		return append(page, "[]\n"...)
	}

	for rest := page; len(rest) > 0; {
		end := bytes.IndexByte(rest, '\n')
		rest[end] = ','
		rest = rest[end+1:]
	}
	page[len(page)-1] = ']'
	return append(slices.Insert(page, 0, '['), '\n')
}

func readProblem(err error) *problem {
	switch {
	case errors.Is(err, access.ErrUnknown):
		return unauthorized("the token expired or was removed while this request waited")
	case errors.Is(err, access.ErrForbidden):
		return newProblem(http.StatusForbidden, apitype.KindForbidden, "not allowed", err.Error()).notCommitted()
	case errors.Is(err, errNotCurrent):
		return readIndexProblem(err)
	case isBusy(err):
		return busy(err)
	case errors.Is(err, logread.ErrNoResponse), errors.Is(err, logread.ErrCatchingUp):
		return newProblem(http.StatusServiceUnavailable, apitype.KindNotReady, "log not readable", err.Error())
	case errors.Is(err, errDeleted):
		return newProblem(http.StatusNotFound, apitype.KindNoSuchChannel, "no such channel", err.Error())
	}

	if rewound, ok := errors.AsType[rewoundError](err); ok {
		p := newProblem(http.StatusGone, apitype.KindRewound, "log rewound", err.Error())
		p.First = rewound.first
		return p
	}

	var gone *logread.GoneError
	if errors.As(err, &gone) {
		p := newProblem(http.StatusGone, apitype.KindGone, "gone", err.Error())
		p.First = gone.First
		return p
	}
	return newProblem(http.StatusInternalServerError, apitype.KindInternal, "log not readable", err.Error())
}
