package hraft

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"
)

// errVoteOrder means that the library no longer stores a vote the way that VoteStore expects.
var errVoteOrder = errors.New("the Raft library has changed how it stores a vote (see cluster/hraft/WORKAROUNDS.md)")

// VoteStore is the stable store that Raft gets. It changes the order of the two writes of a vote, and can refuse a vote.
// Only Raft's main goroutine may use it.
//
// Raft stores a vote's term first, and then its candidate. A crash in between would leave a vote in the new term for the
// previous candidate, and Raft repeats a stored vote without comparing the logs, so that candidate could win with a stale
// log. VoteStore therefore keeps the term back until the candidate is stored. A crash then leaves a vote in a past term, which
// nobody asks about.
//
// This relies on the candidate following its term at once. Any other sequence of calls fails, and Raft grants no vote after
// a failure, so an upgrade of the library can't make a node forget its votes silently.
type VoteStore struct {
	Store raft.StableStore
	// Check is called before a vote is stored. If it returns an error, the candidate doesn't get the vote.
	Check func(candidate string) error

	pendingTerm uint64 // of a vote whose candidate has yet to follow, or 0
}

// SetUint64 implements raft.StableStore. The term of a vote becomes durable only with the following Set.
func (s *VoteStore) SetUint64(key []byte, value uint64) error {
	if err := s.checkNothingPending(); err != nil {
		return err
	}

	switch string(key) {
	case keyCurrentTerm:
		return s.Store.SetUint64(key, value)
	case keyVoteTerm:
		s.pendingTerm = value
		return nil
	}
	return fmt.Errorf("%w: it writes the number %s", errVoteOrder, key)
}

// Set implements raft.StableStore. It stores a vote's candidate, and then its term.
func (s *VoteStore) Set(key, candidate []byte) error {
	term := s.pendingTerm
	s.pendingTerm = 0
	if string(key) != keyVoteCandidate || term == 0 {
		return fmt.Errorf("%w: it writes %s, which isn't a candidate that follows its term", errVoteOrder, key)
	}

	if err := s.Check(string(candidate)); err != nil {
		return err
	}
	if err := s.Store.Set(key, candidate); err != nil {
		return err
	}
	return s.Store.SetUint64([]byte(keyVoteTerm), term)
}

// Get implements raft.StableStore.
func (s *VoteStore) Get(key []byte) ([]byte, error) {
	if err := s.checkNothingPending(); err != nil {
		return nil, err
	}
	return s.Store.Get(key)
}

// GetUint64 implements raft.StableStore.
func (s *VoteStore) GetUint64(key []byte) (uint64, error) {
	if err := s.checkNothingPending(); err != nil {
		return 0, err
	}
	return s.Store.GetUint64(key)
}

func (s *VoteStore) checkNothingPending() error {
	if s.pendingTerm != 0 {
		return fmt.Errorf("%w: no candidate has followed term %d", errVoteOrder, s.pendingTerm)
	}
	return nil
}
