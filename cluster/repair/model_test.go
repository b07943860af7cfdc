package repair_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

// These tests search the model in model_rules_test.go. Run them with -v to see the number of states and the traces.

// This searches every run of a three-node model of elections and log repair, up to the given numbers of terms, entries
// and disk faults. No run may silently lose or replace a committed entry, or have two leaders in a term.
func TestModelKeepsItsPromises(t *testing.T) {
	requireSafe(t, model{terms: 2, entries: 1, faults: 2})
	if systems.Race() { // a search has one goroutine, so the race detector only slows it down
		return
	}
	requireSafe(t, model{terms: 2, entries: 2, faults: 1})
}

// This is the exhaustive search of TestModelKeepsItsPromises with more terms and entries, which is too slow for every
// test run.
func TestModelKeepsItsPromisesWithinLargerBounds(t *testing.T) {
	systems.Only(t)
	requireSafe(t, model{terms: 3, entries: 3, faults: 1})
	requireSafe(t, model{terms: 3, entries: 2, faults: 2})
}

// Each safety rule of log repair is necessary: with the rule switched off, a search of the model finds a run that goes
// wrong. Each case has the smallest bounds that show the violation. Where the rule matters even if no vote is ever
// lost, the case keeps the votes, so that its trace shows the more likely accident.
func TestModelNeedsItsRules(t *testing.T) {
	for _, c := range []struct {
		model model
		want  outcome
	}{
		{model{terms: 2, entries: 1, faults: 1, keepsVotes: true, without: []rule{cutRaisesDoubt}}, entryLost},
		{model{terms: 2, entries: 1, faults: 1, keepsVotes: true, without: []rule{lostEndRaisesDoubt}}, entryLost},
		{model{terms: 2, entries: 1, faults: 1, keepsVotes: true, without: []rule{doubtIsDurable}}, entryLost},
		{model{terms: 2, entries: 1, faults: 1, keepsVotes: true, without: []rule{damageStillCounts}}, entryLost},
		{model{terms: 2, entries: 1, faults: 1, keepsVotes: true, without: []rule{noVoteInDoubt}}, entryLost},
		{model{terms: 2, entries: 1, faults: 1, keepsVotes: true, without: []rule{noStandingInDoubt}}, entryLost},
		{model{terms: 2, entries: 1, faults: 2, keepsVotes: true, without: []rule{resortNeedsBestLog}}, entryLost},

		{model{terms: 2, entries: 1, faults: 1, keepsVotes: true, without: []rule{headerMatches}}, entryReplaced},
		{model{terms: 2, entries: 2, faults: 1, keepsVotes: true, without: []rule{anchorMatches}}, entryReplaced},
		{model{terms: 2, entries: 1, faults: 1, keepsVotes: true, without: []rule{committedOnPeer}}, entryReplaced},
		{model{terms: 2, entries: 2, faults: 1, keepsVotes: true, without: []rule{committedHere}}, entryReplaced},
		{model{terms: 2, entries: 2, faults: 1, keepsVotes: true, without: []rule{prefixMatches}}, entryReplaced},

		{model{terms: 2, entries: 1, faults: 1, without: []rule{oldVoteIsRejected}}, twoLeaders},
		{model{terms: 2, entries: 1, faults: 1, without: []rule{barrierIsNew}}, twoLeaders},
		{model{terms: 2, entries: 1, faults: 1, without: []rule{resortOnlyIfNeeded}}, twoLeaders},

		// These two rules stand in for each other (TestModelOfThreeNodesIsSafeWithoutSomeRules).
		{model{terms: 2, entries: 2, faults: 1, keepsVotes: true, without: []rule{barrierIsCommitted, barrierIsHeld}}, entryLost},
	} {
		t.Run(fmt.Sprint(c.model.without), func(t *testing.T) {
			if systems.Race() && c.model.entries > 1 {
				systems.RunsWith(t, "test, because the race detector slows the search down")
			}
			requireViolation(t, c.model, c.want)
		})
	}
}

// A few rules can be switched off without the model's search finding a violation. A node that may have lost entries
// votes again once a new barrier entry is both committed and in its own log. With three nodes, though not with five,
// either condition is enough, and within these bounds the barrier's term need not match. The rule resortCoversState
// only limits the harm after a reported loss, where the model's runs end.
func TestModelOfThreeNodesIsSafeWithoutSomeRules(t *testing.T) {
	systems.Only(t)
	requireSafe(t, model{terms: 3, entries: 2, faults: 1, without: []rule{barrierIsHeld}})
	requireSafe(t, model{terms: 3, entries: 2, faults: 1, without: []rule{barrierIsCommitted, barrierTermMatches}})
	requireSafe(t, model{terms: 2, entries: 2, faults: 2, without: []rule{resortCoversState}})
}

