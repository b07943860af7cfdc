package cluster

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/cluster/clock"
	"penstock/cluster/gossip"
	"penstock/cluster/hraft"
	"penstock/cluster/replica"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/wait"
	"penstock/internal/waitlock"
)

// These name the force argument of Demote and Remove.
const (
	withForce    = true
	withoutForce = false
)

// These tell replica.OpenPeers and hraft.OpenStable whether their file may be missing.
const (
	freshDir    = true
	existingDir = false
)

// memLog is an in-memory Log that outlives a Cluster, like a disk. It keeps the relevant parts of package wal's
// contract.
type memLog struct {
	mu       sync.Mutex
	base     uint64
	baseTerm uint64
	entries  []raft.Log // entries[i] has index base+1+i
	floor    uint64
	allowed  uint64
	stall    chan struct{} // StoreLogs waits for it
	cut      chan struct{} // DeleteRange waits for it
	resets   int
	deleted  uint64 // highest index ever dropped from the front

	fsync    atomic.Int64 // the nanoseconds that each StoreLogs takes
	observed atomic.Int64 // the latest duration given to ObserveFsync
}

func (l *memLog) FirstIndex() (uint64, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.base == 0 && len(l.entries) == 0 {
		return 0, nil
	}
	return l.base + 1, nil
}

func (l *memLog) LastIndex() (uint64, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.base + uint64(len(l.entries)), nil
}

func (l *memLog) GetLog(index uint64, e *raft.Log) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if index <= l.base || index > l.base+uint64(len(l.entries)) {
		return raft.ErrLogNotFound
	}
	*e = l.entries[index-l.base-1]
	return nil
}

func (l *memLog) StoreLog(e *raft.Log) error { return l.StoreLogs([]*raft.Log{e}) }

func (l *memLog) StoreLogs(entries []*raft.Log) error {
	l.mu.Lock()
	stall := l.stall
	l.mu.Unlock()
	if stall != nil {
		<-stall
	}
	time.Sleep(l.FsyncTime())

	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range entries {
		if e.Index != l.base+uint64(len(l.entries))+1 {
			return fmt.Errorf("gap: %d after %d", e.Index, l.base+uint64(len(l.entries)))
		}
		l.entries = append(l.entries, *e)
	}
	return nil
}

func (l *memLog) DeleteRange(from, to uint64) error {
	l.mu.Lock()
	cut := l.cut
	l.mu.Unlock()
	if cut != nil {
		<-cut
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	last := l.base + uint64(len(l.entries))
	switch {
	case from == hraft.PrefixStart:
		l.allowed = max(l.allowed, min(to, max(last, 1)-1))
		l.dropLocked()
	case from <= l.base+1 && to >= last: // whole
		l.entries = nil
	case to >= last:
		l.entries = l.entries[:from-l.base-1]
	default:
		l.allowed = max(l.allowed, to)
		l.dropLocked()
	}
	return nil
}

// CutAt and GiveUp are for recovering a node.
func (l *memLog) CutAt(index, _ uint64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries = l.entries[:index-l.base-1]
	return nil
}

func (l *memLog) GiveUp() error { return nil }

// A memLog is always durable and never damaged.
func (l *memLog) AppendLogs(entries []*raft.Log) error       { return l.StoreLogs(entries) }
func (l *memLog) Durable() uint64                            { return math.MaxUint64 }
func (l *memLog) WaitDurable(uint64, <-chan struct{}) error  { return nil }
func (l *memLog) ObserveFsync(took time.Duration)            { l.observed.Store(int64(took)) }
func (l *memLog) FsyncTime() time.Duration                   { return time.Duration(l.fsync.Load()) }
func (l *memLog) Unsynced() time.Duration                    { return 0 }
func (l *memLog) GetHead(i uint64, e *raft.Log) (int, error) { return 0, l.GetLog(i, e) }
func (l *memLog) Damage() []replica.LogDamage                { return nil }
func (l *memLog) Repair([]*raft.Log) error                   { return nil }
func (l *memLog) LeaveHoles(uint64) error                    { return nil }
func (l *memLog) Recovered() (uint64, bool)                  { return 0, false }
func (l *memLog) Recheck(context.Context, uint64) error      { return nil }
func (l *memLog) Scrub(context.Context, time.Duration) error { return nil }

func (l *memLog) SizeFrom(index uint64) (size int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := len(l.entries) - 1; i >= 0 && l.entries[i].Index >= index; i-- {
		size += int64(len(l.entries[i].Data)) + 64
	}
	return size
}

// dropLocked drops the entries at the front that both Raft and the floor have released.
func (l *memLog) dropLocked() {
	end := min(l.allowed+1, max(l.floor, 1)-1) // first index that stays
	if end <= l.base+1 {
		return
	}

	n := end - 1 - l.base
	l.baseTerm = l.entries[n-1].Term
	l.entries = append([]raft.Log(nil), l.entries[n:]...)
	l.base = end - 1
	l.deleted = l.base
}

func (l *memLog) Base() (uint64, uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.base, l.baseTerm
}

func (l *memLog) Reset(index, term uint64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.base, l.baseTerm, l.entries = index, term, nil
	l.resets++
	return nil
}

func (l *memLog) SetFloor(index uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.floor = max(l.floor, index)
	l.dropLocked()
}

// toySM is a state machine that keeps the list of applied commands, and a floor. A command "floor:N" raises
// the floor, and the command "poison" cannot be applied.
type toySM struct {
	mu      sync.Mutex
	state   toyState
	applies int
	owners  uint64
	stall   waitlock.Mutex // a test locks it to keep entries from being applied

	checkpoint func() // stands for the disk; may be nil

	// afterOwnersRead is called once, between reading the next OwnersIndex and returning it.
	afterOwnersRead atomic.Pointer[func()]
}

// OwnersIndex implements StateMachine: a command "owners" moves an emitter.
func (t *toySM) OwnersIndex() uint64 {
	t.mu.Lock()
	index := t.owners
	t.mu.Unlock()

	if stall := t.afterOwnersRead.Swap(nil); stall != nil {
		(*stall)()
	}
	return index
}

type toyState struct {
	Index, Term uint64
	Stamp       int64
	Commands    []string
	Floor       uint64
}

type toyEntry struct {
	Stamp    int64
	Commands [][]byte
}

func toyAppendEntry(dst []byte, stamp int64, commands [][]byte) []byte {
	b, _ := json.Marshal(toyEntry{stamp, commands})
	return append(dst, b...)
}

func (s *toySM) Apply(index, term uint64, data []byte) ([][]byte, error) {
	s.stall.Lock()
	defer s.stall.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()

	if index <= s.state.Index {
		return nil, nil
	}

	var e toyEntry
	if err := json.Unmarshal(data, &e); err != nil {
		return nil, err
	}
	if e.Stamp < s.state.Stamp {
		return nil, fmt.Errorf("stamp went back from %d to %d", s.state.Stamp, e.Stamp)
	}

	s.applies++
	s.state.Index, s.state.Term, s.state.Stamp = index, term, e.Stamp
	results := make([][]byte, len(e.Commands))
	for i, c := range e.Commands {
		if string(c) == "poison" {
			return nil, errors.New("unknown command")
		}
		var f uint64
		if n, _ := fmt.Sscanf(string(c), "floor:%d", &f); n == 1 {
			s.state.Floor = max(s.state.Floor, f)
		}
		if string(c) == "owners" {
			s.owners = index
		}
		s.state.Commands = append(s.state.Commands, string(c))
		results[i] = binary.BigEndian.AppendUint64(nil, uint64(len(s.state.Commands)))
	}
	return results, nil
}

func (s *toySM) Applied() (uint64, uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state.Index, s.state.Term
}

func (s *toySM) Stamp() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state.Stamp
}

