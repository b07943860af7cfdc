package fsm

import (
	"errors"
	"fmt"
	"sync"

	"penstock/fsm/command"
)

// Config configures a Machine. The zero value is valid.
type Config struct {
	// DirtyBytes is roughly how much may change before Apply itself checkpoints. Default 64 MiB.
	DirtyBytes int64
}

const defaultDirtyBytes = 64 << 20

// Machine is the state machine, backed by a Store.
//
// Each read sees the state at a single applied index, but two reads may see different ones. Results are
// copies, except for specs, which callers must not modify.
type Machine struct {
	cfg   Config
	store Store

	// storeMu is held while the store is written or a view of it is opened. It is taken before mu.
	storeMu sync.Mutex

	mu struct {
		sync.RWMutex
		*state
		changed chan struct{} // closed at the next change; nil without waiters
		err     error         // the first failure; final
	}
}

// Open loads the state that the store holds and verifies its hash. An empty store is an empty state.
func Open(store Store, cfg Config) (*Machine, error) {
	if cfg.DirtyBytes <= 0 {
		cfg.DirtyBytes = defaultDirtyBytes
	}
	m := &Machine{cfg: cfg, store: store}
	s, err := load(store)
	if err != nil {
		return nil, fmt.Errorf("load the state: %w", err)
	}
	m.mu.state = s
	return m, nil
}

func load(store Store) (s *state, err error) {
	view, err := store.View()
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, view.Close()) }()
	if view.Head() == nil {
		return newState(), nil
	}
	h, err := decodeHead(view.Head())
	if err != nil {
		return nil, err
	}
	l := newLoader()
	if err := view.Rows(func(r Row) error { return l.row(r.Table, r.Key, r.Value) }); err != nil {
		return nil, err
	}
	return l.finish(h)
}

// Apply applies a committed entry and returns one result per command. For an entry that it has already
// applied, it returns (nil, nil). After an error the process must exit, because a node that skipped an entry
// would diverge from the others.
func (m *Machine) Apply(index, term uint64, data []byte) ([][]byte, error) {
	results, heavy, err := m.apply(index, term, data)
	if err == nil && heavy {
		if err = m.Checkpoint(); errors.Is(err, ErrNoSpace) {
			err = nil // the log still has the entry; the checkpoint loop reports the problem
		}
	}
	return results, err
}

func (m *Machine) apply(index, term uint64, data []byte) (results [][]byte, heavy bool, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.err != nil {
		return nil, false, m.mu.err
	}
	s := m.mu.state
	if index <= s.index {
		if err := s.terms.check(index, term); err != nil {
			return nil, false, m.failLocked(fmt.Errorf("apply: %w", err))
		}
		return nil, false, nil
	}
	results, err = s.applyEntry(index, term, data)
	if err != nil {
		return nil, false, m.failLocked(fmt.Errorf("apply entry %d: %w", index, err))
	}
	if m.mu.changed != nil {
		close(m.mu.changed)
		m.mu.changed = nil
	}
	return results, s.weight >= m.cfg.DirtyBytes, nil
}

func (m *Machine) failLocked(err error) error {
	if m.mu.err == nil {
		m.mu.err = err
	}
	return err
}

// applyEntry makes all state changes for one entry.
func (s *state) applyEntry(index, term uint64, data []byte) ([][]byte, error) {
	if term < s.term {
		return nil, fmt.Errorf("term %d after term %d", term, s.term)
	}
	entry, err := command.DecodeEntry(data)
	if err != nil {
		return nil, err
	}
	s.ring(index)
	s.advance(entry.Stamp)
	at := entryState{index: index, requests: 0}
	results, out := make([][]byte, len(entry.Commands)), []byte(nil)
	for i, c := range entry.Commands {
		from := len(out)
		if out, err = s.applyCommand(out, &at, c); err != nil {
			return nil, fmt.Errorf("command %d: %w", i, err)
		}
		// If a later append moves out elsewhere, this result keeps the old array: it is never written again.
		results[i] = out[from:len(out):len(out)]
	}
	s.fitDedup()
	s.index, s.term = index, term
	if s.moved {
		s.owners, s.moved = index, false
	}
	s.mark(rowKey(tableTerms, s.terms.push(appliedEntry{index, term})))
	s.weight += entryWeight
	return results, nil
}

