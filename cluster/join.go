package cluster

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"penstock/cluster/datadir"
	"penstock/cluster/repair"
	"penstock/cluster/replica"
	"penstock/cluster/uid"
	"penstock/internal/loop"
	"penstock/internal/vfs"
)

// Raft is safe only if a node remembers its votes and the entries that it has acknowledged. A node that comes back with an
// empty disk, or with an old copy of its directory, has forgotten both. It could vote twice in one term, or help to elect a
// leader that lacks a committed entry.
//
// The node cannot detect this by checking its own files, because an empty directory and an old copy are both perfectly
// consistent. So the other nodes remember three things about it, and compare them when it says hello:
//
//   - The random id of its data directory, which reveals a new disk.
//   - Its incarnation, a number that rises with each start, which reveals a copy from before an earlier start.
//   - The end of its log, which reveals a log that has become shorter.
//
// Raft starts only after a majority of the voters, this node included, has responded in one round, and no response
// contradicts the directory or the incarnation. If one does, the node must never vote under its old voter id again. It takes a
// new id if a certificate proves its name and it isn't the only voter (rejoin.go), and otherwise exits. A shorter log only
// puts the node in doubt, which normally keeps it from voting until it has caught up (vote.go).
//
// The check relies on a peer that has met the node, so a wiped node goes unnoticed if none of those peers responds.

const (
	joinInterval       = 250 * time.Millisecond // between rounds before Raft runs
	helloInterval      = 5 * time.Second        // between rounds once Raft runs and has a leader
	leaderlessInterval = time.Second            // between rounds while Raft has no leader

	// previousAddressTimeout limits the wait for a response from this node's previous address, which an unrelated process
	// may be using by now.
	previousAddressTimeout = 10 * time.Second
)

// joiner exchanges hellos with the other nodes. It takes a node from its start to phaseRunning, and then
// keeps the addresses of its peers up to date.
type joiner struct {
	*base
	net       *network
	gossip    *gossiper
	repair    *repair.Repairer
	startRaft func() error
	boot      uid.ID // identifies this process
	opened    time.Time

	// Only the goroutine of run uses these.
	claimed    bool   // this start has its own incarnation
	outdated   string // a peer's evidence that the directory is an old copy, until the voter id is renewed
	removal    sync.Once
	remembered replica.RememberedEnd
	obstacle   obstacleCheck
}

// run exchanges rounds of hellos until ctx ends. An error from a round ends the process. Startup goes like this:
//
//	no state: ask all seeds ── any has state ──> take its cluster id ──┐
//	             │ all empty, same seeds, we are the smallest          │
//	             └──> write a new cluster id and the first entry ──────┤
//	state: ────────────────────────────────────────────────────────────┴─> a majority of the voters, itself included,
//	                                                                       has responded and none contradicts us ──> Raft
//
// An empty node bootstraps only if all seeds agree, so a wiped majority waits for the remaining nodes.
func (j *joiner) run(ctx context.Context) {
	for ctx.Err() == nil {
		pause := joinInterval
		if j.life.phase().started() {
			pause = helloInterval
			if j.view.leader() == "" {
				pause = leaderlessInterval
			}
		}

		if err := j.round(ctx); err != nil && ctx.Err() == nil {
			j.life.fatal(datadir.ExitCodeOf(err, datadir.ExitFailed), err)
			return
		}

		select {
		case <-time.After(pause):
		case <-j.gossip.news:
		case <-ctx.Done():
		}
	}
}