func (s *toySM) Checkpoint() error {
	if s.checkpoint != nil {
		s.checkpoint()
	}
	return nil
}

func (s *toySM) Floor() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return max(s.state.Floor, 1)
}

func (s *toySM) Horizon() uint64 { return s.Floor() }

func (s *toySM) commands() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return append([]string(nil), s.state.Commands...)
}

func (s *toySM) Restore(r io.Reader) error {
	var st toyState
	if err := json.NewDecoder(r).Decode(&st); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.state = st
	return nil
}

func (s *toySM) VerifySnapshot(r io.Reader) error { return json.NewDecoder(r).Decode(new(toyState)) }

func (s *toySM) Snapshot() (replica.Snapshot, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	b, err := json.Marshal(s.state)
	return &toySnapshot{s.state.Index, s.state.Term, b}, err
}

type toySnapshot struct {
	index, term uint64
	b           []byte
}

func (s *toySnapshot) Index() uint64 { return s.index }
func (s *toySnapshot) Term() uint64  { return s.term }
func (s *toySnapshot) Close() error  { return nil }
func (s *toySnapshot) WriteTo(w io.Writer) (int64, error) {
	n, err := io.Copy(w, bytes.NewReader(s.b))
	return n, err
}

// testNode is one node whose disk (directory, log, state) outlives its process (Cluster).
type testNode struct {
	t      *testing.T
	id     string
	dir    string
	cfg    Config
	log    *memLog
	sm     *toySM
	c      *Cluster
	fatals chan int
}

// newTestNodes makes n nodes n1..n that name each other as seeds, and starts none.
func newTestNodes(t *testing.T, n int) []*testNode {
	var nodes []*testNode
	var seeds []string
	for i := range n {
		node := newTestNode(t, fmt.Sprintf("n%d", i+1))
		nodes = append(nodes, node)
		seeds = append(seeds, node.cfg.GossipAddr)
	}
	for _, node := range nodes {
		node.cfg.Seeds = seeds
	}
	return nodes
}

// testKey is the key with which the nodes of a test authenticate each other.
var testKey = []byte("a key of thirty-two random bytes")

