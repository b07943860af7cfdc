package hraft

import (
	"bytes"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// nodeInTerm is a node whose term a test can raise.
type nodeInTerm struct {
	plainNode
	term atomic.Uint64
}

func (n *nodeInTerm) Term() uint64 { return n.term.Load() }

// watchedLog calls onRead whenever the transport resolves an entry, which is its last read for a request.
type watchedLog struct {
	OwnLog
	onRead func()
}

func (l watchedLog) Whole(e *raft.Log) (*raft.Log, error) {
	l.onRead()
	return e, nil
}

// Each request is of term 1. Term 2 begins before the transport gets the request, or else while it reads the entries.
func TestNothingThatWasReadAfterTheEndOfATermIsSentInIt(t *testing.T) {
	withEntry := func() *raft.AppendEntriesRequest {
		return &raft.AppendEntriesRequest{Term: 1, PrevLogEntry: 8, PrevLogTerm: 1, Entries: []*raft.Log{{Index: 9, Term: 2}}}
	}
	empty := func() *raft.AppendEntriesRequest {
		return &raft.AppendEntriesRequest{Term: 1, PrevLogEntry: 8, PrevLogTerm: 2, LeaderCommitIndex: 8}
	}

	plain := func(req *raft.AppendEntriesRequest) func(*Transport) error {
		return func(tr *Transport) error { return tr.AppendEntries("b", "b", req, new(raft.AppendEntriesResponse)) }
	}
	inPipeline := func(req *raft.AppendEntriesRequest) func(*Transport) error {
		return func(tr *Transport) error {
			p, err := tr.AppendEntriesPipeline("b", "b")
			if err != nil {
				return err
			}
			defer p.Close()
			_, err = p.AppendEntries(req, new(raft.AppendEntriesResponse))
			return err
		}
	}
	snapshot := func(tr *Transport) error {
		req := &raft.InstallSnapshotRequest{Term: 1, LastLogIndex: 9, LastLogTerm: 2}
		return tr.InstallSnapshot("b", "b", req, new(raft.InstallSnapshotResponse), strings.NewReader(""))
	}

	for name, c := range map[string]struct {
		termBefore uint64
		send       func(*Transport) error
	}{
		"entries":                  {termBefore: 1, send: plain(withEntry())},
		"entries in a pipeline":    {termBefore: 1, send: inPipeline(withEntry())},
		"no entries":               {termBefore: 2, send: plain(empty())},
		"no entries in a pipeline": {termBefore: 2, send: inPipeline(empty())},
		"a snapshot":               {termBefore: 2, send: snapshot},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				node := &nodeInTerm{}
				node.term.Store(c.termBefore)
				a, _ := connectedTransports(t, NewLogStore(durableLog{}))
				a.node = node
				a.own = watchedLog{OwnLog: a.own, onRead: func() { node.term.Store(2) }}

				require.ErrorIs(t, c.send(a), errDeposed)
			})
		})
	}
}

// A leader that hands over often has a request under way, and the operator needs no warning about that.
func TestADeposedLeaderDoesNotWarnAboutTheRequestsThatItDrops(t *testing.T) {
	var out bytes.Buffer
	l := NewLogger(slog.New(slog.NewTextHandler(&out, nil)))

	l.Error("failed to appendEntries to", "peer", "n3", "error", errDeposed)

	require.Empty(t, out.String())
}
