package history

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"time"

	"penstock/emit"
	"penstock/emit/target"
	"penstock/fsm"
	"penstock/internal/loop"
	"penstock/internal/vfs"
)

// saveInterval limits how much history this node loses in a crash. The other nodes still have the same counts.
const saveInterval = 10 * time.Minute

// Sampler fills and saves the Rings of one node. All fields are required.
type Sampler struct {
	Rings   *Rings
	Machine *fsm.Machine
	Now     func() time.Time // the cluster's time

	// Current reports whether this node's state is up to date. Catching up would look like a burst of events.
	Current func() bool
	// Status describes an emitter, if this node runs it.
	Status func(context.Context, Series) (emit.Status, bool)
	// Attempts has the totals of this node's attempts. Run also frees those of removed emitters.
	Attempts *target.Recent
	// HasSpace reports whether the log can spare the disk space for the file.
	HasSpace func() bool
	FS       vfs.FS
	Path     string
	Logger   *slog.Logger

	at       time.Time          // of the previous sample; zero if there is none to compare with
	readings map[uint64]reading // the latest of each channel
	// A sample reads only the channels that have changed, and those that the one before it has left unfinished.
	changes    *fsm.Watch
	unfinished []uint64
}

// reading has the counters of a channel and its emitters.
type reading struct {
	counts    map[Series]counts
	latencies map[Series]*emit.Latencies // pointers, because a map allocates eight values at once
}

type counts struct {
	accepted, delivered, failed uint64
	dead, discarded             uint64 // parts of failed
	attempts                    target.Totals
}

// Run takes samples until ctx ends. It loads the file at the start, and saves it at the end unless the last save was under
// a minute ago.
func (s *Sampler) Run(ctx context.Context) {
	if err := s.Rings.load(s.FS, s.Path); err != nil {
		s.Logger.Warn("the charts begin anew", "error", err)
	}

	saved := time.Now()
	failures := loop.Failures{Log: s.Logger, Action: "save the history of rates"}
	saveAfter := func(d time.Duration) {
		if time.Since(saved) >= d && s.HasSpace() {
			saved = time.Now()
			failures.Note(context.WithoutCancel(ctx), s.Rings.save(s.FS, s.Path))
		}
	}

	pruned := time.Now()
	// Each sample is taken at the end of its step, so that no step is left without one.
	for step := Spans[0].Step; loop.Sleep(ctx, step-time.Duration(s.Now().UnixNano())%step); {
		s.Sample(ctx)
		saveAfter(saveInterval)
		if time.Since(pruned) >= saveInterval {
			pruned = time.Now()
			s.Attempts.Retain(s.exists)
		}
	}

	saveAfter(time.Minute)
}

func (s *Sampler) exists(emitter Series) bool {
	_, ok := s.Machine.Emitter(emitter)
	return ok
}

// Sample adds what has happened since the last call. It is not safe for concurrent use.
func (s *Sampler) Sample(ctx context.Context) {
	// Rejections during a gap are dropped, because they would look like a burst after it.
	rejected := s.Rings.takeRejected()
	if !s.Current() {
		s.at = time.Time{}
		return
	}

	ctx, cancel := context.WithTimeout(ctx, sampleTime)
	defer cancel()

	if s.changes == nil {
		s.changes = s.Machine.WatchEvents()
		s.readings = map[uint64]reading{}
	}

	changed := s.changes.Take()
	channels := slices.Concat(changed, s.unfinished)
	slices.Sort(channels)

	// Read the changed channels again next time, because an emitter that has just moved here may not be running yet.
	s.unfinished = changed

	next := sample{Sampler: s, now: s.Now(), rows: map[Series]Figures{}, sums: []Series{{}}}
	for _, index := range slices.Compact(channels) {
		if next.addChannel(ctx, index) {
			s.unfinished = append(s.unfinished, index)
		}
	}

	// Anyone can cause a rejection, so channels that have nothing else get their rows last.
	onlyRejected := next.addRejected(rejected)
	if watched := next.now.Sub(s.at); !s.at.IsZero() && watched > 0 && watched < 3*Spans[0].Step {
		s.Rings.add(next.now, watched, slices.Concat(next.sums, next.emitters, onlyRejected), next.rows)
	}
	s.at = next.now
}

