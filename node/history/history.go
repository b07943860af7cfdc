// Package history remembers how fast events came and went, for the charts of the last seven days.
//
// Every node takes a sample every five seconds, and adds it to four rings of frames, one for each span that a client
// can ask for. The rings have a fixed number of frames, and a frame a fixed number of rows. They are saved now and then
// (file.go), and never enter the log.
//
// All nodes see the same counts, because they come from the replicated state. Only an emitter's owner knows its times
// and its attempts, and each node counts the requests that it rejects. [Merge] combines the views.
// Where no node has watched, there is a gap.
//
// A [Track] remembers the usual share of a bad outcome, such as rejections, and finds a rise in it.
package history

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"penstock/client/apitype"
	"penstock/internal/delivery"
)

// Span is a time range that a client can request.
type Span struct {
	Name         string
	Length, Step time.Duration
}

// Spans are in ascending order. The first step is the time between two samples.
var Spans = [...]Span{
	{"15m", 15 * time.Minute, 5 * time.Second},
	{"1h", time.Hour, time.Minute},
	{"24h", 24 * time.Hour, 15 * time.Minute},
	{"7d", 7 * 24 * time.Hour, 2 * time.Hour},
}

// maxRows limits a frame. With the 420 frames of all rings, that is about 55 MiB. Idle channels and emitters have no row.
const maxRows = 1024

// Series names an emitter. With EmitterIndex 0 it names a channel, and the zero value names the cluster.
type Series = delivery.EmitterRef

// Figures describe a series for some time.
type Figures struct {
	Accepted, Delivered, Failed float32 // counts
	Pending                     float32 // the highest

	// These are the parts of Failed that became dead letters, and that were discarded while they were pending.
	Dead, Discarded float32 `json:"-"`

	// Only the owners know these.
	Oldest, P99                              float32 // the highest, in seconds
	Timed, Seconds                           float32 // deliveries, and the sum of their times
	Attempts, FailedAttempts, AttemptSeconds float32 // counts, and the sum of the durations

	// Rejected counts the requests to a channel that this node has rejected.
	Rejected float32 `json:",omitempty"`
}

// then combines f with the figures of the same series for a later period.
func (f Figures) then(g Figures) Figures {
	pending := max(f.Pending, g.Pending)
	f = f.Plus(g)
	f.Pending = pending
	return f
}

// Plus combines f with the figures of another series for the same period.
func (f Figures) Plus(g Figures) Figures {
	f.Accepted += g.Accepted
	f.Delivered += g.Delivered
	f.Failed += g.Failed
	f.Dead += g.Dead
	f.Discarded += g.Discarded
	f.Pending += g.Pending
	return f.WithTimes(g)
}

// WithTimes adds the figures that only g's node knows: its timings, attempts and rejections.
func (f Figures) WithTimes(g Figures) Figures {
	f.Oldest = max(f.Oldest, g.Oldest)
	f.P99 = max(f.P99, g.P99)
	f.Timed += g.Timed
	f.Seconds += g.Seconds
	f.Attempts += g.Attempts
	f.FailedAttempts += g.FailedAttempts
	f.AttemptSeconds += g.AttemptSeconds
	f.Rejected += g.Rejected
	return f
}

// Rates converts figures that cover the given number of seconds into rates.
func (f Figures) Rates(seconds float64) apitype.Rates {
	r := apitype.Rates{
		Unknown:       seconds == 0,
		Pending:       float64(f.Pending),
		OldestSeconds: rounded(float64(f.Oldest)),
		P99Seconds:    rounded(float64(f.P99)),
	}
	if seconds > 0 {
		r.Accepted = rounded(float64(f.Accepted) / seconds)
		r.Delivered = rounded(float64(f.Delivered) / seconds)
		r.Failed = rounded(float64(f.Failed) / seconds)
		r.FailedAttempts = rounded(float64(f.FailedAttempts) / seconds)
	}
	if f.Attempts > 0 {
		r.ResponseSeconds = rounded(float64(f.AttemptSeconds / f.Attempts))
	}
	if f.Timed > 0 {
		r.MeanSeconds = rounded(float64(f.Seconds / f.Timed))
	}
	return r
}

// rounded hides the noise of float32.
func rounded(x float64) float64 { return float64(int64(x*1e5+0.5)) / 1e5 }

// frame has all series for one step. Only the last frame of a ring changes.
type frame struct {
	At      int64   // the start, in seconds since 1970 by the cluster's time
	Watched float32 // seconds
	Rows    map[Series]Figures
	Cut     bool // a row has not fitted, so one that is missing may not have been idle
}

// Rings holds this node's frames, in one ring for each of the Spans. A ring is a bounded list of frames, oldest first, which
// drops old frames as new ones are added. Rings is safe for concurrent use.
type Rings struct {
	mu    sync.Mutex
	rings [len(Spans)][]*frame

	outcomes, loadedOutcomes []byte // see KeepOutcomes

	rejected map[uint64]uint64 // requests since the last sample, by the index of their channel
}

