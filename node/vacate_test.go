package node

import (
	"context"
	"encoding/json"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/cluster/fitness"
)

func voters(reachable ...bool) (members []cluster.Member) {
	for i, r := range reachable {
		members = append(members, cluster.Member{ID: string(rune('a' + i)), Suffrage: "voter", Reachable: r, MayOwn: r})
	}
	return members
}

// The request first waits as long as an emitter may take to stop. The change itself then gets the request's full
// timeout.
func TestANodeHasAllItsTimeToHandOverBeforeItLosesItsVote(t *testing.T) {
	const request, limit = 10 * time.Second, 15 * time.Second
	for name, test := range map[string]struct{ owner, leaves, waits time.Duration }{
		"a slow destination":  {owner: 9 * time.Second, leaves: time.Hour, waits: 9 * time.Second},
		"one that hangs":      {owner: time.Hour, leaves: time.Hour, waits: limit},
		"this node must stop": {owner: time.Hour, leaves: 3 * time.Second, waits: 3 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				leaving := make(chan struct{})
				v := vacancy{
					members: func() []cluster.Member { return voters(true, true, true, true) },
					limit:   limit,
					leaving: leaving,
					vacate: func(ctx context.Context, id string, to []string) {
						require.Equal(t, "a", id)
						require.Equal(t, []string{"b", "c", "d"}, to)
						select {
						case <-time.After(test.owner):
						case <-ctx.Done():
						}
					},
				}

				leaves := time.AfterFunc(test.leaves, func() { close(leaving) })
				defer leaves.Stop()
				ctx, cancel := context.WithTimeout(t.Context(), request)
				defer cancel()

				began := time.Now()
				ctx, cancelChange := v.before(ctx, "a", false)
				defer cancelChange()

				require.Equal(t, test.waits, time.Since(began))
				require.NoError(t, ctx.Err())
				end, _ := ctx.Deadline()
				require.Equal(t, request, time.Until(end))
			})
		})
	}
}

// No emitter may move before the leader rejects the change.
func TestNothingIsHandedOverForAChangeThatIsRejected(t *testing.T) {
	nonvoter := append(voters(true, true, true), cluster.Member{ID: "n", Suffrage: "nonvoter", Reachable: true, MayOwn: true})
	leaver := voters(true, true)
	leaving, _ := json.Marshal(reported{Leaving: true})
	leaver[1].MayOwn = acceptsEmitters(leaving)

	for name, test := range map[string]struct {
		members []cluster.Member
		id      string
		force   bool
		moves   bool
	}{
		"three, one to spare":               {voters(true, true, true), "a", false, false},
		"forced":                            {voters(true, true, true), "a", true, true},
		"four":                              {voters(true, true, true, true), "a", false, true},
		"five, two are dead":                {voters(true, true, true, false, false), "a", false, false},
		"five, two are dead, and forced":    {voters(true, true, true, false, false), "a", true, false},
		"five, one is dead":                 {voters(true, true, true, true, false), "a", false, false},
		"four, one is dead":                 {voters(true, true, true, false), "a", false, true},
		"the dead one of four":              {voters(true, true, true, false), "d", false, false},
		"two":                               {voters(true, true), "a", false, false},
		"two, forced":                       {voters(true, true), "a", true, true},
		"the only one":                      {voters(true), "a", true, false},
		"no member":                         {voters(true, true, true, true), "x", true, false},
		"one without a vote":                {nonvoter, "n", true, false},
		"nobody is there to take them over": {leaver, "a", true, false},
		"no leader":                         {nil, "a", true, false},
	} {
		t.Run(name, func(t *testing.T) {
			moved := false
			v := vacancy{
				members: func() []cluster.Member { return test.members },
				limit:   time.Second,
				vacate:  func(context.Context, string, []string) { moved = true },
			}

			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			_, cancelChange := v.before(ctx, test.id, test.force)
			cancelChange()
			require.Equal(t, test.moves, moved)
		})
	}
}

func TestAStoppingNodeHandsOverToASlowOneOnlyIfThereIsNoOther(t *testing.T) {
	members := voters(true, true, true)
	members[1].Fitness = fitness.Slow

	require.Equal(t, []string{"c"}, nextOwnersAmong(members, "a"))

	members[2].MayOwn = false
	require.Equal(t, []string{"b"}, nextOwnersAmong(members, "a"))
}
