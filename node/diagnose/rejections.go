package diagnose

import (
	"maps"
	"slices"
	"sync"
	"time"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm"
	"penstock/node/history"
)

// Rejection is a request with events that a node has rejected.
type Rejection struct {
	// Channel is a valid name. Only for ReasonNoChannel may the channel not exist.
	Channel string `json:"channel"`
	// Reason is one of the constants below, or else the label of penstock_node_rejected_requests_total.
	Reason string `json:"reason"`
	// Authenticated says that the caller had a valid credential, or needed none.
	Authenticated bool `json:"authenticated,omitempty"`
	// Caller names the sender for people, such as "shop at 10.0.3.7".
	Caller string `json:"caller"`
	// Limit is the error's text for ReasonFull, and empty otherwise, because other errors may quote an event.
	Limit string `json:"limit,omitempty"`
	// StorageFull says that the limit is that of a node's disk or log, and not the channel's.
	StorageFull bool `json:"storage_full,omitempty"`
	// Node is the name of the node that rejected the request. NoteRejection sets it.
	Node string `json:"node,omitempty"`
	// Events is the number of rejected events. If it is not known, it is 0, and the request counts as one event.
	Events uint64 `json:"events,omitempty"`
	// Original is a stored event whose id the request has reused, if that is known.
	Original event.Position `json:"original,omitzero"`
}

// The reasons of a Rejection that the rules treat specially.
const (
	ReasonFull      = "full"    // the log, the disk, a backlog or the dedup window has no space
	ReasonRevoked   = "revoked" // the token was in this node's token file earlier
	ReasonExpired   = "expired" // the static token or access key is past its expiry
	ReasonNoChannel = "no-such-channel"
	// ReasonReusedID marks a request that had ids of earlier events with other content. It got 422 if all its events
	// were conflicts, and 200 otherwise.
	ReasonReusedID  = apitype.KindReusedID
	reasonHandshake = "handshake"
	reasonForbidden = "forbidden"
)

// byProducer reports whether the caller may send to the channel. All other rejections can be caused by a stranger or a
// viewer.
func (r Rejection) byProducer() bool { return r.Authenticated && r.Reason != reasonForbidden }

// isAnonymous reports whether nothing shows that the caller has ever had a credential.
func (r Rejection) isAnonymous() bool {
	return !r.Authenticated && r.Reason != ReasonRevoked && r.Reason != ReasonExpired
}

// tally counts rejections between two times.
type tally struct {
	First time.Time `json:"first,omitzero"`
	Last  time.Time `json:"last,omitzero"`
	Count uint64    `json:"count,omitempty"`
}

func (t tally) plus(u tally) tally {
	switch {
	case t.Count == 0:
		return u
	case u.Count == 0:
		return t
	}

	if u.First.Before(t.First) {
		t.First = u.First
	}
	if u.Last.After(t.Last) {
		t.Last = u.Last
	}
	t.Count += u.Count
	return t
}

func (t tally) span() time.Duration { return t.Last.Sub(t.First) }

// rate returns the rejections per second until now, or 0 if they have stopped.
func (t tally) rate(now time.Time) float64 {
	if !t.ongoing(now) {
		return 0
	}
	return float64(t.Count) / max(now.Sub(t.First), time.Second).Seconds()
}

// ongoing reports whether the rejections continue, which means that the next one is not overdue yet.
func (t tally) ongoing(now time.Time) bool {
	if t.Count == 0 {
		return false
	}
	meanGap := t.span() / time.Duration(max(t.Count-1, 1))
	return now.Sub(t.Last) <= max(recently, 2*meanGap)
}