// The model of log repair assumes that certain combinations of faults do not happen. Without each assumption the search
// finds a violation, so these are the faults that the cluster does not survive
// (docs/internals/design/replication.md#repair-and-doubt).
func TestModelNeedsItsAssumptions(t *testing.T) {
	for assumption, want := range map[rule]outcome{
		voteLossLeavesTrace:   twoLeaders,
		noEarlierLeader:       entryReplaced,
		noResortAfterVoteLoss: twoLeaders,
	} {
		t.Run(string(assumption), func(t *testing.T) {
			requireViolation(t, model{terms: 2, entries: 1, faults: 2, without: []rule{assumption}}, want)
		})
	}
}

// A model in which nothing can happen would be safe too, so these scripted runs show that it can recover. The result
// lists each node's term and the terms of its entries, with a star on those that it knows to be committed.
func TestModelRecoversFromFaults(t *testing.T) {
	firstCommit := []string{
		"n1 wins term 1 with the vote of n2",
		"n1 appends an entry",
		"n1 replicates to n2",
		"n1 replicates to n2",
	}

	for name, c := range map[string]struct {
		model model
		run   []string
		want  string
	}{
		"a node starts with damage, leads, and repairs it later": {
			model: model{terms: 2, entries: 2, faults: 1},
			run: []string{
				"n1 appends an entry",
				"n1 replicates to n2",
				"n2 has the header of entry 1 damaged",
				"n2 restarts without its state",
				"n2 wins term 2 with the vote of n3",
				"n2 repairs entry 1 from n1",
				"n2 replicates to n3",
			},
			want: "[t1 [1* 1*] leads t2 [1 1] leads t2 [1]]",
		},
		"a node repairs its end, leaves doubt, leads and commits": {
			model: model{terms: 3, entries: 3, faults: 1},
			run: []string{
				"n2 loses its log from entry 1 and falls back to term 0",
				"n2 repairs its lost end from n1",
				"n2 asks for a barrier from n1",
				"n1 replicates to n2",
				"n2 ends its doubt",
				"n2 wins term 2 with the vote of n1",
				"n2 appends an entry",
				"n2 replicates to n1",
			},
			want: "[t2 [1* 1* 2] t2 [1* 1* 2*] leads t0 []]",
		},
		"a majority is in doubt, and the best log leads": {
			model: model{terms: 3, entries: 2, faults: 2},
			run: []string{
				"n1 replicates to n3",
				"n1 has the payload of entry 1 damaged",
				"n1 restarts and cuts its log at entry 1",
				"n2 loses its log from entry 1",
				"n3 wins term 2 with the vote of n1",
				"n1 asks for a barrier from n3",
				"n3 replicates to n1",
				"n3 replicates to n1",
				"n1 ends its doubt",
			},
			want: "[t2 [1* 2] t1 [] in doubt t2 [1* 2*] leads]",
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := requireRun(t, c.model, slices.Concat(firstCommit, c.run))
			require.Equal(t, running, w.outcome)
			require.Equal(t, c.want, fmt.Sprint(w.nodes))
		})
	}
}

// This documents a limit. When a majority may have lost entries, the best remaining log is elected as a last resort,
// with an alarm. Here two nodes lose entry 2, which committed entry 1, so an uncommitted entry of a term in between
// wins over their intact entry 1 (figure 8 of the Raft paper).
func TestModelCanLoseAnIntactEntryInAnElectionOfLastResort(t *testing.T) {
	w := requireRun(t, model{terms: 4, entries: 2, faults: 2}, []string{
		"n1 wins term 1 with the vote of n2",
		"n1 appends an entry",
		"n3 wins term 2 with the vote of n2",
		"n3 appends an entry",
		"n1 wins term 3 with the vote of n2",
		"n1 appends an entry",
		"n1 replicates to n2",
		"n1 replicates to n2",
		"n1 loses its log from entry 2",
		"n2 loses its log from entry 2",
		"n3 wins term 4 with the vote of n2",
	})
	require.Equal(t, lostWithAlarm, w.outcome)
	require.True(t, w.nodes[0].canRead(1))
	require.True(t, w.nodes[1].canRead(1))
}

// requireSafe searches the model, and fails with a trace if any run breaks a promise.
func requireSafe(t *testing.T, m model) {
	t.Helper()
	found := m.search()
	t.Logf("%+v: %d states", m, found.states)
	if found.violation != running {
		requireRun(t, m, found.run)
		t.Fatal(found.violation)
	}
}

// requireViolation searches the model, and checks which promise its shortest bad run breaks.
func requireViolation(t *testing.T, m model, want outcome) {
	t.Helper()
	found := m.search()
	t.Logf("%v after %d steps (%d states)", found.violation, len(found.run), found.states)
	requireRun(t, m, found.run)
	require.Equal(t, want.String(), found.violation.String())
}

// requireRun takes the named steps, and logs their trace.
func requireRun(t *testing.T, m model, run []string) world {
	t.Helper()
	w, trace, err := m.replay(run)
	t.Log("\n" + trace)
	require.NoError(t, err)
	return w
}
