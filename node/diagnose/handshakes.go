package diagnose

import (
	"net/netip"
	"strings"
	"sync"

	"penstock/internal/limit/unauthenticated"
)

// maxSenders limits the addresses that a node remembers.
const maxSenders = 4096

// senders remembers the channel to which each address has last sent events, because a failed handshake names no channel.
// It is safe for concurrent use.
type senders struct {
	mu       sync.Mutex
	channels map[netip.Addr]string
}

// NoteSender remembers that a request with events from remote, an IP address with a port, has succeeded. It is cheap.
func (s *Service) NoteSender(remote, channel string) {
	from, err := netip.ParseAddrPort(remote)
	if err != nil {
		return
	}

	s.senders.mu.Lock()
	defer s.senders.mu.Unlock()
	if s.senders.channels[from.Addr()] == channel {
		return
	}

	if s.senders.channels == nil || len(s.senders.channels) >= maxSenders {
		// Start over. Active senders are added again by their next request.
		s.senders.channels = map[netip.Addr]string{}
	}

	// Copy the name, because it is a part of the request line.
	s.senders.channels[from.Addr()] = strings.Clone(channel)
}

// NoteFailedHandshake counts a rejection for the channel to which the address of remote has last sent events, if any.
func (s *Service) NoteFailedHandshake(remote string) {
	from, _ := netip.ParseAddrPort(remote) // the zero address has no channel
	s.senders.mu.Lock()
	channel, ok := s.senders.channels[from.Addr()]
	s.senders.mu.Unlock()
	if ok {
		s.NoteRejection(Rejection{Channel: channel, Reason: reasonHandshake, Caller: unauthenticated.Address(remote)})
	}
}