// round exchanges hellos with all known nodes and acts on their responses. An error ends the process.
func (j *joiner) round(ctx context.Context) error {
	responses := j.askAll(ctx)
	if ctx.Err() != nil {
		return nil
	}

	ours := j.ourHello()
	j.distrustRemoved(ours, responses)
	responses, err := j.filterResponses(ours, responses)
	if err != nil {
		return err
	}
	j.noteSeeds(ours, responses)

	// This directory may be a copy whose original still runs at the previous address, so give that process time to respond.
	if busy := j.silentAddress(responses); busy != "" && time.Since(j.opened) < previousAddressTimeout {
		j.life.waitingFor("a response from " + busy + ", this node's previous address")
		return nil
	}

	// Don't raise the incarnation until a peer has checked it. Otherwise an old copy of the directory could catch up with
	// the remembered number just by restarting.
	unchecked := !j.claimed && ours.HasState && len(peersWithState(ours, responses)) == 0
	if unchecked && quorumMissing(ours, responses) != "" {
		j.noteStanding(ours, responses)
		return j.startUp(ctx, ours, responses)
	}

	renewed, err := j.renewIfLost(ours, responses)
	if err == nil && !renewed {
		err = j.claimIncarnation(responses)
	}
	if vfs.IsNoSpace(err) {
		// Disk space may have been freed by the next round.
		j.life.waitingFor(err.Error())
		return nil
	}
	if err != nil {
		return err
	}
	if renewed {
		// The responses were about the old voter id, so another round is needed.
		return nil
	}

	if index, ok := removedAt(ours, responses); ok {
		j.removal.Do(func() { j.removed(index) })
		return nil
	}

	j.noteStanding(ours, responses)
	j.gossip.round(responses)
	if j.life.phase().started() {
		return nil
	}
	return j.startUp(ctx, ours, responses)
}

// startUp takes the next steps towards phaseRunning, as far as the responses allow.
func (j *joiner) startUp(ctx context.Context, ours *hello, responses []helloResponse) error {
	// If the log is shorter than a peer remembers, the doubt must be recorded before Raft can cast a vote.
	if err := j.compareEnd(); err != nil {
		return err
	}

	if ours.ClusterID.IsZero() {
		if err := j.findCluster(ctx, ours, responses); err != nil {
			return err
		}
		if ours = j.ourHello(); ours.ClusterID.IsZero() {
			return nil
		}
	}

	if missing := quorumMissing(ours, responses); missing != "" {
		j.life.waitingFor(missing)
		return nil
	}
	if displaced(ours, responses) && !ours.Self.NewVoter {
		j.life.waitingFor("a majority to confirm that this node's voter id was replaced")
		return nil
	}

	// Check for an old copy of the vote store now, because a repair or a fetched snapshot raises the stored term and would
	// hide it. If the check gives the node a new voter id, the responses no longer apply, and another round is needed.
	if err := j.replica.CheckTerm(); err != nil || j.replica.VoterID() != ours.Self.VoterID() {
		return err
	}

	if j.life.phase() == phaseRepairing {
		if err := j.repairLog(ctx, peersWithState(ours, responses)); err != nil {
			return err
		}
	}

	if j.life.phase() == phaseFetching {
		need, err := j.repair.FetchSnapshot(ctx, peersWithState(ours, responses))
		if err != nil {
			j.life.waitingFor(err.Error())
			return nil
		}
		j.life.enter(phaseFor[need])
	}

	// A repair or a fetch that has not finished is tried again in the next round.
	if j.life.phase() != phaseJoining {
		return nil
	}

	// The end of the log may have changed since the first check.
	if err := j.replica.CheckTerm(); err != nil || j.replica.VoterID() != ours.Self.VoterID() {
		return err
	}
	return j.startRaft()
}

// repairLog makes one attempt to leave phaseRepairing.
func (j *joiner) repairLog(ctx context.Context, nodes []string) error {
	lasted, _ := j.life.progress()
	waiting, err := j.repair.AtStartup(ctx, nodes, lasted < j.cfg.RepairPatience)
	if err != nil {
		return err
	}
	if waiting != "" {
		j.life.waitingFor(waiting)
		return nil
	}

	lasted, _ = j.life.progress()
	j.logger.Warn("the log is repaired as far as it can be", "took", lasted.Round(time.Millisecond).String(), "holes", j.replica.LostEntries())

	// These checks were put off while the log was damaged, because they depend on where it ends.
	need, err := j.replica.CheckState()
	if err != nil {
		return err
	}
	j.life.enter(phaseFor[need])
	return j.compareEnd()
}

// compareEnd checks the end of the log against the end that peers remember. A damaged log is checked after its repair.
func (j *joiner) compareEnd() error {
	if p := j.life.phase(); p != phaseJoining && p != phaseFetching {
		return nil
	}
	return j.replica.CompareEnd(j.remembered)
}

