// Package oracle reads the nodes' logs from disk and independently computes the accepted events, their
// positions and the source offsets.
//
// It never writes, and only decode.go uses the product's codecs. Its rules are reimplemented from the design:
// a request counts if its channel and spec version are current, and the first event with a given (channel,
// source, id) in the dedup window wins.
package oracle

import (
	"fmt"
	"slices"
)

// Entry is one log entry of one node.
type Entry struct {
	Index uint64 `json:"i"`
	Term  uint64 `json:"t"`
	Type  uint8  `json:"y"`
	Sum   string `json:"s"` // hash over type and data
	Stamp int64  `json:"at,omitempty"`

	// Commands holds the commands that matter to the oracle, in their order in the entry.
	Commands []Command `json:"c,omitempty"`
}

// Command is one command of an entry, as far as events are concerned.
type Command struct {
	Put     *Put     `json:"put,omitempty"`
	Assign  *Assign  `json:"assign,omitempty"`
	Delete  string   `json:"delete,omitempty"`
	Request *Request `json:"batch,omitempty"`
	// Yield is the index below which resolved events stop being readable, for lack of space.
	Yield uint64 `json:"yield,omitempty"`
	// Level is the feature level that the cluster has reached.
	Level uint64 `json:"level,omitempty"`
}

// Put creates or changes a channel.
type Put struct {
	Name        string `json:"name"`
	Spec        string `json:"spec"` // hash: the same spec again changes nothing
	WindowNanos int64  `json:"window"`
	IfVersion   uint64 `json:"if,omitempty"`
	// Emitters are the names of its emitters and sources: each new one takes a creation index too.
	Emitters []string `json:"emitters,omitempty"`
}

// Assign gives an emitter to a node, if its epoch is still IfEpoch.
type Assign struct {
	ChannelIndex uint64 `json:"ch"`
	EmitterIndex uint64 `json:"em"`
	Node         string `json:"node"`
	IfEpoch      uint64 `json:"if"`
}

// Owner is one ownership of an emitter.
type Owner struct {
	Node  string
	Epoch uint64
	Since int64 // stamp of the entry
}

// Request is the events of one request.
type Request struct {
	ChannelIndex uint64  `json:"ch"`
	SpecVersion  uint64  `json:"v"`
	Events       []Event `json:"e"`
	Offset       *Offset `json:"o,omitempty"`
	OfSource     bool    `json:"source,omitempty"`
	OfMove       bool    `json:"move,omitempty"`
}

// Event is one event of a request.
type Event struct {
	Source   string `json:"s"`
	ID       string `json:"id"`
	ServerID bool   `json:"server,omitempty"`

	Content   uint64 `json:"content,omitempty"` // its hash
	Poison    bool   `json:"poison,omitempty"`
	FirstWins bool   `json:"first_wins,omitempty"`
	Reuses    string `json:"reuses,omitempty"` // the id with which a kept conflict has arrived
}

// Offset is a source offset committed with a request.
type Offset struct {
	Source, Partition string
	Position, Record  uint64
	Closed            bool
}

// Log is the content of one node's log.
type Log struct {
	Node    string  `json:"node"`
	Entries []Entry `json:"entries"`
	// ActiveNodes is set for a log in a bucket.
	ActiveNodes []ActiveNode `json:"active_nodes,omitempty"`
	// Problem is why the log could not be read to its end; empty when it could.
	Problem string `json:"problem,omitempty"`
	// StrayAt is set if Problem names only one sector, after the last whole batch. It is the byte offset of that
	// sector's block in the newest segment.
	StrayAt int `json:"stray_at,omitempty"`
}

// Accepted is one event that counts.
type Accepted struct{ Position, Source, ID string }

// State is the result of applying a log.
type State struct {
	First      uint64 // index of the first entry that was there
	Last       uint64
	Accepted   map[string][]Accepted // by channel name
	Duplicates map[string]uint64

	// Undecided has the channels with a source plugin. This package does not know which of its requests count.
	Undecided map[string]bool
	Rejected  int // requests that were stale or had conflicts
	Level     uint64
	Offsets   map[string]Offset  // channel + source + partition
	Owners    map[string][]Owner // by emitter name, in order
}

type channel struct {
	name     string
	creation uint64
	version  uint64
	spec     string
	window   int64
	emitters []string
	seen     map[identity]first
}

// Differences describes each index up to upTo at which two nodes hold different entries. upTo must be committed, because
// Raft allows the logs to differ after that.
func Differences(logs map[string]*Log, upTo uint64) []string {
	var found []string
	type holder struct {
		node  string
		entry Entry
	}
	at := map[uint64]holder{}

	for _, node := range nodes(logs) {
		for _, e := range logs[node].Entries {
			if e.Index > upTo {
				continue
			}

			was, ok := at[e.Index]
			if !ok {
				at[e.Index] = holder{node, e}
				continue
			}
			if was.entry.Term != e.Term || was.entry.Sum != e.Sum {
				found = append(found, fmt.Sprintf("index %d: %s holds term %d sum %s, %s holds term %d sum %s",
					e.Index, was.node, was.entry.Term, was.entry.Sum, node, e.Term, e.Sum))
			}
		}
	}
	return found
}

// Gaps names indexes that are missing inside one node's log.
func Gaps(l *Log) []string {
	var found []string
	for i := 1; i < len(l.Entries); i++ {
		if l.Entries[i].Index != l.Entries[i-1].Index+1 {
			found = append(found, fmt.Sprintf("%s: entry %d follows entry %d", l.Node, l.Entries[i].Index, l.Entries[i-1].Index))
		}
	}
	return found
}

