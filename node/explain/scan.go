package explain

import (
	"context"
	"errors"
	"maps"
	"math"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/google/uuid"

	"penstock/event"
	"penstock/fsm"
	"penstock/internal/limit/cores"
	"penstock/node/storage/logread"
)

// scanTime ends a scan for an id, so that its cost does not grow with the log.
const scanTime = 500 * time.Millisecond

// An id that a node made holds the time at which the node read the event. The entry's stamp is usually just after it.
// These allow for a clock that is a little ahead, and for a slow upload or commit.
const (
	madeAfterStamp  = time.Second
	madeBeforeStamp = time.Minute
)

// scan is one search of the log for some ids. No index has ids outside the dedup window, or webhook-ids.
type scan struct {
	*Service
	wanted
	first uint64    // the lowest readable index
	end   time.Time // of scanTime

	events   []found
	seen     map[event.Position]bool // of events
	counts   map[string]int          // of events, by wanted id
	settled  map[string]progress     // foundAll or foundEnough, for the ids that the scan no longer looks for
	reached  int64                   // the stamp down to which the scan has seen everything; 0 before its first step
	progress progress
	lost     bool // it has passed a lost entry, or could not number an event because of one
}

// progress says whether a scan goes on, or why it has stopped.
type progress int

const (
	scanning    progress = iota
	foundAll             // no other event can have the id
	foundEnough          // maxExplained events
	timeIsUp             // scanTime has passed
	interrupted          // the caller's deadline has passed, or an entry is only on a member that does not respond
)

// scanFor scans newest first, because recent events are the most likely targets.
func (s *Service) scanFor(ctx context.Context, w wanted) (*scan, error) {
	first, err := s.reader.First()
	if err != nil {
		return nil, err
	}

	sc := &scan{Service: s, wanted: w, first: first, end: time.Now().Add(scanTime)}
	sc.seen = map[event.Position]bool{}
	sc.counts = map[string]int{}
	sc.settled = map[string]progress{}

	for _, part := range []func(context.Context) error{sc.nearTimesOfIDs, sc.backwards, sc.preserved, sc.carried} {
		if sc.progress != scanning {
			break
		}

		// A GoneError is not a failure. It only means that old entries were deleted during the scan.
		err := part(ctx)
		if err != nil && (cores.Step(ctx) != nil || errors.Is(err, logread.ErrNoResponse)) {
			sc.progress = interrupted
		} else if err != nil && !errors.As(err, new(*logread.GoneError)) {
			return nil, err
		}
	}
	return sc, nil
}

// complete reports whether no other readable event matches.
func (s *scan) complete() bool { return s.progress == foundAll || (s.progress == scanning && !s.lost) }

// completeFor is complete for one of several ids.
func (s *scan) completeFor(id string) bool {
	if settled, ok := s.settled[id]; ok {
		return settled == foundAll
	}
	return s.complete()
}

// timeIn returns the time in an id that has the form of those that a node makes: a UUID of version 7.
func timeIn(text string) (time.Time, bool) {
	id, err := uuid.Parse(text)
	if err != nil || id.Version() != 7 {
		return time.Time{}, false
	}
	return time.Unix(id.Time().UnixTime()), true
}

// nearTimesOfIDs looks for the ids that a node made, at the times that they hold. It takes at most half of scanTime,
// because a producer's id may look the same.
func (s *scan) nearTimesOfIDs(ctx context.Context) error {
	for _, id := range slices.Sorted(maps.Keys(s.ids)) {
		if err := s.nearTimeOf(ctx, id); err != nil {
			return err
		}
	}
	return nil
}

