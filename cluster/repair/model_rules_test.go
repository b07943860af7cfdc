package repair_test

import "slices"

// This file is a model of repair and doubt (docs/internals/design/replication.md#repair-and-doubt), which is small enough to try
// every order of events. It has the state of three nodes, the steps that change it, and the promises that must hold.
// model_search_test.go has the search, and model_test.go says what it finds. The model shares no code with the cluster,
// so when you change a function that is named here, change its rule too.
//
// The model checks that:
//
//   - no term has two leaders;
//   - a new leader has every committed entry, unless the election was one of last resort and only nodes in doubt still
//     had the entry (a run ends there, because the cluster has raised its alarm);
//   - no node commits or applies another entry in the place of a committed one.
//
// It simplifies these things:
//
//   - A request and its response are one step, and so are an election and a restart. A node that is down, paused or cut
//     off is one that takes no step for a while. So the reports that lastResort uses are never out of date.
//   - Every write is durable at once, and an entry is identified by its index and term.
//   - Raft may compare the term of a damaged entry. The real node waits for the repair first, or exits.
//   - There are no snapshots, holes, pre-votes or changes of membership. A node that must take a new voter id never returns.
//   - A start always notices a lost end of the log. The real mark lags a moment behind the log
//     (docs/internals/design/replication.md#torn-writes-and-damage).
//
// It says nothing about five nodes, or about whether the cluster makes progress.

// A rule is something that the code does for safety. A search can leave one out, to show what it is good for.
type rule string

const (
	cutRaisesDoubt     rule = "cutting off damage raises the doubt"              // Replica.DiscardDamage
	lostEndRaisesDoubt rule = "a lost end of the log raises the doubt"           // Replica.checkLog, coverEnd, CompareEnd
	doubtIsDurable     rule = "the doubt survives a restart"                     // replica.OpenDoubt
	damageStillCounts  rule = "a vote counts the entries after damage"           // Replica.LogEnd, docs/internals/design/replication.md#startup-checks
	oldVoteIsRejected  rule = "a vote store older than the log is rejected"      // Replica.CheckTerm
	noVoteInDoubt      rule = "a node in doubt does not vote"                    // voteGuard.mayVote
	noStandingInDoubt  rule = "a node in doubt does not stand for election"      // voteGuard.mayStand
	barrierIsNew       rule = "the barrier is a new entry"                       // voteGuard.serve
	barrierIsHeld      rule = "the doubt lasts until the log has the barrier"    // voteGuard.run
	barrierTermMatches rule = "a log that is merely long enough is no proof"     // Replica.HoldsCommitted
	barrierIsCommitted rule = "the barrier is committed"                         // leaderTerm.commitBarrier
	resortNeedsBestLog rule = "the last resort needs the best log of all voters" // voteGuard.lastResort
	resortOnlyIfNeeded rule = "the last resort needs a majority in doubt"        // voteGuard.lastResort
	resortCoversState  rule = "the last resort needs a log as long as the state" // voteGuard.lastResort
	headerMatches      rule = "a repair matches the surviving header"            // wanted.accept
	anchorMatches      rule = "an anchor has the same term on both nodes"        // Repairer.serveLogRead
	committedOnPeer    rule = "an unanchored repair is committed on the peer"    // wanted.accept
	committedHere      rule = "no stale entry precedes an unanchored repair"     // wanted.accept
	prefixMatches      rule = "the entry before a damaged end has the same term" // Repairer.anchorBefore
)

// These are assumptions about faults, which no code enforces. A search leaves them out like rules.
const (
	voteLossLeavesTrace   rule = "a disk that loses a vote also loses entries, or keeps one of a later term"
	noResortAfterVoteLoss rule = "no election of last resort follows a lost vote"
	noEarlierLeader       rule = "no leader of an earlier term is left when a disk loses both its vote and entries"
)

// A model sets the bounds of a search, and the rules to leave out. Restarts are unlimited.
type model struct {
	terms   uint8
	entries uint8 // in one log, at most maxEntries
	faults  uint8 // of all disks together
	without []rule

	keepsVotes bool // no disk loses a vote
}

func (m *model) follows(r rule) bool { return !slices.Contains(m.without, r) }

const maxEntries = 4

type damage uint8

const (
	intact      damage = iota
	payloadLost        // the header still has the term and the checksum
	headerLost
)

type entry struct {
	term   uint8
	damage damage
}

type position struct{ index, term uint8 }

func (p position) after(q position) bool {
	return p.term > q.term || (p.term == q.term && p.index > q.index)
}

