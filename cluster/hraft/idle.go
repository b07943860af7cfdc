package hraft

import (
	"io"
	"time"

	"github.com/hashicorp/raft"
)

// installPatience is how long a leader that sends a snapshot may send nothing of it.
const installPatience = 5 * time.Second

// withIdleTimeout has an installation fail when its sender falls silent. Raft reads a snapshot on its main
// goroutine and without a deadline: as long as it sits there the node neither votes nor hears another
// leader. A leader that lost power is found by keep-alive (listener.go); one that is stopped, or hangs on
// its disk, has a kernel that goes on responding.
func (t *Transport) withIdleTimeout(rpc raft.RPC) raft.RPC {
	req, ok := rpc.Command.(*raft.InstallSnapshotRequest)
	if !ok || rpc.Reader == nil {
		return rpc
	}
	leader := string(t.DecodePeer(req.Addr))
	rpc.Reader = &idleTimeoutReader{Reader: rpc.Reader, giveUp: func() { t.stream.Drop(leader) }}
	return rpc
}

// idleTimeoutReader calls giveUp, which is to end the read, when one takes too long. How long the reader of
// it takes does not matter.
type idleTimeoutReader struct {
	io.Reader
	giveUp func()
}

func (r *idleTimeoutReader) Read(p []byte) (int, error) {
	defer time.AfterFunc(installPatience, r.giveUp).Stop()
	return r.Reader.Read(p)
}

// pauseWhenStalledReader pauses an outgoing snapshot while the local disk hangs. Otherwise the receiver
// would keep reading and take no part in an election.
type pauseWhenStalledReader struct {
	io.Reader
	silent func() bool
}

func (r *pauseWhenStalledReader) Read(p []byte) (int, error) {
	for since := time.Now(); r.silent(); time.Sleep(awaitPause) {
		if time.Since(since) > installPatience { // the receiver has given up
			return 0, errSilent
		}
	}
	return r.Reader.Read(p)
}
