package hraft

import (
	"errors"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// recordingStore notes the keys that are written, in their order.
type recordingStore struct {
	raft.StableStore
	written []string
}

func (s *recordingStore) Set(key, value []byte) error {
	s.written = append(s.written, string(key))
	return s.StableStore.Set(key, value)
}

func (s *recordingStore) SetUint64(key []byte, value uint64) error {
	s.written = append(s.written, string(key))
	return s.StableStore.SetUint64(key, value)
}

var errRefused = errors.New("refused")

// newVoteStore returns a store that refuses to vote for the candidate "refused".
func newVoteStore() (*VoteStore, *recordingStore) {
	disk := &recordingStore{StableStore: raft.NewInmemStore()}
	check := func(candidate string) error {
		if candidate == "refused" {
			return errRefused
		}
		return nil
	}
	return &VoteStore{Store: disk, Check: check}, disk
}

// storeVote makes the calls with which the library stores a vote.
func storeVote(s *VoteStore, term uint64, candidate string) error {
	if err := s.SetUint64([]byte(keyVoteTerm), term); err != nil {
		return err
	}
	return s.Set([]byte(keyVoteCandidate), []byte(candidate))
}

func TestAVoteIsStoredWithItsCandidateFirst(t *testing.T) {
	s, disk := newVoteStore()

	require.NoError(t, storeVote(s, 7, "n2"))

	require.Equal(t, []string{keyVoteCandidate, keyVoteTerm}, disk.written)
	term, err := s.GetUint64([]byte(keyVoteTerm))
	require.NoError(t, err)
	require.EqualValues(t, 7, term)
	candidate, err := s.Get([]byte(keyVoteCandidate))
	require.NoError(t, err)
	require.EqualValues(t, "n2", candidate)
}

func TestARefusedVoteLeavesNoTrace(t *testing.T) {
	s, disk := newVoteStore()

	require.ErrorIs(t, storeVote(s, 7, "refused"), errRefused)
	require.Empty(t, disk.written)

	require.NoError(t, storeVote(s, 7, "n2"), "the vote of this term is still free")
}

func TestAVoteStoreFailsIfTheLibraryStoresVotesDifferently(t *testing.T) {
	setTerm := func(s *VoteStore) error { return s.SetUint64([]byte(keyVoteTerm), 7) }
	setCandidate := func(s *VoteStore) error { return s.Set([]byte(keyVoteCandidate), []byte("n2")) }
	wholeVote := func(s *VoteStore) error { return storeVote(s, 6, "n3") }
	setCurrentTerm := func(s *VoteStore) error { return s.SetUint64([]byte(keyCurrentTerm), 8) }
	getTerm := func(s *VoteStore) error { _, err := s.GetUint64([]byte(keyVoteTerm)); return err }
	getCandidate := func(s *VoteStore) error { _, err := s.Get([]byte(keyVoteCandidate)); return err }
	setOtherNumber := func(s *VoteStore) error { return s.SetUint64([]byte("Other"), 7) }
	setOtherValue := func(s *VoteStore) error { return s.Set([]byte("Other"), []byte("n2")) }

	for name, calls := range map[string][]func(*VoteStore) error{
		"the candidate comes first":      {setCandidate},
		"a second candidate has no term": {wholeVote, setCandidate},
		"a term follows a term":          {setTerm, setTerm},
		"the current term comes between": {setTerm, setCurrentTerm},
		"the pending term is read":       {setTerm, getTerm},
		"the previous candidate is read": {setTerm, getCandidate},
		"a number has an unknown key":    {setOtherNumber},
		"a candidate has an unknown key": {setTerm, setOtherValue},
	} {
		t.Run(name, func(t *testing.T) {
			s, _ := newVoteStore()
			last := len(calls) - 1
			for _, call := range calls[:last] {
				require.NoError(t, call(s))
			}

			require.ErrorIs(t, calls[last](s), errVoteOrder)
		})
	}
}