type node struct {
	log       [maxEntries + 1]entry // indexes begin at 1
	last      uint8
	committed uint8 // view.committed; it exceeds last if the log has lost entries that the state has applied
	term      uint8
	voted     bool // in term
	leads     bool
	inDoubt   bool
	barrier   position // the entry that ends the doubt, once the node has asked for one
}

func (n *node) end() position { return position{n.last, n.log[n.last].term} }

func (n *node) holds(p position) bool { return p.index <= n.last && n.log[p.index].term == p.term }

func (n *node) canRead(index uint8) bool { return index <= n.last && n.log[index].damage == intact }

func (n *node) append(term uint8) {
	n.last++
	n.log[n.last] = entry{term: term}
}

func (n *node) cutAfter(index uint8) {
	clear(n.log[index+1:])
	n.last = index
}

func (n *node) raiseTerm(term uint8) {
	if term > n.term {
		n.term, n.voted, n.leads = term, false, false
	}
}

// history is what has happened in a run. The checks use it, and the nodes cannot see it.
type history struct {
	committed [maxEntries + 1]uint8 // the term of each committed entry, and 0 after the last
	elected   uint8                 // one bit for each term that has had a leader
	faults    uint8
	voteLost  bool
	outcome   outcome
}

// An outcome ends a run.
type outcome uint8

const (
	running outcome = iota
	lostWithAlarm
	twoLeaders
	entryLost
	entryReplaced
)

type world struct {
	nodes [3]node
	history
}

// Each of the following methods is a step. It reports whether the step is possible, and may leave the world half changed
// if it is not.

// Raft

// elect makes the candidate the leader of a term, with its own vote and that of one other node.
func (m *model) elect(w *world, candidate, voter *node, term uint8) bool {
	hasVoteLeft := voter.term < term || (voter.term == term && !voter.voted)
	skipsTerms := term > max(candidate.term, voter.term)+1
	if term <= candidate.term || !hasVoteLeft || skipsTerms {
		return false
	}

	end := candidate.end()
	if m.endForVote(voter).after(end) {
		return false
	}

	candidateNeedsResort := candidate.inDoubt && m.follows(noStandingInDoubt)
	if candidateNeedsResort && !m.lastResort(w, candidate, end) {
		return false
	}
	voterNeedsResort := voter.inDoubt && m.follows(noVoteInDoubt)
	if voterNeedsResort && !m.lastResort(w, voter, end) {
		return false
	}

	candidate.raiseTerm(term)
	voter.raiseTerm(term)
	candidate.voted, voter.voted = true, true
	candidate.leads = true

	w.checkNewLeader(candidate, candidateNeedsResort || voterNeedsResort)
	return true
}

// endForVote returns the position that a voter compares with the end of a candidate's log.
func (m *model) endForVote(n *node) position {
	if m.follows(damageStillCounts) {
		return n.end()
	}

	var index uint8
	for n.canRead(index + 1) {
		index++
	}
	return position{index, n.log[index].term}
}

// learnTerm is any message that carries a later term and changes nothing else.
func (m *model) learnTerm(n, peer *node) bool {
	if peer.term <= n.term {
		return false
	}
	n.raiseTerm(peer.term)
	return true
}

// propose appends an entry to the log of a leader.
func (m *model) propose(leader *node) bool {
	if !leader.leads || leader.last == m.entries {
		return false
	}
	leader.append(leader.term)
	return true
}

// replicate sends the commit index and the next entry that the follower lacks, if there is one. A follower in doubt
// stores and acknowledges entries like any other.
func (m *model) replicate(w *world, leader, follower *node) bool {
	if !leader.leads || follower.term > leader.term {
		return false
	}
	follower.raiseTerm(leader.term)

	// Raft steps back to the last entry that both logs have, and trusts that all earlier ones are equal too.
	match := leader.last
	for !follower.holds(position{match, leader.log[match].term}) {
		match--
	}

	if match < leader.last {
		if !leader.canRead(match + 1) {
			return false
		}
		follower.cutAfter(match)
		match++
		follower.append(leader.log[match].term)
	}
	follower.committed = max(follower.committed, min(leader.committed, match))

	// Two of three nodes have the entry now, which commits it if it is of the leader's term.
	if leader.log[match].term == leader.term {
		leader.committed = max(leader.committed, match)
		w.recordCommit(leader, match)
	}
	return true
}

// Faults and restarts

