//go:build !linux

package load

import (
	"io"
	"net"
)

// drop skips the next n bytes of a connection.
func drop(conn *net.TCPConn, n int64) error {
	_, err := io.CopyN(io.Discard, conn, n)
	return err
}
