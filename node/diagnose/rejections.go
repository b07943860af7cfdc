package diagnose

import (
	"maps"
	"slices"
	"sync"
	"time"

	"penstock/client/apitype"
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
}

// The reasons of a Rejection that the rules treat specially.
const (
	ReasonFull      = "full"    // the log, the disk, a backlog or the dedup window has no space
	ReasonRevoked   = "revoked" // the token was in this node's token file earlier
	ReasonExpired   = "expired" // the static token or access key is past its expiry
	ReasonNoChannel = "no-such-channel"
	// ReasonReusedID marks a request that stored nothing, and had ids of earlier events with other content.
	// It got 422 if all its events were conflicts, and 200 if some were true duplicates or it may reuse ids.
	ReasonReusedID  = apitype.KindReusedID
	reasonHandshake = "handshake"
	reasonForbidden = "forbidden"
)

// byProducer reports whether the caller may send to the channel. Anyone can cause the other rejections, or any viewer.
func (r Rejection) byProducer() bool { return r.Authenticated && r.Reason != reasonForbidden }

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

// goesOn reports whether the next rejection is not overdue yet.
func (t tally) goesOn(now time.Time) bool {
	if t.Count == 0 {
		return false
	}
	meanGap := t.span() / time.Duration(max(t.Count-1, 1))
	return now.Sub(t.Last) <= min(max(recently, 2*meanGap), forgetAfter)
}

// rejected describes the recent rejections of one channel for one reason. The Rejection is the latest of them.
type rejected struct {
	Rejection
	// All counts them since their last pause of forgetAfter.
	All tally `json:"all"`
	// Streak counts those since the channel's last event, which has the stamp After.
	Streak tally `json:"streak"`
	After  int64 `json:"after"`
	// Background counts the earlier ones that replaced no traffic.
	Background tally `json:"background,omitzero"`
	// UsualGap is the time between the channel's events up to After. It is 0 if the traffic was not steady, or if the
	// node has not looked yet. The node keeps it, because the history that it comes from soon becomes too coarse.
	UsualGap time.Duration `json:"usual_gap,omitempty"`
}

// beganAsTrafficStopped reports whether the streak began when steady traffic stopped, and such rejections were rare until then.
func (r rejected) beganAsTrafficStopped() bool {
	rate := float64(r.Streak.Count) / r.Streak.span().Seconds()
	rateBefore := float64(r.Background.Count) / max(r.Background.span(), forgetAfter).Seconds()
	return r.UsualGap > 0 && r.Streak.First.Sub(time.Unix(0, r.After)) <= overdueGaps*r.UsualGap && rate > 10*rateBefore
}

const (
	// overdueGaps is the number of usual gaps after which steady traffic has stopped.
	overdueGaps = 3
	// forgetAfter is the pause after which a node forgets rejections.
	forgetAfter = 15 * time.Minute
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
	return &rejections{producers: map[rejectedKey]rejected{}, strangers: map[rejectedKey]rejected{}, unknown: map[rejectedKey]rejected{}}
}

// NoteRejection counts a rejected request for the findings. It is cheap, and never waits for another node.
func (s *Service) NoteRejection(r Rejection) {
	channel, _ := s.deps.Machine.Channel(r.Channel)
	s.rejections.add(r, channel.LastStamp, s.deps.Cluster.Now())
}

func (m *rejections) add(r Rejection, lastEvent int64, now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	table, limit := m.strangers, maxRejected
	switch {
	case r.Reason == ReasonNoChannel:
		table, limit = m.unknown, maxUnknown
	case r.byProducer():
		table = m.producers
	}
	key := rejectedKey{r.Channel, r.Reason}
	entry, ok := table[key]
	if !ok && len(table) >= limit {
		return
	}
	if entry.After != lastEvent {
		wasIncident := entry.Streak.span() >= rejectsFor && entry.beganAsTrafficStopped()
		if !wasIncident { // an incident must not hide the next
			entry.Background = entry.Background.plus(entry.Streak)
		}
		entry.Streak = tally{}
		entry.After = lastEvent
		entry.UsualGap = 0
	}
	one := tally{First: now, Last: now, Count: 1}
	entry.Rejection = r
	entry.All = entry.All.plus(one)
	entry.Streak = entry.Streak.plus(one)
	table[key] = entry
}

// review forgets old rejections, and notes the traffic that came before each new streak.
func (m *rejections) review(now time.Time, usualGap func(channel string) time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	isOld := func(_ rejectedKey, entry rejected) bool { return now.Sub(entry.All.Last) > forgetAfter }
	maps.DeleteFunc(m.producers, isOld)
	maps.DeleteFunc(m.strangers, isOld)
	maps.DeleteFunc(m.unknown, isOld)
	for key, entry := range m.strangers {
		if entry.UsualGap == 0 && now.Sub(entry.Streak.First) <= 2*readEvery {
			entry.UsualGap = usualGap(key.channel)
			m.strangers[key] = entry
		}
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