// rejected describes the recent rejections of one channel for one reason. The Rejection is the latest of them.
type rejected struct {
	Rejection
	// All counts them since their last pause of burstsEndAfter.
	All tally `json:"all"`
	// Streak counts those since the channel's last event, which has the stamp After.
	Streak tally `json:"streak"`
	After  int64 `json:"after"`
	// UsualGap is the time between the channel's events up to After. It is 0 if the traffic was not steady, or if the
	// node has not looked yet. The node keeps it, because the history that it comes from soon becomes too coarse.
	UsualGap time.Duration `json:"usual_gap,omitempty"`

	// Track compares the rejections with the events that the channel accepts.
	Track history.Track `json:"track,omitzero"`
	// Noise is roughly how many of the last 100 periods with accepted events came with such rejections. An incident in
	// which nothing is accepted counts only once, so it does not hide the next one.
	Noise float64 `json:"noise,omitempty"`
	// NoiseSeconds is the time that those periods span, which on a quiet channel can be weeks.
	NoiseSeconds float64 `json:"noise_seconds,omitempty"`
	// EarlierRate is the number of rejections per second in the burst that was going on when the streak began.
	EarlierRate float64 `json:"earlier_rate,omitempty"`

	// The channel's count of accepted events at the start of the period, and the rejected events since then.
	acceptedBefore, inPeriod uint64
	// lastAccepted is the end of the latest period with accepted events.
	lastAccepted time.Time
	// addsNoise is set from a rejection until the end of a period with accepted events.
	addsNoise bool
	// persists means that the rejections went on through a quiet time and then beside accepted events, without a pause.
	// That is how a stranger behaves, so they replace no traffic, and get no UsualGap.
	persists bool
	// recovered means that the whole burst was one total failure, which an accepted event has ended. Only a view sets it.
	recovered bool
	// restored means that the entry is from before a restart, so that acceptedBefore is not known.
	restored bool
}

// endPeriod adds the period that ends now. accepted is the channel's count of events.
func (r *rejected) endPeriod(now time.Time, accepted uint64) {
	period := history.Period{Bad: r.inPeriod}
	if !r.restored && accepted > r.acceptedBefore {
		period.Good = accepted - r.acceptedBefore
	}
	r.Track.Add(lossRule, now.Add(-readInterval), period)

	if period.Good > 0 {
		const kept = 0.99
		if !r.lastAccepted.IsZero() {
			r.NoiseSeconds = kept*r.NoiseSeconds + now.Sub(r.lastAccepted).Seconds()
		}
		r.lastAccepted = now

		r.Noise *= kept
		if r.addsNoise {
			r.Noise++
		}
		r.addsNoise = false
	}

	r.acceptedBefore = accepted
	r.inPeriod = 0
	r.restored = false
}

const (
	// overdueGaps is the number of usual gaps after which steady traffic has stopped.
	overdueGaps = 3
	// usualNoise is the Noise from which anonymous rejections are normal for a channel.
	usualNoise = 5
	// burstsEndAfter is the pause after which the next rejection begins a new burst.
	burstsEndAfter = 15 * time.Minute
	// forgetAfter is the pause after which a node forgets rejections. It spans a weekend without traffic.
	forgetAfter = 7 * 24 * time.Hour
	// maxRejected limits what a node remembers for producers, and again for all others.
	maxRejected = 512
	// maxUnknown limits the names of missing channels. Each is a finding, and one producer can make up any number.
	maxUnknown = 8
)

// rejections is this node's memory of rejected requests. It is safe for concurrent use.
type rejections struct {
	mu sync.Mutex
	// The tables are separate, so that neither strangers nor made-up names can crowd out the rest.
	producers, strangers, unknown map[rejectedKey]rejected
}

type rejectedKey struct{ channel, reason string }

func newRejections() *rejections {
	return &rejections{
		producers: map[rejectedKey]rejected{},
		strangers: map[rejectedKey]rejected{},
		unknown:   map[rejectedKey]rejected{},
	}
}

// NoteRejection counts a rejected request for the findings. It is cheap, and never waits for another node.
func (s *Service) NoteRejection(r Rejection) {
	r.Node = s.deps.Name
	channel, exists := s.deps.Machine.Channel(r.Channel)
	s.rejections.add(r, &channel, s.deps.Cluster.Now())

	// The channel of a failed handshake is only a guess, so it stays out of the channel's history.
	if exists && r.Reason != reasonHandshake {
		s.deps.Rings.NoteRejected(channel.Index)
	}
}

// tableOf returns the table for a rejection, and its limit.
func (m *rejections) tableOf(r Rejection) (map[rejectedKey]rejected, int) {
	switch {
	case r.Reason == ReasonNoChannel:
		return m.unknown, maxUnknown
	case r.byProducer():
		return m.producers, maxRejected
	}
	return m.strangers, maxRejected
}

