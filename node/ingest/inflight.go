package ingest

import (
	"sync"

	"penstock/fsm"
	"penstock/node/storage/retention"
)

// inFlight counts the bytes that this node has proposed for producers, until their results arrive.
type inFlight struct {
	// mu also covers the capacity check, so that two requests cannot reserve the same free space.
	mu        sync.Mutex
	all       int64
	byChannel map[uint64]int64
}

// reserveCapacity counts a command as in flight if checkCapacity allows it. After success the caller must call
// releaseCapacity.
func (s *Service) reserveCapacity(ch fsm.ChannelInfo, demand retention.Demand, backlog backlogRule) error {
	f := &s.inFlight
	f.mu.Lock()
	defer f.mu.Unlock()

	demand.OwnInFlight = f.byChannel[ch.Index]
	demand.OthersInFlight = f.all - demand.OwnInFlight
	if err := s.checkCapacity(ch, demand, backlog); err != nil {
		return err
	}

	f.all += demand.Bytes
	f.byChannel[ch.Index] += demand.Bytes
	return nil
}

func (s *Service) releaseCapacity(ch fsm.ChannelInfo, bytes int64) {
	f := &s.inFlight
	f.mu.Lock()
	defer f.mu.Unlock()
	f.all -= bytes
	f.byChannel[ch.Index] -= bytes
	if f.byChannel[ch.Index] == 0 {
		delete(f.byChannel, ch.Index)
	}
}
