package hraft

import (
	"errors"

	"penstock/cluster/peer"

	"github.com/hashicorp/raft"
)

// The library keeps its connections until they fail, and backs off after each failure. Closing them for a rotation
// would delay heartbeats and abort snapshots. Instead, a retired connection rejects the next request before sending
// any of it. The library drops the connection, and skipRetired retries the request at once. A pipeline simply ends,
// and the library opens another. A connection that has died in the pool counts as retired too.

func (c *trackedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.responded.Store(true)
	return n, err
}

// Write rejects a new request on a retired connection. It treats the first write after a response as the start of a
// request.
func (c *trackedConn) Write(p []byte) (int, error) {
	if c.responded.Swap(false) && peer.Retired(c.Conn) {
		return 0, peer.ErrRetired
	}
	return c.Conn.Write(p)
}

// skipRetired retries an RPC until the pool has no retired connection left.
func skipRetired(send func() error) error {
	for range KeptConnections {
		if err := send(); !errors.Is(err, peer.ErrRetired) {
			return err
		}
	}
	return send()
}

// TimeoutNow implements raft.Transport.
func (t *Transport) TimeoutNow(id raft.ServerID, target raft.ServerAddress, args *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	return skipRetired(func() error { return t.NetworkTransport.TimeoutNow(id, target, args, resp) })
}

// isRetired reports whether a value in a log line of the library is peer.ErrRetired.
func isRetired(arg any) bool {
	err, _ := arg.(error)
	return errors.Is(err, peer.ErrRetired)
}
