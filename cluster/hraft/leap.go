package hraft

import (
	"fmt"

	"github.com/hashicorp/raft"
)

// maxLeap is how far a term in a message may be ahead of the receiver's. The library adopts and stores any higher term, and
// once it reaches the maximum it can never hold an election again. Honest nodes would need decades of elections to get this
// far ahead.
const maxLeap = 1 << 32

func checkLeap(own, other uint64) error {
	if other > own && other-own > maxLeap {
		return fmt.Errorf("the term %d is more than 2^32 ahead of this node's term %d", other, own)
	}
	return nil
}

// highestTerm returns the highest of all terms in a request. Those of entries count too, because a node raises its term
// to that of its log when it starts.
func highestTerm(command any) (term uint64) {
	switch req := command.(type) {
	case *raft.AppendEntriesRequest:
		term = max(req.Term, req.PrevLogTerm)
		for _, e := range req.Entries {
			if e != nil {
				term = max(term, e.Term)
			}
		}
	case *raft.RequestVoteRequest:
		term = max(req.Term, req.LastLogTerm)
	case *raft.RequestPreVoteRequest:
		term = max(req.Term, req.LastLogTerm)
	case *raft.InstallSnapshotRequest:
		term = max(req.Term, req.LastLogTerm)
	}
	return term
}

// checkResponse returns the error of an RPC, or else an error if the term of its response is too far ahead.
func checkResponse(err error, requestTerm, responseTerm uint64) error {
	if err != nil {
		return err
	}
	return checkLeap(requestTerm, responseTerm)
}
