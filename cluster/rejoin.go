package cluster

import (
	"fmt"
	"slices"

	"penstock/cluster/datadir"
	"penstock/cluster/peer"
	"penstock/cluster/replica"
	"penstock/internal/loop"
)

// This file is a node's own part in the replacement of its voter id. replace.go has the leader's part.

// maxIncarnation keeps a garbage value from a peer from overflowing this node's incarnation.
const maxIncarnation = 1 << 48

// mayRenew reports whether this node may still take a new voter id. It takes at most one for each start.
func (j *joiner) mayRenew() bool {
	return j.replica.MayRenew() && !j.life.phase().started() && !j.replica.Identity.Get().NewVoter
}

// renewIfLost takes a new voter id if the responses show that the present one must not be used again. If the node
// may not take one, it returns the error that ends the process.
func (j *joiner) renewIfLost(ours *hello, responses []helloResponse) (renewed bool, err error) {
	why := j.outdated
	if index, ok := replacedAt(ours, responses); ok {
		why = fmt.Sprintf("the members as of index %d have node %s under another voter id than %s", index, ours.Self.ID, ours.Self.VoterID())
	}
	if why == "" {
		return false, nil
	}

	if !j.mayRenew() {
		return false, datadir.Foreign("%s: another data directory has taken this one's place", why)
	}
	if err := j.replica.Renew(why); err != nil {
		return false, err
	}

	j.outdated = ""
	j.remembered = replica.RememberedEnd{}
	return true, nil
}

// replacedAt reports whether a majority confirms that another voter id has this node's seat, and at which index.
// That does not count against a new id that has yet to be admitted.
func replacedAt(ours *hello, responses []helloResponse) (index uint64, replaced bool) {
	if !displaced(ours, responses) {
		return 0, false
	}
	if ours.Self.NewVoter {
		return removedAt(ours, responses)
	}
	return absentAt(ours, responses)
}

// displaced reports whether the newest known configuration has this node's name, but not its voter id.
func displaced(ours *hello, responses []helloResponse) bool {
	members := newestConfig(ours, responses).Members
	return !slices.Contains(members, ours.Self.VoterID()) && hasName(members, ours.Self.ID)
}

func hasName(voters []string, name string) bool {
	return slices.ContainsFunc(voters, func(id string) bool { return peer.NameOf(id) == name })
}

// claimName raises the incarnation above those of the node's other voter ids, so that peers send requests for its
// name here. After startup only an active voter does so. Otherwise two processes would outbid each other forever.
func (j *joiner) claimName(responses []helloResponse) error {
	if j.life.phase().started() && (j.view.leader() == "" || !slices.Contains(j.replica.Voters(), j.replica.VoterID())) {
		return nil
	}

	var highest uint64
	for _, resp := range responses {
		if resp.err == nil && resp.Namesake != nil && resp.Namesake.Incarnation < maxIncarnation {
			highest = max(highest, resp.Namesake.Incarnation)
		}
	}
	if highest < j.replica.Identity.Get().Incarnation {
		return nil
	}

	if err := j.replica.Identity.Update(func(id *replica.Identity) { id.Incarnation = highest + 1 }); err != nil {
		return err
	}

	// The incarnation is part of the node's name in gossip, so stop gossip and let the next round restart it.
	j.gossip.leave()
	loop.Poke(j.gossip.news)
	return nil
}

// majorityLost returns advice for the operator if so many voters run under new ids that the rest cannot elect a
// leader. Otherwise it returns "".
func majorityLost(ours *hello, responses []helloResponse) string {
	running := []string{ours.Self.VoterID()}
	for _, resp := range responses {
		if resp.err == nil {
			running = append(running, resp.Self.VoterID())
		}
	}

	voters := newestConfig(ours, responses).Voters
	var lost []string
	for _, id := range voters {
		if name := peer.NameOf(id); hasName(running, name) && !slices.Contains(running, id) {
			lost = append(lost, name)
		}
	}

	if len(lost) == 0 || len(voters)-len(lost) > len(voters)/2 {
		return ""
	}
	return fmt.Sprintf("%d of %d voters have lost their data or their vote %v, so there is no majority to replace them: "+
		"bring their disks back, or run `penstock cluster recover` without --yes on every node "+
		"and recover the one whose log is furthest", len(lost), len(voters), lost)
}

// noteStanding publishes the conclusions from a round of hellos for Status.
func (j *joiner) noteStanding(ours *hello, responses []helloResponse) {
	advice := majorityLost(ours, responses)
	waits := displaced(ours, responses)

	st := &j.view.st
	st.Lock()
	oldAdvice, waited := st.majorityLost, st.displaced
	st.outside = notMember(ours, responses)
	st.displaced = waits
	st.majorityLost = advice
	st.Unlock()

	if waits && !waited {
		j.logger.Warn("the cluster knows this node with another data directory; it has no vote until the leader has replaced that one",
			"voter", ours.Self.VoterID())
	}
	if advice != "" && advice != oldAdvice {
		j.logger.Error("the cluster needs an operator", "why", advice)
	}
}
