//go:build linux

package runner

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/jepsen/check"
	"penstock/jepsen/client"
	"penstock/jepsen/history"
	"penstock/jepsen/workload"
)

func TestMembersAreTheNodesAndAllHaveAVote(t *testing.T) {
	voters := func(ids ...string) (m []client.Member) {
		for _, id := range ids {
			m = append(m, client.Member{ID: id, Suffrage: "voter"})
		}
		return m
	}
	ids := []string{"n1", "n2r1", "n3"}
	require.NoError(t, membersAre(voters("n3", "n1", "n2r1"), ids))
	require.ErrorContains(t, membersAre(voters("n1", "n2", "n2r1", "n3"), ids), "n2 ", "a ghost of the replaced node keeps its vote")
	require.Error(t, membersAre(voters("n1", "n3"), ids))
	demoted := append(voters("n1", "n3"), client.Member{ID: "n2r1", Suffrage: "nonvoter"})
	require.ErrorContains(t, membersAre(demoted, ids), "n2r1 is a nonvoter")
}

func TestAWriterThatNeverHadAResponseFailsTheRun(t *testing.T) {
	r := &run{o: Options{Quiet: true}}
	r.settled(nil)
	r.settled([]string{"o1 at o1-7 of orders"})
	require.True(t, r.final.Liveness[0].OK)
	require.False(t, r.final.Liveness[1].OK)
	in := check.Input{Final: r.final}
	for _, c := range check.Judge(in).Checks {
		if c.Name == "liveness" {
			require.Equal(t, check.Fail, c.Status)
			require.Contains(t, c.Violations[0], "o1-7 of orders")
		}
	}
}

// A node's highest index is kept even if its next response is missing.
func TestTheHighestAppliedIndexIsARunningMaximum(t *testing.T) {
	out, err := history.Create[history.Observation](filepath.Join(t.TempDir(), "o.jsonl"))
	require.NoError(t, err)
	o := workload.NewObserver(history.NewClock(), out)
	o.Note(history.Observation{Node: "n1", Up: true, Applied: 40})
	o.Note(history.Observation{Node: "n1"})
	require.EqualValues(t, 40, o.Highest())
	require.NoError(t, out.Close())
}

// A replay between two reads does not make the ledger wrong. Only a lasting difference does.
func TestLedgersMustMatchTheListedDeadLetters(t *testing.T) {
	ledger := func(dead, poison uint64) map[string]client.Ledger {
		return map[string]client.Ledger{"letters": {Emitters: []client.LedgerRow{{Emitter: "strict", Dead: dead, Poison: poison}}}}
	}
	r := &run{}
	r.final.DeadLetters = map[string][]client.DeadLetter{"letters": make([]client.DeadLetter, 3)}
	r.final.Ledgers = map[string]map[string]client.Ledger{"n1": ledger(2, 1), "n2": ledger(3, 0)}
	require.True(t, r.ledgersAgree())
	r.final.Ledgers["n2"] = ledger(2, 0)
	require.False(t, r.ledgersAgree())
	r.final.Truncated = map[string]bool{"letters": true}
	require.True(t, r.ledgersAgree(), "then the files are the evidence")
}
