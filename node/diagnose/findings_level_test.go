package diagnose

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/cluster"
	"penstock/emit"
)

// withUpgraded runs a test on a steady cluster at level 1, all of whose nodes support level 2.
func withUpgraded(t *testing.T, test func(t *testing.T, c *three)) {
	withThree(t, emit.Status{}, func(t *testing.T, c *three) {
		require.EqualValues(t, 1, c.Machine.Feature())
		c.service.deps.Version = "0.4.0"
		c.service.deps.SupportedLevel = 2

		c.health = map[string]cluster.Health{}
		c.info = map[string]cluster.NodeInfo{}
		for _, id := range []string{"n1", "n2", "n3"} {
			c.health[id] = cluster.HealthAlive
			c.info[id] = cluster.NodeInfo{Version: "0.4.0", FeatureMax: 2}
		}
		for _, r := range c.reports {
			r.Uptime = time.Hour
			r.Level = levelReport{Applied: 1, Supported: 2}
		}

		time.Sleep(levelGrace)
		test(t, c)
	})
}

func (c *three) pinLevel(id string) {
	c.info[id] = cluster.NodeInfo{Version: "0.4.0", FeatureMax: 1}
	c.reports[id].Level.Pinned = 1
}

func (c *three) runFirstRelease(id string) {
	c.info[id] = cluster.NodeInfo{Version: "0.3.0", FeatureMax: 1}
	c.reports[id].Level = levelReport{}
}

func (c *three) levelFindings(t *testing.T) []apitype.Finding {
	c.service.Refresh()
	return slices.DeleteFunc(c.status(t, false).Findings, func(f apitype.Finding) bool { return !levelHeld.is(f) })
}

func TestAHeldLevelIsOneWarningThatNamesItsCauses(t *testing.T) {
	for name, test := range map[string]struct {
		arrange     func(*three)
		node, cause string
	}{
		"two pins": {
			arrange: func(c *three) { c.pinLevel("n2"); c.pinLevel("n3") },
			cause:   "The setting cluster.max_feature_level pins the level on n2 and n3.",
		},
		"an older version": {
			arrange: func(c *three) { c.runFirstRelease("n3") },
			node:    "n3",
			cause:   "An older version is still running on n3.",
		},
		"a member that is down": {
			arrange: func(c *three) { c.down["n3"], c.health["n3"] = true, cluster.HealthDead },
			node:    "n3",
			cause:   "The cluster has no steady contact with n3.",
		},
		"a member that reports but does not gossip": {
			arrange: func(c *three) { c.health["n2"] = cluster.HealthSuspect },
			node:    "n2",
			cause:   "The cluster has no steady contact with n2.",
		},
		"a pin and an older version": {
			arrange: func(c *three) { c.pinLevel("n2"); c.runFirstRelease("n3") },
			cause:   "An older version is still running on n3. The setting cluster.max_feature_level pins the level on n2.",
		},
	} {
		t.Run(name, func(t *testing.T) {
			withUpgraded(t, func(t *testing.T, c *three) {
				test.arrange(c)

				findings := c.levelFindings(t)
				require.Len(t, findings, 1)
				require.Equal(t, apitype.Warning, findings[0].Severity)
				require.Equal(t, "The cluster stays at feature level 1", findings[0].Title)
				require.Equal(t, test.cause, findings[0].Cause)
				require.Equal(t, test.node, findings[0].Node)
				require.Contains(t, findings[0].Remedy, "roll back", "every remedy ends that option")
			})
		})
	}
}

func TestALevelThatNeedsNoOperatorIsNoFinding(t *testing.T) {
	for name, arrange := range map[string]func(*three){
		"it is about to rise":          func(*three) {},
		"it has risen on another node": func(c *three) { c.health["n3"], c.reports["n2"].Level.Applied = cluster.HealthSuspect, 2 },
		"a pin allows it":              func(c *three) { c.reports["n2"].Level.Pinned = 2 },
		"a node has just restarted":    func(c *three) { c.runFirstRelease("n3"); c.reports["n2"].Uptime = levelGrace - 1 },
		"the cluster has just formed":  func(c *three) { c.health["n3"], c.leaderSince = cluster.HealthSuspect, time.Now() },
		"there is no leader":           func(c *three) { c.runFirstRelease("n3"); c.leader = "" },
	} {
		t.Run(name, func(t *testing.T) {
			withUpgraded(t, func(t *testing.T, c *three) {
				arrange(c)
				require.Empty(t, c.levelFindings(t))
			})
		})
	}
}

func TestAPinIsAFindingRightAfterTheStart(t *testing.T) {
	withUpgraded(t, func(t *testing.T, c *three) {
		c.pinLevel("n2")
		c.reports["n2"].Uptime = 0
		c.leaderSince = time.Now()

		require.Len(t, c.levelFindings(t), 1)
	})
}

func TestAnOlderMemberLearnsOfTheHeldLevelAsACondition(t *testing.T) {
	withUpgraded(t, func(t *testing.T, c *three) {
		c.pinLevel("n2")
		require.Empty(t, c.service.levelConditions(), "every member can make the finding itself")

		c.runFirstRelease("n3")
		r, err := c.service.reportHere(t.Context(), struct{}{})
		require.NoError(t, err)
		require.Len(t, r.Conditions, 1)
		require.Equal(t, "An older version is still running on n3.", r.Conditions[0].Finding.Cause)
	})
}
