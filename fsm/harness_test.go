package fsm

import (
	"bufio"
	"bytes"
	"encoding/hex"
	"fmt"
	"io"
	"iter"
	"maps"
	"slices"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/spec"
)

// memStore is a Store in memory.
type memStore struct {
	head []byte
	rows map[string][]byte
}

func newMemStore() *memStore { return &memStore{rows: map[string][]byte{}} }

func (m *memStore) Write(head []byte, rows []Row) error {
	next := maps.Clone(m.rows)
	for _, r := range rows {
		key := string(append([]byte{r.Table}, r.Key...))
		if r.Value == nil {
			delete(next, key)
		} else {
			next[key] = bytes.Clone(r.Value)
		}
	}

	m.head = bytes.Clone(head)
	m.rows = next
	return nil
}

func (m *memStore) Replace(head []byte, rows func(yield func(Row) bool)) error {
	m.rows = map[string][]byte{}
	var all []Row
	rows(func(r Row) bool {
		r.Value = bytes.Clone(r.Value)
		all = append(all, r)
		return true
	})

	return m.Write(head, all)
}

func (m *memStore) Rewrite(rows iter.Seq[Row], finish func() ([]byte, []Row, error)) error {
	next := newMemStore()
	if err := next.Replace(nil, rows); err != nil {
		return err
	}

	head, changed, err := finish()
	if err != nil {
		return err
	}
	m.rows = next.rows
	return m.Write(head, changed)
}

func (m *memStore) View() (View, error) { return &memStore{head: m.head, rows: m.rows}, nil }
func (m *memStore) Head() []byte        { return m.head }
func (m *memStore) Close() error        { return nil }

func (m *memStore) Rows(f func(Row) error) error {
	for _, k := range slices.Sorted(maps.Keys(m.rows)) {
		if err := f(Row{Table: k[0], Key: []byte(k[1:]), Value: m.rows[k]}); err != nil {
			return err
		}
	}
	return nil
}

// harness drives a machine with entries one after the other. A test lets time pass by adding to stamp, which the
// machine sees with the next entry. Events are numbered from 1 in each channel, in the order of their acceptance.
type harness struct {
	t     require.TestingT
	m     *Machine
	store *memStore
	index uint64 // of the last entry
	term  uint64
	stamp int64    // of the next entry, in nanoseconds
	log   [][]byte // entry i lies at log[i-1]
}

func newHarness(t require.TestingT) *harness {
	store := newMemStore()
	m, err := Open(store, Config{})
	require.NoError(t, err)
	return &harness{t: t, m: m, store: store, term: 1, stamp: 1_000 * second}
}

// apply applies one entry with the commands and returns the results.
func (r *harness) apply(commands ...command.Command) [][]byte {
	raw := make([][]byte, 0, len(commands))
	for _, c := range commands {
		raw = append(raw, command.Encode(c))
	}

	r.index++
	data := command.AppendEntry(nil, r.stamp, raw)
	r.log = append(r.log, data)

	results, err := r.m.Apply(r.index, r.term, data)
	require.NoError(r.t, err)
	require.Len(r.t, results, len(commands))
	return results
}

// putChannel creates or changes a channel.
func (r *harness) putChannel(c spec.Channel) command.ChannelResult {
	return r.putWith(command.ChannelPut{Spec: c.Canonical()})
}

func (r *harness) putWith(p command.ChannelPut) command.ChannelResult {
	res, err := command.DecodeChannelResult(r.apply(p)[0])
	require.NoError(r.t, err)
	return res
}

// send applies one request of events with the given ids. An empty id stands for a server-generated one.
func (r *harness) send(channel string, ids ...string) command.RequestResult {
	return r.sendWith(channel, nil, ids...)
}

// sendWith is send for a producer that commits an offset with its events.
func (r *harness) sendWith(channel string, offset *event.Offset, ids ...string) command.RequestResult {
	c, ok := r.m.Channel(channel)
	require.True(r.t, ok)
	res, err := command.DecodeRequestResult(r.apply(requestOf(r.t, c.Index, c.Version, offset, ids...))[0])
	require.NoError(r.t, err)
	return res
}

// requestOf makes a request. "id" is an event with that id, and "id=content" also sets its content.
func requestOf(t require.TestingT, channel, version uint64, offset *event.Offset, ids ...string) command.Request {
	events := make([]event.Event, 0, len(ids))
	for i, id := range ids {
		id, content, _ := bytes.Cut([]byte(id), []byte("="))
		e := event.Event{ID: string(id), Source: "/s", Type: "t", DataKind: event.DataJSON, Data: fmt.Appendf(nil, "%q", content)}
		if len(id) == 0 {
			e.ID = fmt.Sprintf("server-%d", i)
			e.ServerID = true
		}
		events = append(events, e)
	}

	body, err := event.EncodeRequest(nil, event.RequestHeader{ChannelIndex: channel, SpecVersion: version, Offset: offset}, event.HashKey{1}, events, make([]bool, len(events)), nil)

	require.NoError(t, err)
	return command.Request{Body: body}
}