// peersWithState returns the sorted ids of the peers that responded and belong to the cluster.
func peersWithState(ours *hello, responses []helloResponse) (ids []string) {
	for _, resp := range responses {
		if resp.err == nil && resp.Self.ID != ours.Self.ID && !resp.ClusterID.IsZero() {
			ids = append(ids, resp.Self.ID)
		}
	}

	slices.Sort(ids)
	return slices.Compact(ids)
}

// filterResponses marks responses from other clusters as failed, and learns from the rest. It returns an error if they
// show that this node must not start.
func (j *joiner) filterResponses(ours *hello, responses []helloResponse) ([]helloResponse, error) {
	var rejected error // returned last, because a running process with our id is the more useful error
	for i := range responses {
		resp := &responses[i]
		if resp.err != nil {
			continue
		}

		switch {
		case resp.ClusterName != ours.ClusterName:
			resp.err = fmt.Errorf("belongs to cluster %q", resp.ClusterName)
		case slices.Contains(resp.Supersedes, ours.ClusterID) && !ours.ClusterID.IsZero():
			return nil, datadir.Foreign("this directory belongs to cluster %s, which was recovered as %s (node %s); bring the node back under a new id; %s",
				ours.ClusterID, resp.ClusterID, resp.Self.ID, datadir.KeepName)
		case !resp.ClusterID.IsZero() && !ours.ClusterID.IsZero() && resp.ClusterID != ours.ClusterID:
			j.net.reject("foreign", resp.Self.ID, fmt.Sprintf("node %s at %s belongs to another cluster named %q", resp.Self.ID, resp.addr, resp.ClusterName))
			resp.err = fmt.Errorf("belongs to another cluster, %s, named %q", resp.ClusterID, resp.ClusterName)
			resp.foreign = true
		case resp.Self.ID == ours.Self.ID && resp.Boot != j.boot:
			resp.err = j.sameID(ours, resp)
			if !j.life.phase().started() {
				return nil, resp.err
			}
		case resp.You != nil && resp.Self.ID != ours.Self.ID:
			switch {
			case resp.Unlike == "": // the peer's record matches this directory
				j.remembered.Add(resp.Self.ID, resp.You.LogEnd())
			case j.life.phase().started():
				// This node passed the check at its start and has not changed its disk since, so a peer cannot stop it now.
				j.net.reject("conflict", resp.Self.ID, fmt.Sprintf("node %s has a conflicting record of this node, which keeps running: %s", resp.Self.ID, resp.Unlike))
			case j.mayRenew() && resp.You.VoterID() == ours.Self.VoterID():
				// renewIfLost will take a new voter id.
				j.outdated = fmt.Sprintf("node %s says: %s", resp.Self.ID, resp.Unlike)
			default:
				rejected = fmt.Errorf("rejected by node %s: %w; bring the node back under a new id; %s",
					resp.Self.ID, datadir.Wiped("%s", resp.Unlike), datadir.KeepName)
				continue
			}
		}

		if resp.err == nil && resp.Self.ID != ours.Self.ID {
			resp.err = j.learnFrom(resp.hello)
		}
	}
	return responses, rejected
}

// claimIncarnation raises the incarnation once, after a round of hellos found no other process with this id and no
// later start. It must not happen sooner, because a copy of a running node's directory would then announce the higher
// number, and the peers would reject the original.
func (j *joiner) claimIncarnation(responses []helloResponse) error {
	if j.claimed {
		return j.claimName(responses)
	}

	if err := j.replica.Identity.Update(func(id *replica.Identity) { id.Incarnation++ }); err != nil {
		return err
	}
	j.claimed = true
	loop.Poke(j.gossip.news) // announce it at once
	return j.claimName(responses)
}

// silentAddress returns this node's previous address if a process listens there without responding. That process
// may be the busy original of a copied directory.
func (j *joiner) silentAddress(responses []helloResponse) string {
	for _, addr := range j.previousAddresses(responses) {
		if slices.ContainsFunc(responses, func(a helloResponse) bool { return a.mute && a.addr == addr }) {
			return addr
		}
	}
	return ""
}