// damageEntry makes an entry unreadable. The node does not notice that yet.
func (m *model) damageEntry(w *world, n *node, index uint8, kind damage) bool {
	if !n.canRead(index) || !m.spendFault(w) {
		return false
	}
	n.log[index].damage = kind
	return true
}

// loseEnd restarts a node whose disk has lost the entries from an index on.
func (m *model) loseEnd(w *world, n *node, from uint8) bool {
	if from > n.last || !m.spendFault(w) {
		return false
	}

	n.cutAfter(from - 1)
	if !m.restart(n) {
		return false
	}
	n.inDoubt = n.inDoubt || m.follows(lostEndRaisesDoubt)
	return true
}

// loseVote restarts a node whose vote store has gone back to an earlier term. With all rules and assumptions in place
// this step is never possible, because that voter does not start again. Nor does one whose store is missing or damaged
// (hraft.OpenStable).
func (m *model) loseVote(w *world, n *node, term uint8) bool {
	leavesTrace := term < n.end().term
	if !leavesTrace && m.follows(voteLossLeavesTrace) {
		return false
	}
	return m.spendFault(w) && m.restartInTerm(n, term)
}

// loseEndAndVote is loseEnd and loseVote in one fault. The shorter log hides that the vote is old, so only the doubt protects it.
func (m *model) loseEndAndVote(w *world, n *node, from, term uint8) bool {
	for i := range w.nodes {
		if other := &w.nodes[i]; other.leads && other.term < n.term && m.follows(noEarlierLeader) {
			return false
		}
	}
	w.voteLost = true
	return m.loseEnd(w, n, from) && m.restartInTerm(n, term)
}

func (m *model) restartInTerm(n *node, term uint8) bool {
	rejected := term < n.end().term && m.follows(oldVoteIsRejected)
	if term >= n.term || rejected || m.keepsVotes {
		return false
	}

	n.term, n.voted = term, true
	n.leads, n.barrier = false, position{}
	return true
}

func (m *model) spendFault(w *world) bool {
	w.faults++
	return w.faults <= m.faults
}

// restart is a crash and the next start. A start always verifies the last entry, but it may overlook damage before that.
func (m *model) restart(n *node) bool {
	if !n.canRead(n.last) {
		return false
	}

	n.leads, n.barrier = false, position{}
	n.inDoubt = n.inDoubt && m.follows(doubtIsDurable)
	return true
}

// restartWithoutState is a restart after which the node no longer knows that any entry is committed.
func (m *model) restartWithoutState(n *node) bool {
	n.committed = 0
	return m.restart(n)
}

// restartAndCut is a start that finds a damaged entry and gives up on its repair (Repairer.AtStartup). It can do so even if
// a peer has the entry, because that peer may be silent.
func (m *model) restartAndCut(n *node, index uint8) bool {
	if n.log[index].damage == intact {
		return false
	}

	n.cutAfter(index - 1)
	if !m.restart(n) {
		return false
	}
	n.inDoubt = n.inDoubt || m.follows(cutRaisesDoubt)
	return true
}

// Repair

// repair replaces a damaged entry with the copy of a peer, at a start or later.
func (m *model) repair(n, peer *node, index uint8) bool {
	if n.log[index].damage == intact || !peer.canRead(index) || !m.provesCopy(n, peer, index) {
		return false
	}
	n.raiseTerm(peer.log[index].term) // Repairer.putBack
	n.log[index] = peer.log[index]
	return n.termsAreInOrder()
}

// repairEnd fetches the next entry of a lost end from a peer (Repairer.putBack).
func (m *model) repairEnd(n, peer *node) bool {
	index := n.last + 1
	if !n.inDoubt || n.leads || !peer.canRead(index) || !m.provesCommitted(n, peer, index) {
		return false
	}

	term := peer.log[index].term
	n.raiseTerm(term)
	n.append(term)
	return n.termsAreInOrder()
}

// termsAreInOrder is what wal.Log.Repair checks before it writes.
func (n *node) termsAreInOrder() bool {
	for index := uint8(1); index < n.last; index++ {
		if n.log[index].term > n.log[index+1].term {
			return false
		}
	}
	return true
}

// provesCopy is wanted.accept.
func (m *model) provesCopy(n, peer *node, index uint8) bool {
	if n.log[index].damage == payloadLost {
		return peer.log[index].term == n.log[index].term || !m.follows(headerMatches)
	}
	return m.sharesAnchor(n, peer, index) || m.provesCommitted(n, peer, index)
}

