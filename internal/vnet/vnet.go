// Package vnet is a node's interface to the network, as package vfs is its interface to the disk. The simulator replaces
// both.
package vnet

import (
	"context"
	"net"
)

// Network opens sockets. Addresses are host:port. Its methods may be called from several goroutines.
type Network interface {
	// Listen opens a TCP port. The listener's address is a *net.TCPAddr.
	Listen(cfg net.ListenConfig, addr string) (net.Listener, error)
	// ListenPacket opens a UDP port.
	ListenPacket(addr string) (net.PacketConn, error)
	// Dial opens a TCP connection within the dialer's timeout.
	Dial(ctx context.Context, d *net.Dialer, addr string) (net.Conn, error)
}

// OS is the operating system's network.
var OS Network = osNetwork{}

type osNetwork struct{}

func (osNetwork) Listen(cfg net.ListenConfig, addr string) (net.Listener, error) {
	return cfg.Listen(context.Background(), "tcp", addr)
}

func (osNetwork) ListenPacket(addr string) (net.PacketConn, error) {
	return net.ListenPacket("udp", addr)
}

func (osNetwork) Dial(ctx context.Context, d *net.Dialer, addr string) (net.Conn, error) {
	return d.DialContext(ctx, "tcp", addr)
}
