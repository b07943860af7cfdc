package diagnose

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/cluster/peer"
	"penstock/emit"
	"penstock/fsm"
	"penstock/fsm/command"
)

// comparer is one node that compares the states of some members.
type comparer struct {
	members     []cluster.Member
	differences differences
	log         bytes.Buffer
}

func newComparer(voters ...string) *comparer {
	c := &comparer{differences: differences{byPair: map[pair]comparison{}}}
	c.setVoters(voters...)
	return c
}

// setVoters takes voter ids.
func (c *comparer) setVoters(ids ...string) {
	c.members = nil
	for _, id := range ids {
		c.members = append(c.members, cluster.Member{ID: peer.NameOf(id), VoterID: id, Suffrage: "voter"})
	}
}

type responses = map[string]stateHashes

// round compares the responses, and returns the titles of the findings.
func (c *comparer) round(all responses) (titles []string) {
	c.differences.update(c.members, all, slog.New(slog.NewTextHandler(&c.log, nil)))

	v := &view{members: c.members, reports: map[string]*report{"n1": {Differences: c.differences.all()}}}
	for _, f := range v.stateFindings() {
		titles = append(titles, f.Title)
	}
	return titles
}

// quietAt is the response of a node whose index stands still.
func quietAt(index uint64, hash string) stateHashes {
	return stateHashes{Present: stateHash{index, hash}}
}

// busyWith is the response of a node under load, with one periodic hash for each letter, from the first on.
func busyWith(letters string) (h stateHashes) {
	for i, letter := range letters {
		k := uint64(i + 1)
		h.Periodic = append(h.Periodic, fsm.PeriodicHash{K: k, Index: k*4096 - 1, Hash: string(letter)})
	}
	return h
}

func outlier(name string) string {
	return "The state of " + name + " differs from that of the majority"
}

func sides(names ...string) []string {
	return []string{"The states of " + strings.Join(names, " and ") + " differ, and no majority is known to agree"}
}

func TestStatesAreComparedOnlyAtTheSamePointOfTheLog(t *testing.T) {
	missedTheLastEntry := busyWith("a")
	missedTheLastEntry.Periodic[0].Index--
	restarted := busyWith("abc")
	restarted.Periodic = restarted.Periodic[2:]

	for name, c := range map[string]struct {
		n1, n3 stateHashes // n2 is like n1
		differ bool
	}{
		"the same index and hash":             {n1: quietAt(7, "a"), n3: quietAt(7, "a")},
		"a quiet node that lags":              {n1: quietAt(7, "a"), n3: quietAt(6, "x")},
		"a busy node that lags":               {n1: busyWith("abc"), n3: busyWith("a")},
		"no periodic hash in common":          {n1: restarted, n3: busyWith("xy")},
		"a node that has no state yet":        {n1: quietAt(0, "a"), n3: quietAt(0, "x")},
		"a silent node":                       {n1: busyWith("abc")},
		"another hash at the same index":      {n1: quietAt(7, "a"), n3: quietAt(7, "x"), differ: true},
		"another periodic hash while it lags": {n1: busyWith("abcd"), n3: busyWith("ax"), differ: true},
		"another periodic hash while ahead":   {n1: busyWith("ab"), n3: busyWith("axyz"), differ: true},
		"another index for a periodic hash":   {n1: busyWith("a"), n3: missedTheLastEntry, differ: true},
	} {
		titles := newComparer("n1", "n2", "n3").round(responses{"n1": c.n1, "n2": c.n1, "n3": c.n3})

		var want []string
		if c.differ {
			want = []string{outlier("n3")}
		}
		require.Equal(t, want, titles, name)
	}
}

