package cluster

import "slices"

// Seed is a node that responded at one of the addresses in Config.Seeds.
type Seed struct {
	ID   string
	Addr string
}

// noteSeeds records the seeds that run but are not members, for Status. After a restore they show that the operator has
// restored several nodes, or has not joined the others yet.
func (j *joiner) noteSeeds(ours *hello, responses []helloResponse) {
	members := newestConfig(ours, responses).Members

	var foreign, waiting []Seed
	for _, resp := range responses {
		if !slices.Contains(j.cfg.Seeds, resp.addr) {
			continue
		}
		switch {
		case resp.foreign:
			foreign = append(foreign, Seed{ID: resp.Self.ID, Addr: resp.addr})
		case resp.err == nil && j.waitsToBeJoined(resp.Self.ID, members):
			waiting = append(waiting, Seed{ID: resp.Self.ID, Addr: resp.addr})
		}
	}

	st := &j.view.st
	st.Lock()
	defer st.Unlock()
	st.foreignSeeds = foreign
	st.waitingSeeds = waiting
}

// waitsToBeJoined reports whether another node that runs is missing from the members.
func (j *joiner) waitsToBeJoined(id string, members []string) bool {
	if len(members) == 0 {
		return false // there is no cluster to join yet
	}
	// A node that was removed is about to exit.
	return id != j.cfg.NodeID && !hasName(members, id) && !j.net.isRemoved(id)
}