func (s *scan) nearTimeOf(ctx context.Context, id string) error {
	goesOn := func() bool {
		return time.Until(s.end) > scanTime/2 && s.settled[id] == scanning && s.progress == scanning
	}
	made, ok := timeIn(id)
	if !ok || !goesOn() {
		return nil
	}

	applied, _ := s.machine.Applied()
	index := s.indexAfter(ctx, made.Add(-madeAfterStamp).UnixNano())
	for ; goesOn(); index++ {
		if s.channelIndex != 0 {
			index = s.machine.EntryFrom(s.channelIndex, index)
		}
		if index > applied {
			break
		}

		e, err := s.reader.Step(ctx, index)
		if err != nil || e.Stamp > made.Add(madeBeforeStamp).UnixNano() {
			return err
		}
		if err := s.examine(ctx, e); err != nil {
			return err
		}
	}
	return nil
}

// indexAfter bisects the log. All entries from the result on are later than stamp. A failed read only raises the result.
func (s *scan) indexAfter(ctx context.Context, stamp int64) uint64 {
	applied, _ := s.machine.Applied()
	low, high := s.first, applied+1
	for low < high && stamp != math.MaxInt64 {
		middle := low + (high-low)/2
		e, err := s.reader.Step(ctx, middle)
		for err == nil && e.Stamp == 0 && e.Index+1 < high { // Raft's own entries have no stamp
			e, err = s.reader.Step(ctx, e.Index+1)
		}
		switch {
		case err != nil:
			return high
		case e.Stamp == 0 || e.Stamp > stamp:
			high = middle
		default:
			low = e.Index + 1
		}
	}
	return high
}

// backwards scans the log. It always passes the stamp at which it began, so that the next scan gets further.
func (s *scan) backwards(ctx context.Context) error {
	for index := s.indexAfter(ctx, s.until) - 1; s.progress == scanning; index-- {
		// Skip to the channel's own entries, unless the id may be that of a batch. Those are found in outcomes, whose
		// entries are not indexed by channel.
		if s.channelIndex != 0 && !s.batch {
			index = s.machine.EntryUpTo(s.channelIndex, index, s.until)
		}
		if index < s.first {
			break
		}

		e, err := s.reader.Step(ctx, index)
		if err != nil {
			return err
		}
		if err := s.examine(ctx, e); err != nil {
			return err
		}
		s.reach(e.Stamp)
	}
	return nil
}

// preserved goes on below the start of the log, where only some channels have history.
func (s *scan) preserved(ctx context.Context) error {
	type cursor struct{ channelIndex, index uint64 }
	var cursors []cursor
	push := func(channelIndex, highest uint64) {
		index := s.machine.EntryUpTo(channelIndex, highest, s.until)
		if index == 0 || index < s.machine.HorizonOf(channelIndex) {
			return
		}
		at := sort.Search(len(cursors), func(i int) bool { return cursors[i].index > index })
		cursors = slices.Insert(cursors, at, cursor{channelIndex, index})
	}

	for _, c := range s.machine.Channels() {
		if s.inChannel(c.Index) {
			push(c.Index, s.first-1)
		}
	}

	for len(cursors) > 0 && s.progress == scanning {
		newest := cursors[len(cursors)-1]
		cursors = cursors[:len(cursors)-1]

		e, err := s.reader.StepOf(ctx, newest.channelIndex, newest.index)
		if errors.As(err, new(*logread.GoneError)) {
			continue
		}
		if err != nil {
			return err
		}
		if err := s.examine(ctx, e); err != nil {
			return err
		}

		push(newest.channelIndex, newest.index-1)
		if entryIsDone := len(cursors) == 0 || cursors[len(cursors)-1].index < newest.index; entryIsDone {
			s.reach(e.Stamp)
		}
	}
	return nil
}

// reach notes that the scan has come down to a stamp, and ends it if its time is up.
func (s *scan) reach(stamp int64) {
	if stamp == 0 || stamp >= s.until {
		return
	}
	s.reached = stamp
	if s.progress == scanning && !time.Now().Before(s.end) {
		s.progress = timeIsUp
	}
}

// examine looks for the id in one entry.
func (s *scan) examine(ctx context.Context, e *logread.Entry) error {
	s.lost = s.lost || e.Lost
	for _, request := range slices.Backward(e.Requests) {
		if !s.inChannel(request.Header().ChannelIndex) {
			continue
		}
		for i := request.Len() - 1; i >= 0 && s.progress == scanning; i-- {
			if err := s.examineEvent(ctx, logread.Item{Request: request, I: i}, request.Header().ChannelIndex); err != nil {
				return err
			}
		}
	}

	if s.batch && len(s.events) == 0 {
		return s.examineOutcomes(ctx, e)
	}
	return nil
}