// add counts a rejection under its channel and reason. A new combination is dropped if the table is full and has no idle
// entry.
func (m *rejections) add(r Rejection, channel *fsm.ChannelInfo, now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()

	table, limit := m.tableOf(r)
	key := rejectedKey{r.Channel, r.Reason}
	entry, ok := table[key]
	if !ok {
		if len(table) >= limit && !evictIdle(table, now) {
			return
		}
		entry.acceptedBefore = channel.Accepted
	}

	if entry.After != channel.LastStamp {
		entry.persists = entry.persists || entry.Streak.span() >= rejectionGrace/2
		entry.Streak = tally{}
		entry.After = channel.LastStamp
		entry.UsualGap = 0
		entry.EarlierRate = entry.All.rate(now)
	}
	if !entry.All.ongoing(now) {
		entry.persists = false
	}
	if now.Sub(entry.All.Last) > burstsEndAfter {
		entry.All = tally{}
	}

	one := tally{First: now, Last: now, Count: 1}
	entry.Rejection = r
	entry.All = entry.All.plus(one)
	entry.Streak = entry.Streak.plus(one)
	entry.inPeriod += max(r.Events, 1)
	entry.addsNoise = true
	table[key] = entry
}

// evictIdle removes an entry whose burst has ended, and reports whether it found one. It checks only a few entries, because
// unauthenticated requests can trigger it.
func evictIdle(table map[rejectedKey]rejected, now time.Time) bool {
	tries := maxUnknown
	for key, entry := range table {
		if now.Sub(entry.All.Last) > burstsEndAfter {
			delete(table, key)
			return true
		}
		if tries--; tries == 0 {
			break
		}
	}
	return false
}

// review ends a period, forgets old rejections, and notes the traffic that came before each new streak.
func (m *rejections) review(now time.Time, channelNamed func(string) (fsm.ChannelInfo, bool), usualGap func(channel string) time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.unknown, func(_ rejectedKey, entry rejected) bool { return now.Sub(entry.All.Last) > burstsEndAfter })

	for _, table := range []map[rejectedKey]rejected{m.producers, m.strangers} {
		for key, entry := range table {
			// A node that has just started may not have applied its channels yet.
			channel, exists := channelNamed(key.channel)
			if (!exists && !entry.restored) || now.Sub(entry.All.Last) > forgetAfter {
				delete(table, key)
				continue
			}

			if exists {
				entry.endPeriod(now, channel.Accepted)
			}
			isNewStreak := entry.UsualGap == 0 && now.Sub(entry.Streak.First) <= 2*readInterval
			if isNewStreak && !entry.byProducer() && !entry.persists {
				entry.UsualGap = usualGap(key.channel)
			}
			table[key] = entry
		}
	}
}

// restore adds what the previous process remembered.
func (m *rejections) restore(all []rejected) {
	m.mu.Lock()
	defer m.mu.Unlock()

	for _, saved := range all {
		table, limit := m.tableOf(saved.Rejection)
		key := rejectedKey{saved.Channel, saved.Reason}
		newer, ok := table[key]
		if !ok && len(table) >= limit {
			continue
		}

		if ok && newer.After != saved.After {
			saved.Streak = tally{}
			saved.After = newer.After
			saved.UsualGap = 0
		}
		saved = saved.plus(newer)
		saved.inPeriod = newer.inPeriod
		saved.restored = true
		table[key] = saved
	}
}

func (m *rejections) all() []rejected {
	m.mu.Lock()
	defer m.mu.Unlock()
	all := slices.Collect(maps.Values(m.producers))
	all = slices.AppendSeq(all, maps.Values(m.strangers))
	return slices.AppendSeq(all, maps.Values(m.unknown))
}

// steadySteps is the number of five-second steps of the last 15 minutes in which a channel with steady traffic has
// accepted events.
const steadySteps = 6

// usualGap returns the mean time between the latest steps in which the channel accepted events, or 0 if its traffic was
// not steady.
func (s *Service) usualGap(name string) time.Duration {
	channel, ok := s.deps.Machine.Channel(name)
	if !ok {
		return 0
	}

	steps := s.deps.Rings.Steps(0, history.Series{ChannelIndex: channel.Index})
	steps = slices.DeleteFunc(steps, func(step history.Step) bool { return step.Accepted == 0 })
	if len(steps) < steadySteps {
		return 0
	}

	steps = steps[len(steps)-steadySteps:]
	return time.Duration(steps[steadySteps-1].At-steps[0].At) * time.Second / (steadySteps - 1)
}