// newTestNode makes a node with an empty disk and no seeds. Instead of exiting, it sends the exit code to fatals.
func newTestNode(t *testing.T, id string) *testNode {
	n := &testNode{t: t, id: id, dir: filepath.Join(t.TempDir(), id), log: &memLog{}, sm: &toySM{}, fatals: make(chan int, 16)}
	n.cfg = Config{
		NodeID:        id,
		Name:          "test",
		DataDir:       n.dir,
		RaftAddr:      bubble.FreeAddr(t),
		GossipAddr:    bubble.FreeAddr(t),
		HTTPAdvertise: "http-" + id,
		Network:       bubble.Network(t),
		Clock:         testClock(),
		AppendEntry:   toyAppendEntry,
		InitCommands:  func(_ [16]byte, name string, _ uint64) [][]byte { return [][]byte{[]byte("init " + name)} },
		TrailingLogs:  1,
		Logger:        testLogger(id),
		GossipKeys:    [][]byte{testKey},
		Fatal:         func(code int, err error) { n.fatals <- code },
	}
	t.Cleanup(n.stop)
	return n
}

// testClock follows package time, so it is virtual in a bubble. clock.System asks the kernel.
func testClock() clock.Source {
	return clock.Source{Wall: time.Now, SinceBoot: func() time.Duration { return time.Since(time.Unix(0, 0)) }, Boot: "test"}
}

func testLogger(id string) *slog.Logger {
	if os.Getenv("CLUSTER_TEST_LOG") == "" {
		return slog.New(slog.DiscardHandler)
	}
	level := slog.LevelInfo
	if os.Getenv("CLUSTER_TEST_LOG") == "debug" {
		level = slog.LevelDebug
	}
	return slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: level}))
}

func (n *testNode) open() error {
	c, err := Open(n.cfg, n.log, n.sm)
	if err == nil {
		n.c = c
	}
	return err
}

func (n *testNode) start() {
	require.NoError(n.t, n.open(), "start %s", n.id)
}

// stop ends the node's process without Drain.
func (n *testNode) stop() {
	if n.c != nil {
		n.c.Close()
		n.c = nil
	}
}

// wipe loses the disk.
func (n *testNode) wipe() {
	require.NoError(n.t, os.RemoveAll(n.dir))
	n.log, n.sm = &memLog{}, &toySM{}
}

// pause belongs in every loop that generates load. Work takes no virtual time, so such a loop could stop the clock.
func pause() { time.Sleep(rand.N(20 * time.Millisecond)) }

// leaderOf returns a running node that believes it leads, or nil.
func leaderOf(nodes ...*testNode) *testNode {
	for _, n := range nodes {
		if n.c != nil && n.c.IsLeader() {
			return n
		}
	}
	return nil
}

func awaitLeader(t *testing.T, nodes ...*testNode) *testNode {
	t.Helper()
	var l *testNode
	wait.Until(t, 15*time.Second, func() bool {
		l = leaderOf(nodes...)
		return l != nil
	}, "no leader within 15 s")
	return l
}

// propose commits a command through this node, and fails the test if the first attempt does not succeed.
func (n *testNode) propose(t *testing.T, command string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	_, err := n.c.Propose(ctx, []byte(command))
	require.NoError(t, err)
}

// releaseEntriesBelow commits a command after which the state needs only the log entries from floor on. It stands for
// the delivery of all earlier events.
func (n *testNode) releaseEntriesBelow(t *testing.T, floor uint64) {
	t.Helper()
	n.propose(t, fmt.Sprintf("floor:%d", floor))
}

func startAll(nodes []*testNode) {
	for _, n := range nodes {
		n.start()
	}
}

// startStableCluster starts n nodes with long election timers, and waits until all follow one leader.
func startStableCluster(t *testing.T, n int) (nodes []*testNode, leader *testNode) {
	t.Helper()
	nodes = newTestNodes(t, n)
	useLongTimers(nodes)
	startAll(nodes)

	// A majority is enough for an election, so the last node may still be starting.
	wait.Until(t, time.Minute, func() bool {
		leader = leaderOf(nodes...)
		return leader != nil && !slices.ContainsFunc(nodes, func(n *testNode) bool {
			return !hasContact(leader, n.id) || n.c.Leader() != leader.id || len(n.sm.commands()) == 0
		})
	}, "the nodes do not all follow one leader")
	return nodes, leader
}

func otherNodes(nodes []*testNode, but *testNode) (others []*testNode) {
	for _, n := range nodes {
		if n != but {
			others = append(others, n)
		}
	}
	return others
}

// followerOf is the last of the nodes that do not lead.
func followerOf(nodes []*testNode, leader *testNode) *testNode {
	others := otherNodes(nodes, leader)
	return others[len(others)-1]
}

// awaitSameCommands waits until the nodes have applied the same commands.
func awaitSameCommands(t *testing.T, nodes ...*testNode) {
	t.Helper()
	wait.Until(t, 10*time.Second, func() bool {
		want := nodes[0].sm.commands()
		for _, n := range nodes[1:] {
			if !slices.Equal(n.sm.commands(), want) {
				return false
			}
		}
		return true
	}, "the nodes do not come to the same state")
}

func testRing(t testing.TB, keys ...[]byte) *gossip.Keyring {
	ring, err := gossip.NewKeyring(keys)
	require.NoError(t, err)
	return ring
}
