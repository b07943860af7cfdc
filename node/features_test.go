package node

import (
	"context"
	"log/slog"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/checkpoint"
	"penstock/fsm/command"
	"penstock/internal/testkit/bubble"
)

// appliedAtOnce is a cluster that applies each proposal to one machine immediately.
type appliedAtOnce struct {
	t       *testing.T
	machine *fsm.Machine

	mu      sync.Mutex
	leader  bool
	members []cluster.Member
	index   uint64
}

// set changes the leader and the level that n3 reports.
func (c *appliedAtOnce) set(leader bool, level uint32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.leader = leader
	c.members = []cluster.Member{allowing(fsm.FeatureLevel), allowing(fsm.FeatureLevel + 1), allowing(level)}
}

func allowing(level uint32) cluster.Member {
	return cluster.Member{Health: cluster.HealthAlive, NodeInfo: cluster.NodeInfo{FeatureMax: level}}
}

func (c *appliedAtOnce) applied() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.index
}

func (c *appliedAtOnce) IsLeader() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.leader
}

func (c *appliedAtOnce) Members() []cluster.Member {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.members
}

func (c *appliedAtOnce) Propose(_ context.Context, cmd []byte) ([]byte, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.index++
	out, err := c.machine.Apply(c.index, 1, command.AppendEntry(nil, 1, [][]byte{cmd}))
	require.NoError(c.t, err)
	return out[0], nil
}

// Only the leader proposes a new command. It does so once, after every member reports support for it.
func TestFeaturesWaitForTheOldestMember(t *testing.T) {
	store, err := checkpoint.Open(t.TempDir()+"/fsm.db", checkpoint.Config{})
	require.NoError(t, err)
	defer store.Close()
	machine, err := fsm.Open(store, fsm.Config{})
	require.NoError(t, err)
	synctest.Test(t, func(t *testing.T) {
		c := &appliedAtOnce{t: t, machine: machine}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		f := &features{machine: machine, cluster: c, log: slog.New(slog.DiscardHandler)}
		go f.run(ctx)
		pass := func() { time.Sleep(3 * featurePoll); synctest.Wait() }

		c.set(true, 0)
		pass()
		require.Zero(t, c.applied(), "the cluster is not initialized")
		_, err := c.Propose(ctx, command.Encode(command.ClusterInit{ClusterID: [16]byte{1}, Key: event.HashKey{1}, Name: "c"}))
		require.NoError(t, err)
		pass()
		require.EqualValues(t, 1, c.applied(), "the version of n3 is unknown")
		c.set(false, fsm.FeatureLevel)
		pass()
		require.EqualValues(t, 1, c.applied(), "only a leader proposes")
		c.set(true, 2)
		pass()
		require.EqualValues(t, 2, machine.Feature(), "the level rises as far as the oldest member allows")
		require.NotZero(t, machine.Dedup().Bound)
		c.set(true, fsm.FeatureLevel)
		pass()
		require.EqualValues(t, fsm.FeatureLevel, machine.Feature())
		require.EqualValues(t, fsm.DefaultDedupBound, machine.Dedup().Bound)
		require.EqualValues(t, 4, c.applied())
		pass()
		require.EqualValues(t, 4, c.applied(), "nothing is written once all is there")
	})
}

func TestFirstDedupBoundLeavesRoomAboveExistingIDs(t *testing.T) {
	require.EqualValues(t, 1<<30, firstDedupBound(fsm.DedupInfo{Bytes: 8 << 30, Refusing: 1 << 29}))
	require.EqualValues(t, 8<<30, firstDedupBound(fsm.DedupInfo{Refusing: 3 << 30}))
}

func TestStoppedMemberHoldsTheFeatureLevel(t *testing.T) {
	stopped := allowing(fsm.FeatureLevel)
	stopped.Health = cluster.HealthLeft
	require.Zero(t, commonLevel([]cluster.Member{allowing(fsm.FeatureLevel), stopped}), "it may return with an older version")
}

func TestHeldNodeRefusesNewFeaturesUntilTheHoldEnds(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		cfg := single(t)
		cfg.Cluster.MaxFeatureLevel = 2
		for _, step := range []struct {
			level  string
			status int
			answer string
		}{{"2", http.StatusConflict, "waiting for " + cfg.Node.ID}, {strconv.Itoa(fsm.FeatureLevel), http.StatusCreated, `"changed":true`}} {
			r := start(t, cfg)
			require.Eventually(t, func() bool {
				_, status := r.request("GET", "/v1/cluster", "", nil)
				return strings.Contains(status, `"feature_level":`+step.level)
			}, time.Minute, 20*time.Millisecond)
			status, answer := r.request("PUT", "/v1/channels/c", "application/json", strings.NewReader(`{"semantics":"at-least-once",
			"order":"none","emitters":[{"name":"e","kind":"webhook","webhook":{"url":"http://127.0.0.1:1/${env:PENSTOCK_SECRET_A}"}}]}`))
			require.Equal(t, step.status, status, answer)
			require.Contains(t, answer, step.answer)
			r.stop()
			require.NoError(t, r.wait())
			cfg.Cluster.MaxFeatureLevel = 0
		}
	})
}