func TestADifferenceNamesWhoDiffersFromTheMajorityOrElseAllSides(t *testing.T) {
	// Each letter is the state of one member, from n1 on. A capital is a nonvoter, and a dash a voter that is down.
	for states, want := range map[string][]string{
		"aaa":   nil,
		"xaa":   {outlier("n1")},
		"aaaX":  {outlier("n4")},
		"aX":    {outlier("n2")},
		"aaxXX": {outlier("n3"), outlier("n4"), outlier("n5")},
		"aaaxy": {outlier("n4"), outlier("n5")},
		"ax":    sides("n1", "n2"),
		"a-x":   sides("n1", "n3"),
		"a-xA":  sides("n1", "n3", "n4"),
		"axy":   sides("n1", "n2", "n3"),
		"aaxx":  sides("n1", "n2", "n3", "n4"),
		"aaxxy": sides("n1", "n2", "n3", "n4", "n5"),
		"aa-xy": sides("n1", "n2", "n4", "n5"),
	} {
		c := newComparer([]string{"n1", "n2", "n3", "n4", "n5"}[:len(states)]...)
		all := responses{}
		for i, letter := range strings.Split(states, "") {
			if letter != "-" {
				all[c.members[i].ID] = quietAt(7, strings.ToLower(letter))
			}
			if letter != strings.ToLower(letter) {
				c.members[i].Suffrage = "nonvoter"
			}
		}

		require.Equal(t, want, c.round(all), states)
	}
}

func TestADifferenceLastsUntilItsNodeIsRepairedOrRemoved(t *testing.T) {
	named := []string{outlier("n3")}
	withDifference := func() *comparer {
		c := newComparer("n1", "n2", "n3")
		require.Equal(t, named, c.round(responses{"n1": quietAt(5000, "q"), "n2": quietAt(5000, "q"), "n3": quietAt(5000, "x")}))
		return c
	}

	t.Run("an earlier periodic hash does not end it, but a later one does", func(t *testing.T) {
		c := withDifference()
		require.Equal(t, named, c.round(responses{"n1": busyWith("a"), "n2": busyWith("a"), "n3": busyWith("a")}))
		require.Empty(t, c.round(responses{"n1": busyWith("ab"), "n2": busyWith("ab"), "n3": busyWith("ab")}))
	})

	t.Run("the node is stopped, another is added, and then it is removed", func(t *testing.T) {
		c := withDifference()
		good := quietAt(5100, "r")
		require.Equal(t, named, c.round(responses{"n1": good, "n2": good}))

		c.setVoters("n1", "n2", "n3", "n4")
		require.Equal(t, named, c.round(responses{"n1": good, "n2": good, "n4": good}))

		c.setVoters("n1", "n2", "n4")
		require.Empty(t, c.round(responses{"n1": good, "n2": good, "n4": good}))
	})

	t.Run("its disk is replaced", func(t *testing.T) {
		c := withDifference()
		c.setVoters("n1", "n2", "n3@new")
		require.Empty(t, c.round(nil))
	})

	t.Run("it is repaired while another node is down", func(t *testing.T) {
		c := withDifference()
		require.Empty(t, c.round(responses{"n1": quietAt(5000, "q"), "n3": quietAt(5000, "q")}))
	})

	t.Run("it is stopped, and a node with a third state is repaired", func(t *testing.T) {
		c := newComparer("n1", "n2", "n3")
		c.round(responses{"n1": quietAt(5000, "q"), "n2": quietAt(5000, "y"), "n3": quietAt(5000, "x")})
		require.Equal(t, named, c.round(responses{"n1": quietAt(5100, "r"), "n2": quietAt(5100, "r")}))
	})

	t.Run("its state spreads to another node", func(t *testing.T) {
		c := withDifference()
		titles := c.round(responses{"n1": quietAt(5100, "r"), "n2": quietAt(5100, "y"), "n3": quietAt(5100, "y")})
		require.Equal(t, []string{outlier("n1")}, titles)
	})
}

func TestADifferenceIsLoggedOnceWithItsIndexAndHashes(t *testing.T) {
	c := newComparer("n1", "n2@new")
	c.round(responses{"n1": busyWith("a"), "n2": busyWith("x")})
	c.round(responses{"n1": busyWith("ab"), "n2": busyWith("xy")})

	require.Equal(t, 1, strings.Count(c.log.String(), "\n"))
	require.Contains(t, c.log.String(), `level=ERROR msg="two nodes have different states" `+
		"first=n1 first_index=4095 first_hash=a second=n2 second_index=4095 second_hash=x")
	require.EqualValues(t, 1, c.differences.total())
}