// sample is one reading, while it is taken.
type sample struct {
	*Sampler
	now            time.Time
	rows           map[Series]Figures
	sums, emitters []Series
	before, after  reading // of the channel that is being added
}

// addChannel reports whether the channel's figures may change without a new event.
func (s *sample) addChannel(ctx context.Context, index uint64) (unfinished bool) {
	c, exists := s.Machine.ChannelByIndex(index)
	ledger, ok := s.Machine.LedgerOf(c.Name)
	if !exists || !ok {
		delete(s.readings, index)
		return false
	}

	s.before = s.readings[index]
	s.after = reading{counts: map[Series]counts{}, latencies: map[Series]*emit.Latencies{}}
	s.readings[index] = s.after

	channel := Series{ChannelIndex: c.Index}
	sum := s.change(channel, counts{accepted: ledger.Accepted})
	for _, row := range ledger.Rows {
		if row.Removed {
			continue
		}

		e := Series{ChannelIndex: c.Index, EmitterIndex: row.EmitterIndex}
		f := s.change(e, counts{
			accepted:  row.Accepted,
			delivered: row.Delivered,
			failed:    row.Dead + row.Poison + row.Discarded + row.Lost,
			dead:      row.Dead,
			discarded: row.Discarded,
			attempts:  s.Attempts.Totals(e),
		})
		f.Pending = float32(row.Pending)
		unfinished = unfinished || row.Pending+row.Dead+row.Poison > 0
		s.rows[e] = f.WithTimes(s.times(ctx, e, row.Paused))
		s.emitters = append(s.emitters, e)

		f = s.rows[e]
		f.Accepted = 0 // an event counts once, however many emitters get it
		sum = sum.Plus(f)
	}

	s.rows[channel] = sum
	s.rows[Series{}] = s.rows[Series{}].Plus(sum)
	s.sums = append(s.sums, channel)
	return unfinished
}

// addRejected adds the counts to the rows of their channels, and returns the channels that had no row yet.
func (s *sample) addRejected(counts map[uint64]uint64) (added []Series) {
	for _, index := range slices.Sorted(maps.Keys(counts)) {
		channel := Series{ChannelIndex: index}
		row, ok := s.rows[channel]
		if !ok {
			added = append(added, channel)
		}

		row.Rejected = float32(counts[index])
		s.rows[channel] = row
	}
	return added
}

// change returns the rise of the counts. Failed falls when dead letters are replayed, which hides as many new ones.
// So does Dead, also when they are discarded.
func (s *sample) change(of Series, now counts) Figures {
	before := s.before.counts[of]
	s.after.counts[of] = now
	rise := func(from, to uint64) float32 { return float32(to - min(from, to)) }
	attempts := now.attempts.Since(before.attempts)

	// Discarding a dead letter leaves failed unchanged, so it doesn't count as the discard of a pending event.
	failed := rise(before.failed, now.failed)
	return Figures{
		Accepted:       rise(before.accepted, now.accepted),
		Delivered:      rise(before.delivered, now.delivered),
		Failed:         failed,
		Dead:           rise(before.dead, now.dead),
		Discarded:      min(failed, rise(before.discarded, now.discarded)),
		Attempts:       float32(attempts.Attempts),
		FailedAttempts: float32(attempts.Failed),
		AttemptSeconds: float32(attempts.Took.Seconds()),
	}
}

// times returns the age of an emitter's oldest pending event, and its latencies since the previous sample.
func (s *sample) times(ctx context.Context, e Series, paused bool) (f Figures) {
	status, runs := s.Status(ctx, e)
	if stamp, ok := s.Machine.OldestPending(e); ok && paused && !status.HoldsBack() {
		status.Oldest = time.Unix(0, stamp)
	}
	if !status.Oldest.IsZero() {
		f.Oldest = float32(max(0, s.now.Sub(status.Oldest).Seconds()))
	}
	if !runs {
		return f
	}

	s.after.latencies[e] = new(status.Latencies)

	// Without an earlier reading, the counts could include earlier periods in which this node was the owner.
	if before, ok := s.before.latencies[e]; ok {
		l := status.Latencies.Since(*before)
		f.Timed = float32(l.Count)
		f.Seconds = float32(l.Seconds)
		f.P99 = float32(l.P99())
	}
	return f
}