// entryWeight estimates the bytes that an entry without events adds to the next checkpoint.
const entryWeight = 256

// Applied returns the index and term of the last applied entry.
func (m *Machine) Applied() (index, term uint64) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.index, m.mu.term
}

// Stamp returns the stamp of the last applied entry; it never goes back.
func (m *Machine) Stamp() int64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.stamp
}

// Err returns the fatal error that stopped the machine, if any.
func (m *Machine) Err() error {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.err
}

// Changed returns a channel that is closed once the next entry is applied. To avoid missing a change, call it
// before reading the state.
func (m *Machine) Changed() <-chan struct{} {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.changed == nil {
		m.mu.changed = make(chan struct{})
	}
	return m.mu.changed
}

// applyCommand applies one command and appends its result. Only unknown kinds and versions are errors. Any
// other problem becomes a result for the proposer, identical on every node.
func (s *state) applyCommand(out []byte, at *entryState, b []byte) ([]byte, error) {
	kind, body, err := command.Split(b)
	if err != nil {
		return nil, err
	}
	if kind == command.KindRequest { // the hot path: no command object
		res, err := s.applyRequest(at, body, nil)
		if err != nil {
			return nil, err
		}
		return res.Append(out), nil
	}
	c, err := command.Decode(b)
	if err != nil {
		return s.appendMalformed(out, kind, err), nil
	}
	switch c := c.(type) {
	case command.ClusterInit:
		return s.initCluster(c).Append(out), nil
	case command.ChannelPut:
		return s.putChannel(at.index, c).Append(out), nil
	case command.ChannelDelete:
		return s.deleteChannel(c).Append(out), nil
	case command.SourceRequest:
		res, err := sourceRules{s}.commit(at, c)
		return res.Append(out), err
	case command.SourceForget:
		return sourceRules{s}.applyForget(c).Append(out), nil
	case command.Tick:
		s.tick()
		return command.PlainResult{Status: command.OK}.Append(out), nil
	case command.Assign:
		return s.assign(c).Append(out), nil
	case command.Handover:
		return s.handover(c).Append(out), nil
	case command.Outcomes:
		s.weight += int64(len(b))
		return s.applyOutcomes(c).Append(out), nil
	case command.Feature:
		res, err := s.raiseFeature(c)
		if err != nil {
			return nil, err
		}
		return res.Append(out), nil
	case command.EmitterPause:
		return s.pause(c).Append(out), nil
	case command.AuditIntent:
		return s.applyIntent(c).Append(out), nil
	case command.AuditOutcome:
		return s.applyAuditOutcome(c).Append(out), nil
	case command.ReplayClaim:
		return s.claimLetters(c).Append(out), nil
	case command.ReplayRelease:
		return s.releaseLetters(c).Append(out), nil
	case command.Discard:
		return s.discard(c).Append(out), nil
	case command.JobStart:
		return startJob(s, at.index, c).Append(out), nil
	case command.JobControl:
		return controlJob(s, c).Append(out), nil
	case command.JobProgress:
		s.weight += int64(len(b))
		return advanceJob(s, c).Append(out), nil
	case command.Verdicts:
		s.weight += int64(len(b))
		return applyVerdicts(s, c).Append(out), nil
	case command.Carry:
		return s.applyCarry(at, c).Append(out), nil
	case command.DedupBound:
		return s.boundDedup(c).Append(out), nil
	case command.Yield:
		s.yield(c.Index)
		return command.PlainResult{Status: command.OK}.Append(out), nil
	}
	return nil, fmt.Errorf("kind %s: %w", kind, command.ErrUnknown)
}

// appendMalformed appends the result for a known command whose body cannot be decoded.
func (s *state) appendMalformed(out []byte, kind command.Kind, err error) []byte {
	switch kind {
	case command.KindChannelPut, command.KindChannelDelete:
		return command.ChannelResult{Status: command.Malformed, Message: err.Error()}.Append(out)
	case command.KindSourceRequest:
		return command.RequestResult{Status: command.Malformed}.Append(out)
	case command.KindOutcomes:
		return command.OutcomesResult{Status: command.Malformed}.Append(out)
	case command.KindReplayClaim, command.KindReplayRelease, command.KindDiscard:
		return command.LettersResult{Status: command.Malformed}.Append(out)
	}
	return command.PlainResult{Status: command.Malformed, Message: err.Error()}.Append(out)
}