// Union returns the longest log the nodes have together, up to index upTo.
func Union(logs map[string]*Log, upTo uint64) []Entry {
	at := map[uint64]Entry{}
	for _, l := range logs {
		for _, e := range l.Entries {
			if e.Index <= upTo {
				at[e.Index] = e
			}
		}
	}

	all := make([]Entry, 0, len(at))
	for _, e := range at {
		all = append(all, e)
	}
	slices.SortFunc(all, func(a, b Entry) int { return int(int64(a.Index) - int64(b.Index)) })
	return all
}

// Horizon returns the highest index of any Yield command up to upTo, or 0.
func Horizon(logs map[string]*Log, upTo uint64) (top uint64) {
	for _, l := range logs {
		for _, e := range l.Entries {
			if e.Index > upTo {
				break
			}
			for _, c := range e.Commands {
				top = max(top, c.Yield)
			}
		}
	}
	return top
}

func nodes(logs map[string]*Log) []string {
	names := make([]string, 0, len(logs))
	for n := range logs {
		names = append(names, n)
	}
	slices.Sort(names)
	return names
}

// Apply computes the state that results from the entries.
func Apply(entries []Entry) State {
	s := State{
		Accepted:   map[string][]Accepted{},
		Duplicates: map[string]uint64{},
		Offsets:    map[string]Offset{},
		Undecided:  map[string]bool{},
		Owners:     map[string][]Owner{},
	}
	emitters := map[uint64]string{}
	byName, byIndex := map[string]*channel{}, map[uint64]*channel{}
	var created uint64

	for _, e := range entries {
		if s.First == 0 {
			s.First = e.Index
		}
		s.Last = e.Index

		ordinal := 0
		for _, c := range e.Commands {
			switch {
			case c.Put != nil:
				put(e.Index, c.Put, byName, byIndex, emitters, &created)
			case c.Assign != nil:
				s.assign(e, c.Assign, emitters[c.Assign.EmitterIndex])
			case c.Level > 0:
				s.Level = max(s.Level, c.Level)
			case c.Delete != "":
				if ch := byName[c.Delete]; ch != nil {
					delete(byName, c.Delete)
					delete(byIndex, ch.creation)
				}
			case c.Request != nil:
				s.request(e, c.Request, byIndex[c.Request.ChannelIndex], ordinal)
				ordinal += len(c.Request.Events)
			}
		}
	}

	return s
}

// put applies a channel spec. An identical spec changes nothing, and any other increments the version. A new channel and
// each new emitter take the next creation index, which is at least the index of the entry.
func put(index uint64, p *Put, byName map[string]*channel, byIndex map[uint64]*channel, emitters map[uint64]string, created *uint64) {
	create := func() uint64 {
		*created = max(index, *created+1)
		return *created
	}

	ch := byName[p.Name]
	switch {
	case ch == nil && p.IfVersion > 0, ch != nil && (ch.spec == p.Spec || (p.IfVersion > 0 && p.IfVersion != ch.version)):
		return
	case ch == nil:
		ch = &channel{name: p.Name, creation: create(), seen: map[identity]first{}}
		byName[p.Name] = ch
		byIndex[ch.creation] = ch
	}

	ch.version++
	ch.spec, ch.window = p.Spec, p.WindowNanos
	for _, e := range p.Emitters {
		if !slices.Contains(ch.emitters, e) {
			emitters[create()] = e
		}
	}
	ch.emitters = p.Emitters
}

// assign raises the epoch by one, unless the proposer's is out of date. The proposer's may be higher than the model's, because
// purges raise the epoch too.
func (s *State) assign(e Entry, a *Assign, emitter string) {
	var epoch uint64
	if terms := s.Owners[emitter]; len(terms) > 0 {
		epoch = terms[len(terms)-1].Epoch
	}
	if emitter != "" && a.IfEpoch >= epoch {
		s.Owners[emitter] = append(s.Owners[emitter], Owner{Node: a.Node, Epoch: a.IfEpoch + 1, Since: e.Stamp})
	}
}

// request applies an ingest request to the model. It accepts the events that are not duplicates, and advances the source
// offset.
func (s *State) request(e Entry, b *Request, ch *channel, ordinal int) {
	if ch == nil || b.SpecVersion != ch.version {
		s.Rejected++
		return
	}
	if b.OfSource || b.OfMove {
		s.Undecided[ch.name] = true
	}

	accepted, ok := ch.deduplicate(b.Events, e.Stamp, s.Level)
	if !ok {
		s.Rejected++
		return
	}

	for i, ev := range b.Events {
		if !accepted[i] {
			s.Duplicates[ch.name]++
			continue
		}

		s.Accepted[ch.name] = append(s.Accepted[ch.name], Accepted{
			Position: fmt.Sprintf("%d.%d", e.Index, ordinal+i),
			Source:   ev.Source,
			ID:       ev.ID,
		})
	}

	if o := b.Offset; o != nil {
		key := ch.name + " " + o.Source + " " + o.Partition
		at := s.Offsets[key]
		at.Source, at.Partition = o.Source, o.Partition
		at.Position = max(at.Position, o.Position)
		at.Record = max(at.Record, o.Record)
		at.Closed = at.Closed || o.Closed
		s.Offsets[key] = at
	}
}