func (s *scan) examineEvent(ctx context.Context, it logread.Item, channelIndex uint64) error {
	if (!s.hashes[it.Request.Envelope(it.I).IDHash] && !s.webhookID) || !it.Request.Accepted(it.I) {
		return nil
	}

	ev, err := it.Request.Event(it.I)
	if err != nil {
		return err
	}
	id := strings.Clone(s.matchingID(&ev)) // The scan keeps the id, but not the request that it is a part of.
	if id == "" || s.settled[id] != scanning {
		return nil
	}
	if retained, err := s.reader.Retains(ctx, it); !retained {
		return err
	}

	channel, exists := s.machine.ChannelByIndex(channelIndex)
	position := it.Position()
	if !exists || s.seen[position] {
		return nil
	}

	seq, err := s.reader.SeqAt(ctx, channelIndex, position)
	if errors.As(err, new(*logread.LostError)) {
		s.lost = true
		return nil
	}
	if err != nil {
		return err
	}

	s.add(id, found{
		channel:  channel,
		pos:      position,
		seq:      seq,
		stamp:    it.Request.StampOf(it.I),
		event:    ev,
		readable: true,
	})
	return nil
}

// add notes an event with a wanted id, and ends the scan once no id is left to look for.
func (s *scan) add(id string, f found) {
	if s.id == "" {
		f = f.withoutData()
	}
	s.events = append(s.events, f)
	s.seen[f.pos] = true
	s.counts[id]++

	_, unique := timeIn(f.event.ID)
	switch {
	case unique && f.event.ServerID:
		s.settled[id] = foundAll
	case s.counts[id] == maxExplained:
		s.settled[id] = foundEnough
	}

	if len(s.settled) == len(s.ids) {
		s.progress = s.settled[id]
	}
}

// carried scans the carried events, whose positions are before the start of the log. They are in the order of time only
// within a channel. So a scan of all channels that stops here has reached no more than the start of the log.
func (s *scan) carried(ctx context.Context) error {
	if s.channelIndex != 0 {
		return s.carriedOf(ctx, s.channelIndex)
	}

	holdings, _ := s.machine.Holdings()
	for _, h := range holdings {
		if err := s.carriedOf(ctx, h.ChannelIndex); err != nil {
			return err
		}
	}
	return nil
}

func (s *scan) carriedOf(ctx context.Context, channelIndex uint64) error {
	first, err := s.reader.FirstOf(channelIndex)
	if err != nil {
		return err
	}

	for before := (event.Position{Index: first}); s.progress == scanning; {
		run, ok := s.machine.CarriedBefore(channelIndex, before)
		if !ok {
			break
		}
		before = run.Position(run.First)
		oldest := run.Spans[0].Stamp
		if oldest > s.until {
			continue
		}

		if err := s.examineRun(ctx, channelIndex, run); err != nil {
			return err
		}
		if s.channelIndex != 0 {
			s.reach(oldest)
		} else if s.progress == scanning && !time.Now().Before(s.end) {
			s.progress = timeIsUp
		}
	}
	return nil
}

func (s *scan) examineRun(ctx context.Context, channelIndex uint64, run fsm.CarriedRun) error {
	if err := cores.Step(ctx); err != nil {
		return err
	}

	var examineErr error
	err := s.reader.Numbered(ctx, channelIndex, run.First, run.Location, nil, func(n logread.Numbered) bool {
		examineErr = s.examineEvent(ctx, n.Item, channelIndex)
		return examineErr == nil && s.progress == scanning && n.Seq < run.Last
	})
	if errors.As(err, new(*logread.GoneError)) || errors.As(err, new(*logread.LostError)) {
		return nil
	}
	return errors.Join(err, examineErr)
}
