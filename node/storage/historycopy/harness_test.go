package historycopy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"penstock/cluster"
	"penstock/cluster/replica"
	"penstock/internal/vfs/memfs"
	"penstock/wal"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	// The cluster's log ends at lastIndex, and readers may begin at startHorizon. A new node's log begins after label.
	startHorizon, label, lastIndex = 10, 100, 110

	// A few entries fill a segment.
	segmentBytes, entryBytes = 32 << 10, 4000
)

// world is a cluster whose nodes have real logs, and call each other directly. Change its fields only while no Copier runs.
type world struct {
	t       *testing.T
	nodes   []*testNode
	horizon uint64
	changed chan struct{}
	termOf  func(index uint64) uint64

	// beforeResponse runs when a node has served a request, and before the caller gets the response. It may be nil.
	beforeResponse func(method string)

	mu     sync.Mutex
	donors []string // the nodes that were asked for an offer, in order
}

func inWorld(t *testing.T, test func(t *testing.T, w *world)) {
	synctest.Test(t, func(t *testing.T) {
		test(t, &world{t: t, horizon: startHorizon, changed: make(chan struct{}), termOf: func(index uint64) uint64 { return 1 + index/25 }})
	})
}

// runInWorld is like inWorld, but for a subtest.
func runInWorld(t *testing.T, name string, test func(t *testing.T, w *world)) {
	t.Run(name, func(t *testing.T) { inWorld(t, test) })
}

func (w *world) Horizon() uint64          { return w.horizon }
func (w *world) Changed() <-chan struct{} { return w.changed }

func (w *world) entry(index uint64) *raft.Log {
	return &raft.Log{Index: index, Term: w.termOf(index), Data: bytes.Repeat([]byte{byte(index)}, entryBytes)}
}

func (w *world) asked() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return append([]string(nil), w.donors...)
}

// testNode is the log and the cluster of one Copier.
type testNode struct {
	*wal.Log
	w        *world
	id       string
	disk     *memfs.FS
	copier   *Copier
	handlers map[string]func(context.Context, string, []byte) ([]byte, error)

	leads, unreachable, unreported, distrusted, uninformed, lags, full bool

	damaged    map[uint64]bool
	erasureDue uint64
	soleUpTo   uint64 // as the cluster reports it
	heldFrom   uint64 // a backup holds the entries from this one on, unless it is 0
}

// founder adds a node with the whole log.
func (w *world) founder(id string) *testNode { return w.add(id, 0) }

// joiner adds a node whose log began with a snapshot.
func (w *world) joiner(id string) *testNode { return w.add(id, label) }

func (w *world) add(id string, base uint64) *testNode {
	n := &testNode{w: w, id: id, disk: memfs.New(), handlers: map[string]func(context.Context, string, []byte) ([]byte, error){}}
	w.nodes = append(w.nodes, n)
	n.start()

	if base > 0 {
		require.NoError(w.t, n.Reset(base, w.termOf(base)))
	}
	for index := base + 1; index <= lastIndex; index++ {
		require.NoError(w.t, n.StoreLog(w.entry(index)))
	}
	return n
}

func (n *testNode) start() {
	discard := slog.New(slog.DiscardHandler)
	log, err := wal.Open("/wal", wal.Config{FS: n.disk, SegmentBytes: segmentBytes, Logger: discard})
	require.NoError(n.w.t, err)
	n.w.t.Cleanup(func() { require.NoError(n.w.t, log.Close()) })

	n.Log = log
	n.copier = New(Deps{
		NodeID:     n.id,
		Log:        n,
		Cluster:    n,
		State:      n.w,
		Logger:     discard,
		HasSpace:   func() bool { return !n.full },
		ErasureDue: func() uint64 { return n.erasureDue },
		Trusts:     func(m cluster.Member) bool { return !n.uninformed && !n.w.node(m.ID).distrusted },
		Informed:   func() bool { return !n.uninformed },
	})
}

// cutPower restarts the node with only the data that it has synced.
func (n *testNode) cutPower() {
	n.disk = n.disk.CrashClone(1, 0)
	n.start()
}

func (w *world) node(id string) *testNode {
	for _, n := range w.nodes {
		if n.id == id {
			return n
		}
	}
	panic("no node " + id)
}

func (n *testNode) first() uint64 { return n.Stats().First }

// step requires that one step copies something.
func (n *testNode) step() {
	n.w.t.Helper()
	copied, err := n.copier.Step(n.w.t.Context())
	require.NoError(n.w.t, err)
	require.True(n.w.t, copied)
}

// copyAll takes steps until one copies nothing, and returns its error.
func (n *testNode) copyAll() error {
	for range lastIndex {
		if copied, err := n.copier.Step(n.w.t.Context()); !copied {
			return err
		}
	}
	return errors.New("the copy has taken more steps than the log has entries")
}

// requireLogFrom requires that the node's log begins at first, and equals the cluster's, including the term of its base.
func (n *testNode) requireLogFrom(first uint64) {
	t := n.w.t
	t.Helper()

	base, term := n.Base()
	require.Equal(t, replica.Position{Index: first - 1, Term: n.w.termOf(first - 1)}, replica.Position{Index: base, Term: term})

	for index := first; index <= lastIndex; index++ {
		var got raft.Log
		require.NoError(t, n.Log.GetLog(index, &got))
		require.Equal(t, n.w.termOf(index), got.Term, "entry %d", index)
		require.Equal(t, n.w.entry(index).Data, got.Data, "entry %d", index)
	}
}

func (n *testNode) GetLog(index uint64, out *raft.Log) error {
	if n.damaged[index] {
		return &wal.DamageError{Index: index}
	}
	return n.Log.GetLog(index, out)
}

func (n *testNode) KeepsUp() bool { return !n.lags }

func (n *testNode) Members() (members []cluster.Member) {
	for _, m := range n.w.nodes {
		log := m.Stats()
		members = append(members, cluster.Member{ID: m.id, Leader: m.leads, Reachable: !m.unreachable && !m.unreported, BaseIndex: log.BaseIndex, LastIndex: log.Last, SoleUpTo: m.soleUpTo})
	}
	return members
}

func (n *testNode) Handle(method string, serve func(context.Context, string, []byte) ([]byte, error)) {
	n.handlers[method] = serve
}

func (n *testNode) Call(ctx context.Context, id, method string, body []byte) ([]byte, error) {
	if method == string(offerMethod) {
		n.w.mu.Lock()
		n.w.donors = append(n.w.donors, id)
		n.w.mu.Unlock()
	}

	if n.w.node(id).unreachable {
		return nil, fmt.Errorf("%s is unreachable", id)
	}

	response, err := n.w.node(id).handlers[method](ctx, n.id, body)
	if n.w.beforeResponse != nil {
		n.w.beforeResponse(method)
	}
	return response, err
}

func (n *testNode) ReadLogOf(_ context.Context, id string, first uint64, last replica.Position) (entries []*raft.Log, err error) {
	for index := first; index <= last.Index; index++ {
		if e := new(raft.Log); n.w.node(id).GetLog(index, e) == nil {
			entries = append(entries, e)
		}
	}

	if len(entries) == 0 || entries[len(entries)-1].Index != last.Index || entries[len(entries)-1].Term != last.Term {
		return nil, fmt.Errorf("the peer lacks entry %d of term %d", last.Index, last.Term)
	}
	return entries, nil
}

func (n *testNode) ReleaseCopies(index uint64, drop func(below uint64)) (held bool) {
	if held = n.heldFrom > 0 && n.heldFrom < index; held {
		index = n.heldFrom
	}
	drop(index)
	return held
}
