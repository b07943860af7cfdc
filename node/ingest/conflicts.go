package ingest

import (
	"strconv"

	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/spec"
)

// Conflicts prepares the events of one request for deduplication, and keeps those that reuse an id as poison. Only the state
// machine can tell which those are (see fsm/conflict.go). So a proposer whose request gets command.Conflict calls Note, catches
// up with the log, and encodes the request again.
//
// The zero value is for senders whose first event with an id always wins, such as those of SQS.
type Conflicts struct {
	// content returns the content hash of an event that the channel's rules have not yet changed.
	content func(sent *event.Event) uint64
	// idHeaders is as in event.AsConflict.
	idHeaders []string

	reported map[int]report // by the event's number in the request
}

// report is what the state machine has said about one event.
type report struct {
	times int
	of    event.Position // the event that has the id, unless it is in the same request
	ofOwn int            // the number of that event in the request, or -1
}

// producerConflicts compares all of an event that event.ContentHashOf does. The type is a label, because it may be the default.
func producerConflicts(c *spec.Channel) Conflicts {
	defaultType := c.Type
	return Conflicts{content: func(sent *event.Event) uint64 {
		body := *sent
		body.Type = ""
		return event.SentContent(event.ContentHashOf(&body), defaultType, sent.Type)
	}}
}

// RecordConflicts returns the Conflicts for one batch of a source, whose settings have the given revision. Records are compared
// without their other extensions, which often describe the delivery, such as its offset.
func RecordConflicts(revision uint64) *Conflicts {
	settings := strconv.FormatUint(revision, 10)
	return &Conflicts{content: func(sent *event.Event) uint64 {
		return event.SentContent(event.DataHashOf(sent), settings, sent.Type, sent.OrderKey())
	}}
}

// Note takes the result of a request that was rejected for its conflicts.
func (c *Conflicts) Note(rejected command.RequestResult) {
	if c.reported == nil {
		c.reported = map[int]report{}
	}

	for _, d := range rejected.Dups {
		i := int(d.Ordinal - rejected.FirstOrdinal)
		r := report{times: c.reported[i].times + 1, of: d.Of, ofOwn: -1}
		if d.Of.Index == rejected.Index && d.Of.Ordinal >= rejected.FirstOrdinal {
			r.ofOwn = int(d.Of.Ordinal - rejected.FirstOrdinal)
		}
		c.reported[i] = r
	}
}

// prepared holds the events of one proposal.
type prepared struct {
	events     []event.Event
	poison     []bool           // nil if all events are valid
	identities []event.Identity // nil below the feature level that keeps conflicts
	kept       []int            // the numbers of the conflicts, ascending
}

// prepare returns the events to propose. checked and poison are what intake.Checker has made of sent.
func (c *Conflicts) prepare(m *fsm.Machine, ch fsm.ChannelInfo, sent, checked []event.Event, poison []bool) prepared {
	p := prepared{events: checked, poison: poison}
	if !m.KeepsConflicts() {
		return p
	}

	if len(c.reported) > 0 {
		p.events = append([]event.Event(nil), checked...)
		p.poison = make([]bool, len(checked))
		copy(p.poison, poison)
	}

	p.identities = make([]event.Identity, len(checked))
	for i := range checked {
		// With id_from, the channel has declared that events with the same id are the same, whatever else they contain.
		if c.content == nil || sent[i].ServerID {
			p.identities[i] = event.Identity{Content: event.ContentHashOf(&checked[i]), FirstWins: true}
			continue
		}

		p.identities[i].Content = c.content(&sent[i])
		if times := c.reported[i].times; times > 0 {
			c.resolve(m, ch, &p, i, times)
		}
	}
	return p
}

// resolve changes an event that the state machine has reported as a conflict.
func (c *Conflicts) resolve(m *fsm.Machine, ch fsm.ChannelInfo, p *prepared, i, reports int) {
	e, identity := &p.events[i], &p.identities[i]

	hashKey, _ := m.HashKey()
	first, known := m.RememberedContent(ch.Index, event.DedupKeyOf(hashKey, ch.Index, e.Source, e.ID))
	if !known && c.reported[i].ofOwn < 0 {
		return // the id has left the dedup window since the report, so the event is new
	}

	// Across a rise of the feature level, the same event has had two kinds of content hash. A second report rules that out.
	if known && reports == 1 && (first == event.ContentHashOf(e) || event.SameContent(first, identity.Content)) {
		identity.Content = first
		return
	}

	identity.ReusedID = e.ID
	*e = event.AsConflict(*e, m.IDKey(ch.Index), identity.Content, c.idHeaders)
	p.poison[i] = true
	p.kept = append(p.kept, i)
}

// receipt describes a committed proposal.
func (c *Conflicts) receipt(p prepared, result command.RequestResult) Receipt {
	r := Receipt{RequestResult: result, Events: p.events, Poison: p.poison}

	repeated := map[uint32]bool{}
	if len(p.kept) > 0 {
		// The request has a conflict twice, or another request has brought it meanwhile.
		for n, d := range r.Dups {
			repeated[d.Ordinal] = true
			r.Dups[n].Conflict = d.Conflict || p.events[d.Ordinal-r.FirstOrdinal].IsConflict()
		}
	}

	for _, i := range p.kept {
		kept := command.Dup{Ordinal: r.FirstOrdinal + uint32(i), Of: c.reported[i].of, Conflict: true}
		if own := c.reported[i].ofOwn; own >= 0 {
			kept.Of = event.Position{Index: r.Index, Ordinal: r.FirstOrdinal + uint32(own)}
		}
		if !repeated[kept.Ordinal] {
			r.Kept = append(r.Kept, kept)
		}
	}
	return r
}
