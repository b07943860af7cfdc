//go:build !linux

package listen

// refuseConnections does nothing, because only Linux can refuse connections to a socket that is still open.
func refuseConnections(uintptr) {}
