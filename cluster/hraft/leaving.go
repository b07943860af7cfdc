package hraft

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// The library never lets a node stand for election without a vote in its latest configuration, even an uncommitted one. But
// the node still rejects candidates with shorter logs. So if a leaving node had the only surviving copy of its own removal or
// demotion, the others would need its vote under the old members, and would never get it (Raft thesis, 4.2.2).
//
// The leader therefore sends such a configuration to that node only once it is committed. The commit can't depend on the
// node's copy, because the new members decide it. For simplicity, this applies to every node without a vote, even one that never
// had any. A removed node may never get the entry, and doesn't need it, because it learns of its removal from the hellos.

// holdBackConfiguration blocks while the request has an uncommitted configuration in which peer has no vote. It fails if this node
// stops leading or the transport closes first.
func (t *Transport) holdBackConfiguration(peer string, args *raft.AppendEntriesRequest) error {
	for _, e := range args.Entries {
		if e.Type != raft.LogConfiguration || HasVote(raft.DecodeConfiguration(e.Data), peer) {
			continue
		}

		// A new leader doesn't know yet how much of the earlier terms is committed, so this may be an old configuration from
		// before peer's promotion. A voter must get it, because the next commit may need that voter.
		if e.Term < args.Term && !t.node.IsLearner(peer) {
			continue
		}

		if err := t.awaitCommit(e.Index, args.Term); err != nil {
			return err
		}
	}
	return nil
}

// awaitCommit waits until the entry at index is committed in term. It must be durable here too, because Raft counts the
// leader's copy before its fsync, and the leader may be the only voter that remains.
func (t *Transport) awaitCommit(index, term uint64) error {
	tick := time.NewTicker(awaitPause)
	defer tick.Stop()

	for {
		committed, leads := t.node.LeaderCommit(term)
		if !leads {
			return errDeposed
		}
		if min(committed, t.own.Durable()) >= index {
			return nil
		}

		select {
		case <-tick.C:
		case <-t.done:
			return raft.ErrTransportShutdown
		}
	}
}

// HasVote reports whether id is a voter in the configuration.
func HasVote(conf raft.Configuration, id string) bool {
	return slices.ContainsFunc(conf.Servers, func(s raft.Server) bool {
		return string(s.ID) == id && s.Suffrage == raft.Voter
	})
}
