package cluster

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/cluster/replica"
	"penstock/internal/vnet"
)

// interceptedLog lets a test delay or fail single calls of a log. Each hook may be nil.
type interceptedLog struct {
	replica.Log
	beforeGet    func(index uint64) error
	beforeHead   func(index uint64)
	beforeStore  func(last uint64) error
	aroundDelete func(from uint64, do func() error) error
}

func (l interceptedLog) GetLog(index uint64, e *raft.Log) error {
	if l.beforeGet != nil {
		if err := l.beforeGet(index); err != nil {
			return err
		}
	}
	return l.Log.GetLog(index, e)
}

func (l interceptedLog) GetHead(index uint64, e *raft.Log) (int, error) {
	if l.beforeHead != nil {
		l.beforeHead(index)
	}
	return l.Log.GetHead(index, e)
}

func (l interceptedLog) StoreLogs(entries []*raft.Log) error {
	if l.beforeStore != nil {
		if err := l.beforeStore(entries[len(entries)-1].Index); err != nil {
			return err
		}
	}
	return l.Log.StoreLogs(entries)
}

func (l interceptedLog) DeleteRange(from, to uint64) error {
	do := func() error { return l.Log.DeleteRange(from, to) }
	if l.aroundDelete == nil {
		return do()
	}
	return l.aroundDelete(from, do)
}

// startWithLog starts the node on another log than its memLog.
func (n *testNode) startWithLog(log replica.Log) {
	c, err := Open(n.cfg, log, n.sm)
	require.NoError(n.t, err, "start %s", n.id)
	n.c = c
}

// startWithRoomUpTo starts the node on a disk that is full once the log has reached index, until makeRoom is called.
func (n *testNode) startWithRoomUpTo(index uint64) (makeRoom func()) {
	var freed atomic.Bool
	n.startWithLog(interceptedLog{Log: n.log, beforeStore: func(last uint64) error {
		if last > index && !freed.Load() {
			return syscall.ENOSPC
		}
		return nil
	}})
	return func() { freed.Store(true) }
}

func lastIndexIn(log raft.LogStore) uint64 {
	last, _ := log.LastIndex()
	return last
}

// partitions cuts the connections to the Raft port between pairs of nodes.
type partitions struct {
	cuts sync.Map // the set of cut routes
}

type route struct{ fromID, toAddr string }

// newPartitions must be called before the nodes start.
func newPartitions(nodes ...*testNode) *partitions {
	p := &partitions{}
	for _, n := range nodes {
		n.cfg.Network = partitionedNetwork{Network: n.cfg.Network, partitions: p, from: n.id}
	}
	return p
}

func (p *partitions) separate(a *testNode, others ...*testNode) {
	for _, b := range others {
		p.cuts.Store(route{a.id, b.cfg.RaftAddr}, nil)
		p.cuts.Store(route{b.id, a.cfg.RaftAddr}, nil)
	}
}

// mute cuts only the connections that a opens, so it still responds to the others.
func (p *partitions) mute(a *testNode, others ...*testNode) {
	for _, b := range others {
		p.cuts.Store(route{a.id, b.cfg.RaftAddr}, nil)
	}
}

func (p *partitions) reconnect(a *testNode, others ...*testNode) {
	for _, b := range others {
		p.cuts.Delete(route{a.id, b.cfg.RaftAddr})
		p.cuts.Delete(route{b.id, a.cfg.RaftAddr})
	}
}

type partitionedNetwork struct {
	vnet.Network
	partitions *partitions
	from       string
}

func (n partitionedNetwork) Dial(ctx context.Context, d *net.Dialer, addr string) (net.Conn, error) {
	conn, err := n.Network.Dial(ctx, d, addr)
	if err != nil {
		return nil, err
	}
	return partitionedConn{Conn: conn, partitions: n.partitions, route: route{n.from, addr}}, nil
}

type partitionedConn struct {
	net.Conn
	partitions *partitions
	route      route
}

func (c partitionedConn) Write(p []byte) (int, error) {
	if _, cut := c.partitions.cuts.Load(c.route); cut {
		c.Close()
		return 0, net.ErrClosed
	}
	return c.Conn.Write(p)
}