// sameID returns the error for another process that uses this node's id.
func (j *joiner) sameID(ours *hello, resp *helloResponse) error {
	j.net.reject("conflict", resp.Self.ID, fmt.Sprintf("another process uses the id %s at %s", resp.Self.ID, resp.addr))
	if resp.Self.Directory == ours.Self.Directory {
		return datadir.Exit(datadir.ExitInUse, datadir.ErrInUse, "node %s runs at %s on a copy of this directory", resp.Self.ID, resp.addr)
	}
	return datadir.Foreign("the id %s is used by a node that runs at %s; start this one under a new id", resp.Self.ID, resp.addr)
}

// removedAt reports whether this node's voter id was a member and is confirmed to be absent now.
func removedAt(ours *hello, responses []helloResponse) (index uint64, removed bool) {
	remembered := slices.ContainsFunc(responses, func(a helloResponse) bool { return a.err == nil && a.Self.ID != ours.Self.ID && a.You != nil })
	if !remembered && !slices.Contains(ours.Members, ours.Self.VoterID()) {
		return 0, false
	}
	return absentAt(ours, responses)
}

// absentAt reports whether the newest committed configuration lacks this node's voter id, and returns its index.
// A majority of its voters must confirm it.
func absentAt(ours *hello, responses []helloResponse) (index uint64, absent bool) {
	var newest *hello
	for _, resp := range responses {
		if resp.err != nil || resp.Self.ID == ours.Self.ID {
			continue
		}
		if newest == nil || resp.ConfigIndex > newest.ConfigIndex {
			newest = resp.hello
		}
	}

	if newest == nil || newest.ConfigIndex < ours.ConfigIndex || len(newest.Voters) == 0 || slices.Contains(newest.Members, ours.Self.VoterID()) {
		return 0, false
	}

	agree := map[string]bool{} // a set, because a node may have responded at several addresses
	for _, resp := range responses {
		if resp.err == nil && resp.ConfigIndex == newest.ConfigIndex && slices.Contains(newest.Voters, resp.Self.VoterID()) {
			agree[resp.Self.ID] = true
		}
	}
	return newest.ConfigIndex, len(agree) > len(newest.Voters)/2
}

// notMember reports whether the cluster has members and this node is not one of them.
func notMember(ours *hello, responses []helloResponse) bool {
	members := newestConfig(ours, responses).Members
	return len(members) > 0 && !hasName(members, ours.Self.ID)
}

// newestConfig returns the hello with the newest configuration.
func newestConfig(ours *hello, responses []helloResponse) *hello {
	newest := ours
	for _, resp := range responses {
		if resp.err == nil && !resp.ClusterID.IsZero() && len(resp.Members) > 0 && resp.ConfigIndex > newest.ConfigIndex {
			newest = resp.hello
		}
	}
	return newest
}

// removed asks the process to end because this node is no longer a member.
func (j *joiner) removed(index uint64) {
	err := datadir.Exit(datadir.ExitRemoved, ErrRemoved, "the members as of index %d do not include %s; `penstock cluster join %s` adds it again",
		index, j.cfg.NodeID, j.cfg.NodeID)
	j.logger.Warn("this node is no longer a member", "index", index)
	if j.cfg.Removed == nil {
		j.life.fatal(datadir.ExitRemoved, err)
		return
	}
	j.cfg.Removed(err)
}

// quorumMissing describes the responses that are still needed before Raft can start, or returns "" if there are none.
func quorumMissing(ours *hello, responses []helloResponse) string {
	voters, index := ours.Voters, ours.ConfigIndex
	present := map[string]bool{ours.Self.VoterID(): true}
	var silent []string
	for _, resp := range responses {
		if resp.err != nil {
			silent = append(silent, fmt.Sprintf("%s: %v", resp.addr, resp.err))
			continue
		}
		present[resp.Self.VoterID()] = true

		// The members may have changed while this node was down, so the newest configuration decides who counts.
		if resp.ConfigIndex > index || voters == nil {
			voters, index = resp.Voters, resp.ConfigIndex
		}
	}

	if len(voters) == 0 {
		return "a node that knows the members: " + strings.Join(silent, "; ")
	}

	responded := 0
	for _, v := range voters {
		if present[v] {
			responded++
		}
	}
	if responded >= len(voters)/2+1 {
		return ""
	}
	return fmt.Sprintf("a majority of the voters %v, %d responded: %s", voters, responded, strings.Join(silent, "; "))
}