// channelOf is a valid spec with the given emitters.
func channelOf(name string, emitters ...spec.Emitter) spec.Channel {
	c := spec.Channel{Name: name, Semantics: spec.AtLeastOnce, Emitters: emitters}
	c.Retention = spec.Retention{MaxUnresolved: 10 << 30} // as in the fixtures
	c.ApplyDefaults()
	return c
}

// singlesEmitter returns an emitter that makes a batch of each event.
func singlesEmitter(name string) spec.Emitter { return batchEmitter(name, 1) }

// batchEmitter returns an emitter that closes a batch after so many events, and at the end of each request.
func batchEmitter(name string, events int) spec.Emitter {
	return fileEmitter(name, events, anySize, noLinger)
}

// These arguments of fileEmitter leave a limit unset.
const (
	anySize  spec.Size     = 0
	noLinger spec.Duration = 0
)

// fileEmitter returns an emitter that closes a batch after so many events, bytes or nanoseconds.
func fileEmitter(name string, events int, bytes spec.Size, linger spec.Duration) spec.Emitter {
	return spec.Emitter{
		Name:  name,
		Kind:  "file",
		File:  &spec.File{Directory: "out"},
		Batch: spec.Batch{Events: events, Bytes: bytes, Linger: linger},
	}
}

// emitter returns the current state of a channel's emitter number i, counted from 0.
func (r *harness) emitter(channel string, i int) EmitterInfo {
	for _, e := range r.m.Emitters() {
		if e.Channel == channel {
			if i == 0 {
				return e
			}
			i--
		}
	}
	require.Fail(r.t, "no such emitter", "%s %d", channel, i)
	return EmitterInfo{}
}

// assignOwner assigns an emitter to n1, which begins a new epoch, and returns its new state.
func (r *harness) assignOwner(e EmitterInfo) EmitterInfo {
	r.apply(command.Assign{Items: []command.Assignment{{
		EmitterRef: e.EmitterRef,
		Node:       "n1",
		IfEpoch:    e.Epoch,
	}}})
	e, _ = r.m.Emitter(e.EmitterRef)
	return e
}

// report applies outcomes in the name of the owner and the epoch that e shows.
func (r *harness) report(e EmitterInfo, outcomes ...command.Outcome) command.Status {
	res, err := command.DecodeOutcomesResult(r.apply(command.Outcomes{
		EmitterRef: e.EmitterRef,
		Epoch:      e.Epoch,
		Node:       e.Owner,
		Outcomes:   outcomes,
	})[0])
	require.NoError(r.t, err)
	return res.Status
}

// ledger returns a row for each emitter of a channel. Removed emitters come last.
func (r *harness) ledger(channel string) []LedgerRow { return ledgerOf(r.t, r.m, channel) }

func ledgerOf(t require.TestingT, m *Machine, channel string) (rows []LedgerRow) {
	b, ok := m.LedgerOf(channel)
	require.True(t, ok)
	for _, r := range b.Rows {
		rows = append(rows, r.LedgerRow)
	}
	return rows
}

// allLetters returns the open dead letters and poison of every emitter.
func allLetters(m *Machine) []FailedDelivery { return m.DeadLetters("", "", "") }

// dumpOf returns the whole stored state as text, for comparing two machines.
func dumpOf(t require.TestingT, m *Machine) string {
	var b bytes.Buffer
	require.NoError(t, m.Dump(&b))
	return b.String()
}

// reopen writes a checkpoint and opens a second machine from it, as a restart would. Some tests call it early and drop
// the result, so that a later change reaches the next checkpoint only if it marks its rows as changed.
func (r *harness) reopen() *Machine {
	require.NoError(r.t, r.m.Checkpoint())
	m, err := Open(&memStore{head: r.store.head, rows: maps.Clone(r.store.rows)}, Config{})
	require.NoError(r.t, err)
	return m
}

// positions returns the positions of count events in the entry at index, from the ordinal first on.
func positions(index uint64, first, count uint32) (all []event.Position) {
	for i := range count {
		all = append(all, event.Position{Index: index, Ordinal: first + i})
	}
	return all
}

func bytesReader(b []byte) io.Reader { return bytes.NewReader(b) }

// Dump writes every row in order, one per line. Equal states produce identical dumps (I4).
func (m *Machine) Dump(w io.Writer) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	s := m.mu.state
	s.flush()

	bw := bufio.NewWriter(w)
	fmt.Fprintf(bw, "index %d term %d\n", s.index, s.term)

	var line []byte
	for r := range s.allRows {
		line = append(append(line[:0], table(r.Table).String()...), ' ')
		line = append(hex.AppendEncode(line, r.Key), ' ')
		line = append(hex.AppendEncode(line, r.Value), '\n')
		if _, err := bw.Write(line); err != nil {
			return fmt.Errorf("dump: %w", err)
		}
	}
	return bw.Flush()
}
