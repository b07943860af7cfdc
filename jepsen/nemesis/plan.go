//go:build linux

package nemesis

import (
	"math/rand/v2"
	"slices"
	"time"
)

// Step is one planned activation.
type Step struct {
	Window int           `json:"window"`
	At     time.Duration `json:"at"`
	Kind   string        `json:"kind"`
	Hold   time.Duration `json:"hold"`
	Salt   uint64        `json:"salt"`
}

// Window is a span of the run with its own mix of kinds.
type Window struct {
	Start, End time.Duration
	Steps      []Step
}

// Plan deterministically divides a run into windows, each with its own mix of faults. About a quarter have
// none. Every kind appears once before any is repeated. The last tenth of a window is left for undoing.
func Plan(kinds []string, total time.Duration, seed uint64) []Window {
	if len(kinds) == 0 || total <= 0 {
		return nil
	}

	r := rand.New(rand.NewPCG(seed, 0x6e656d65736973))
	length := windowLength(kinds, total)
	queue := shuffled(r, kinds)

	var windows []Window
	for start := time.Duration(0); start+length <= total+time.Second; start += length {
		w := Window{Start: start, End: start + length}

		quiet := r.IntN(4) == 0 && len(windows) > 0
		left := int((total - start) / length)
		if quiet && left <= len(queue) {
			quiet = false // the remaining windows are needed for kinds that have not run yet
		}
		if !slices.ContainsFunc(kinds, func(kind string) bool { f, _ := Find(kind); return !f.Clocks }) {
			quiet = false // clock faults already leave most of their window quiet
		}

		if !quiet {
			mix := draw(r, kinds, &queue, left)
			for _, kind := range mix {
				w.Steps = append(w.Steps, steps(r, kind, w, len(windows))...)
			}
			slices.SortFunc(w.Steps, func(a, b Step) int { return int(a.At - b.At) })
		}
		windows = append(windows, w)
	}
	return windows
}

// Enough returns the shortest time from total on whose plan has every kind. It tries steps of ten seconds.
func Enough(kinds []string, total time.Duration, seed uint64) time.Duration {
	// The search ends, because a long run has a window for each kind.
	for len(planned(Plan(kinds, total, seed))) < len(slices.Compact(slices.Sorted(slices.Values(kinds)))) {
		total += 10 * time.Second
	}
	return total
}

// windowLength returns 20 seconds, or 30 for slow faults. It returns less if the run would be too short to give every kind
// a window.
func windowLength(kinds []string, total time.Duration) time.Duration {
	length := 20 * time.Second
	for _, k := range kinds {
		if k == "pause-kill" || k == "lost-disk" || k == "stale" {
			length = 30 * time.Second
		}
	}
	return max(min(length, total/time.Duration(len(kinds)+1)), min(total, 8*time.Second))
}

func shuffled(r *rand.Rand, kinds []string) []string {
	s := slices.Clone(kinds)
	r.Shuffle(len(s), func(i, j int) { s[i], s[j] = s[j], s[i] })
	return s
}

// draw picks one to three kinds, starting with those that have not run yet. It never combines a kind that must run alone.
func draw(r *rand.Rand, kinds []string, queue *[]string, left int) []string {
	want := 1 + r.IntN(3)
	if len(*queue) > left {
		want = 3
	}

	var mix []string
	for len(mix) < want {
		var kind string
		fresh := len(*queue) > 0
		if fresh {
			kind = (*queue)[0]
		} else {
			kind = kinds[r.IntN(len(kinds))]
		}

		fault, _ := Find(kind)
		if (fault.Alone && len(mix) > 0) || slices.Contains(mix, kind) {
			break
		}

		if fresh {
			*queue = (*queue)[1:]
		}
		mix = append(mix, kind)
		if fault.Alone {
			break
		}
	}
	return mix
}

// steps schedules a fault at random within the first 90% of a window. A repeatable fault occurs up to three times.
func steps(r *rand.Rand, kind string, w Window, number int) []Step {
	fault, _ := Find(kind)
	usable := (w.End - w.Start) * 9 / 10
	one := func(from, to time.Duration) Step {
		span := to - from
		at := from + time.Duration(r.Int64N(int64(span/4)+1))
		hold := (to - at) / 2
		if fault.Long {
			hold = (to - at) * 9 / 10
		}
		hold = hold/2 + time.Duration(r.Int64N(int64(hold/2)+1))
		return Step{Window: number, At: w.Start + at, Kind: kind, Hold: hold, Salt: r.Uint64()}
	}

	if !fault.Repeat {
		return []Step{one(0, usable)}
	}

	n := 1 + r.IntN(3)
	var all []Step
	for i := range n {
		all = append(all, one(usable*time.Duration(i)/time.Duration(n), usable*time.Duration(i+1)/time.Duration(n)))
	}
	return all
}