func TestADifferenceThatOnlyAnotherNodeRemembersIsAFindingToo(t *testing.T) {
	withThree(t, emit.Status{}, func(t *testing.T, c *three) {
		hashes := [2]stateHash{{7, "aa"}, {7, "ff"}}
		c.reports["n2"].Differences = []comparison{{pair{"n1", "n3"}, hashes}, {pair{"n2", "n3"}, hashes}, {pair{"n1", "removed"}, hashes}}

		findings := c.status(t, false).Findings

		require.Len(t, findings, 1)
		require.Equal(t, "critical state-differs n3", findings[0].Severity+" "+findings[0].Kind+" "+findings[0].Node)
		require.Equal(t, "The state hash was aa at index 7 on n1 and n2, but ff at index 7 on n3.", findings[0].Cause)
	})
}

func TestANodeHashesItsPresentStateOnlyWhileItsIndexStandsStill(t *testing.T) {
	withThree(t, emit.Status{}, func(t *testing.T, c *three) {
		time.AfterFunc(stillFor/2, func() { c.Commit(command.Tick{}) })
		busy, err := c.service.hashesHere(t.Context(), struct{}{})
		require.NoError(t, err)
		require.Zero(t, busy.Present)

		quiet, err := c.service.hashesHere(t.Context(), struct{}{})
		require.NoError(t, err)
		index, hash, _ := c.Machine.StateHash()
		require.Equal(t, stateHash{index, hash}, quiet.Present)
	})
}

func TestAStoppedNodeWhoseStateDiffersIsNotToBeStartedAgain(t *testing.T) {
	withThree(t, emit.Status{}, func(t *testing.T, c *three) {
		hashes := [2]stateHash{{7, "aa"}, {7, "ff"}}
		c.reports["n2"].Differences = []comparison{{pair{"n1", "n3"}, hashes}, {pair{"n2", "n3"}, hashes}}
		c.down["n3"] = true

		findings := c.status(t, false).Findings

		require.Len(t, findings, 2)
		require.Equal(t, "node-silent", findings[1].Kind)
		require.Contains(t, findings[1].Remedy, "leave it stopped")
	})
}

func TestADifferenceIsDescribedAtItsEarliestPoint(t *testing.T) {
	cause := describeDifferences([]comparison{
		{pair{"n1", "n3"}, [2]stateHash{{9, "bb"}, {9, "ee"}}},
		{pair{"n2", "n3"}, [2]stateHash{{7, "aa"}, {7, "ff"}}},
	})
	require.Equal(t, "The state hash was aa at index 7 on n2, but ff at index 7 on n3", cause)
}

func TestANodeTrustsNoLogOfAMemberWhoseStateIsKnownToDiffer(t *testing.T) {
	c := newComparer("n1", "n2", "n3", "new")
	trustedBy := func(self string) (ids []string) {
		for _, m := range c.members {
			if m.VoterID != self && c.differences.trusts(self, m.VoterID) {
				ids = append(ids, m.VoterID)
			}
		}
		return ids
	}
	require.Empty(t, trustedBy("new"), "it has not heard what the others remember")

	c.differences.inherited = true
	require.Equal(t, []string{"n1", "n2", "n3"}, trustedBy("new"))

	c.round(responses{"n1": quietAt(7, "a"), "n2": quietAt(7, "a"), "n3": quietAt(7, "x")})
	require.Empty(t, trustedBy("new"), "it doesn't know which side it is on")

	c.round(responses{"n1": quietAt(9, "b"), "n2": quietAt(9, "b"), "n3": quietAt(9, "y"), "new": quietAt(9, "b")})
	require.Equal(t, []string{"n1", "n2"}, trustedBy("new"))
	require.Empty(t, trustedBy("n3"))
}