// sharesAnchor reports whether the peer has the first entry after index whose term the node knows (Repairer.anchorBehind).
func (m *model) sharesAnchor(n, peer *node, index uint8) bool {
	for anchor := index + 1; anchor <= n.last; anchor++ {
		if n.log[anchor].damage != headerLost {
			sameTerm := peer.log[anchor].term == n.log[anchor].term
			return peer.canRead(anchor) && (sameTerm || !m.follows(anchorMatches))
		}
	}
	return false
}

func (m *model) provesCommitted(n, peer *node, index uint8) bool {
	onPeer := index <= peer.committed || !m.follows(committedOnPeer)
	here := index <= n.committed || m.sharesPrefix(n, peer, index) || !m.follows(committedHere)
	return onPeer && here
}

// sharesPrefix reports whether index begins the damaged end of the node's log, and the peer has the entry before it
// (Repairer.anchorBefore). A real log begins with an entry that all nodes have, so index 1 needs no comparison.
func (m *model) sharesPrefix(n, peer *node, index uint8) bool {
	for later := index; later <= n.last; later++ {
		if n.log[later].damage != headerLost {
			return false
		}
	}
	if n.leads { // Raft runs.
		return false
	}
	if index == 1 {
		return true
	}

	before := index - 1
	sameTerm := peer.log[before].term == n.log[before].term
	return n.log[before].damage != headerLost && peer.canRead(before) && (sameTerm || !m.follows(prefixMatches))
}

// Doubt

// askBarrier asks a leader for the entry that ends the doubt, once per term (voteGuard.askBarrier). A node that leads in
// doubt asks itself, which stands for the barrier that every new leader commits.
func (m *model) askBarrier(n, leader *node) bool {
	if !n.inDoubt || !leader.leads || leader.term < n.term || n.barrier.term >= leader.term {
		return false
	}
	if m.follows(barrierIsNew) && !m.propose(leader) {
		return false
	}
	n.barrier = leader.end()
	return true
}

// endDoubt is voteGuard.run. It reads the history in place of the leader's response that the barrier is committed.
func (m *model) endDoubt(w *world, n *node) bool {
	if n.barrier.index == 0 {
		return false
	}
	if w.committed[n.barrier.index] != n.barrier.term && m.follows(barrierIsCommitted) {
		return false
	}

	caughtUp := n.holds(n.barrier)
	if !m.follows(barrierTermMatches) {
		caughtUp = n.last >= n.barrier.index
	}
	if !caughtUp && m.follows(barrierIsHeld) {
		return false
	}

	n.inDoubt, n.barrier = false, position{}
	return true
}

// lastResort reports whether a node in doubt may vote all the same (voteGuard.lastResort). The code is a little
// stricter, because it also refuses while another voter leads.
func (m *model) lastResort(w *world, n *node, candidate position) bool {
	if n.committed > candidate.index && m.follows(resortCoversState) {
		return false
	}

	sure := 0
	for i := range w.nodes {
		voter := &w.nodes[i]
		if voter.end().after(candidate) && m.follows(resortNeedsBestLog) {
			return false
		}
		if !voter.inDoubt {
			sure++
		}
	}
	if sure >= 2 {
		return !m.follows(resortOnlyIfNeeded)
	}
	return !w.voteLost || !m.follows(noResortAfterVoteLoss)
}

// The promises

func (w *world) checkNewLeader(leader *node, alarm bool) {
	if w.elected&(1<<leader.term) != 0 {
		w.outcome = twoLeaders
		return
	}
	w.elected |= 1 << leader.term

	for index, term := range w.committed {
		committed := position{uint8(index), term}
		if term == 0 || leader.holds(committed) {
			continue
		}
		if !alarm || w.heldWithoutDoubt(committed) {
			w.outcome = entryLost
			return
		}
		w.outcome = lostWithAlarm
	}
}

func (w *world) heldWithoutDoubt(p position) bool {
	for i := range w.nodes {
		if n := &w.nodes[i]; n.holds(p) && !n.inDoubt {
			return true
		}
	}
	return false
}

// recordCommit notes the entries that a leader commits. The first commit of an index stands, and checkApplied finds any other.
func (w *world) recordCommit(leader *node, through uint8) {
	for index := uint8(1); index <= through; index++ {
		if w.committed[index] == 0 {
			w.committed[index] = leader.log[index].term
		}
	}
}

// checkApplied runs after every step.
func (w *world) checkApplied() {
	for i := range w.nodes {
		n := &w.nodes[i]
		for index := uint8(1); index <= min(n.committed, n.last); index++ {
			if n.log[index].term != w.committed[index] {
				w.outcome = entryReplaced
			}
		}
	}
}
