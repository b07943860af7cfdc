//go:build linux

package control

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
)

// Connection is one end of a TCP connection.
type Connection struct{ Local, Remote netip.AddrPort }

// Connections lists the established TCP connections of a host.
func (n *Network) Connections(ctx context.Context, host string) ([]Connection, error) {
	out, err := tool(ctx, "nsenter", "--net=/run/netns/"+n.Namespace(host), "ss", "--no-header", "--tcp", "--numeric", "state", "established")
	if err != nil {
		return nil, err
	}

	var connections []Connection
	for line := range strings.Lines(out) {
		// The two addresses follow the lengths of the two queues.
		fields := strings.Fields(line)
		if len(fields) != 4 {
			continue
		}

		local, localErr := netip.ParseAddrPort(fields[2])
		remote, remoteErr := netip.ParseAddrPort(fields[3])
		if err := errors.Join(localErr, remoteErr); err != nil {
			return nil, fmt.Errorf("list the connections of %s: %w", host, err)
		}
		connections = append(connections, Connection{Local: local, Remote: remote})
	}
	return connections, nil
}
