package hraft

import (
	"io"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/peer"
)

// installIdleTimeout is how long a snapshot transfer may make no progress.
const installIdleTimeout = 5 * time.Second

// withIdleTimeout makes a snapshot installation fail if its sender stops sending. Raft reads a snapshot on its main
// goroutine without a deadline, and meanwhile the node neither votes nor hears another leader. The connection ends by
// itself if the leader loses power, but not if it is blocked on its disk, because it then still sends pulses.
func (t *Transport) withIdleTimeout(rpc raft.RPC, conn *trackedConn) raft.RPC {
	req, ok := rpc.Command.(*raft.InstallSnapshotRequest)
	if !ok || rpc.Reader == nil {
		return rpc
	}

	leader := string(t.DecodePeer(req.Addr))
	rpc.Reader = &idleTimeoutReader{
		Reader:   rpc.Reader,
		progress: func() uint64 { return peer.Progress(conn.Conn) },
		giveUp:   func() { t.stream.Drop(leader) },
	}
	return rpc
}

// idleTimeoutReader calls giveUp when a single Read has waited too long without any progress of the connection, and giveUp
// must unblock that Read. The time between reads does not count.
type idleTimeoutReader struct {
	io.Reader
	progress func() uint64 // see peer.Progress
	giveUp   func()
}

func (r *idleTimeoutReader) Read(p []byte) (int, error) {
	returned := make(chan struct{})
	defer close(returned)

	before := r.progress()
	defer time.AfterFunc(installIdleTimeout, func() { r.watch(before, returned) }).Stop()
	return r.Reader.Read(p)
}

// watch lets a late Read go on for as long as data keeps arriving, because a whole chunk takes long on a slow link.
func (r *idleTimeoutReader) watch(before uint64, returned <-chan struct{}) {
	for now := r.progress(); now != before; before, now = now, r.progress() {
		select {
		case <-returned:
			return
		case <-time.After(installIdleTimeout):
		}
	}
	r.giveUp()
}

// pauseWhenStalledReader pauses an outgoing snapshot while the local disk hangs. Otherwise the receiver
// would keep reading and take no part in an election.
type pauseWhenStalledReader struct {
	io.Reader
	silent func() bool
}

func (r *pauseWhenStalledReader) Read(p []byte) (int, error) {
	for since := time.Now(); r.silent(); time.Sleep(awaitPause) {
		if time.Since(since) > installIdleTimeout { // the receiver has given up
			return 0, errSilent
		}
	}
	return r.Reader.Read(p)
}