// NoteRejected counts a rejected request to an existing channel for the next sample.
func (r *Rings) NoteRejected(channelIndex uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.rejected == nil {
		r.rejected = map[uint64]uint64{}
	}
	r.rejected[channelIndex]++
}

func (r *Rings) takeRejected() map[uint64]uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()

	taken := r.rejected
	r.rejected = nil
	return taken
}

// add records a sample of the time before at. The rows must come in a fixed order, the sums first, because the last
// ones may not fit.
func (r *Rings) add(at time.Time, watched time.Duration, order []Series, rows map[Series]Figures) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for i, span := range Spans {
		start := at.Add(-watched / 2).Truncate(span.Step).Unix()
		ring := slices.DeleteFunc(r.rings[i], func(f *frame) bool { return f.At <= start-int64(span.Length.Seconds()) || f.At > start })
		if len(ring) == 0 || ring[len(ring)-1].At != start {
			ring = append(ring, &frame{At: start, Rows: map[Series]Figures{}})
		}
		r.rings[i] = ring
		ring[len(ring)-1].add(watched, order, rows)
	}
}

func (f *frame) add(watched time.Duration, order []Series, rows map[Series]Figures) {
	f.Watched += float32(watched.Seconds())
	for _, s := range order {
		have, ok := f.Rows[s]
		switch {
		case rows[s] == Figures{}:
		case ok || len(f.Rows) < maxRows:
			f.Rows[s] = have.then(rows[s])
		default:
			f.Cut = true
		}
	}
}

// Step is one node's view of a series during one step.
type Step struct {
	At      int64 // as in frame
	Watched float32
	Figures
}

// Steps returns a series over Spans[span], oldest first.
func (r *Rings) Steps(span int, s Series) (all []Step) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, f := range r.rings[span] {
		if figures, ok := f.Rows[s]; ok || !f.Cut {
			all = append(all, Step{f.At, f.Watched, figures})
		}
	}
	return all
}

// recent is the time that Recent covers.
const recent = 15 * time.Second

// Recent returns all series of the last 15 seconds, and how many seconds this node has watched of them.
func (r *Rings) Recent(now time.Time) (rows map[Series]Figures, seconds float64) {
	r.mu.Lock()
	defer r.mu.Unlock()

	rows = map[Series]Figures{}
	ring := r.rings[0]
	for _, f := range ring[max(0, len(ring)-int(recent/Spans[0].Step)):] {
		if now.Sub(time.Unix(f.At, 0)) > 2*recent {
			continue
		}
		seconds += float64(f.Watched)
		for s, figures := range f.Rows {
			rows[s] = rows[s].then(figures)
		}
	}
	return rows, seconds
}

// sampleTime is the time that a node may take for a sample.
const sampleTime = time.Second

// Merge combines the views of several nodes from a time on, whose steps have the given length. The counts of a step are those of
// the node that has watched it longest. A step is left out while some nodes may still take its first sample, because their
// times would show as 0.
func Merge(from, now time.Time, length time.Duration, views ...[]Step) []apitype.Point {
	sampledUntil := now.Add(-sampleTime).Truncate(Spans[0].Step)

	steps := mergeSteps(views)
	points := []apitype.Point{}
	for _, step := range slices.SortedFunc(maps.Values(steps), func(a, b Step) int { return cmp.Compare(a.At, b.At) }) {
		at := time.Unix(step.At, 0).UTC()
		if at.Before(from) || !at.Before(sampledUntil) {
			continue
		}

		// Spread the counts over the whole step, even if only a part was watched. Otherwise the burst of retries after an
		// outage would stand for the outage too, and the chart would show events that were never sent.
		seconds := max(float64(step.Watched), min(length, sampledUntil.Sub(at)).Seconds())
		points = append(points, apitype.Point{At: at, Rates: step.Rates(seconds), Rejected: rounded(float64(step.Rejected) / seconds)})
	}
	return points
}

// Totals counts the accepted events and the rejected requests in the views of several nodes from a time on.
func Totals(from time.Time, views ...[]Step) (accepted, rejected uint64) {
	for _, step := range mergeSteps(views) {
		if step.At >= from.Unix() {
			accepted += uint64(step.Accepted)
			rejected += uint64(step.Rejected)
		}
	}
	return accepted, rejected
}

func mergeSteps(views [][]Step) map[int64]Step {
	steps := map[int64]Step{}
	for _, step := range slices.Concat(views...) {
		other := steps[step.At]
		if other.Watched > step.Watched {
			step, other = other, step
		}
		step.Figures = step.WithTimes(other.Figures)
		steps[step.At] = step
	}
	return steps
}
