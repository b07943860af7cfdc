package diagnose

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/emit"
	"penstock/fsm"
	"penstock/internal/spec"
	"penstock/node/storage/backup"
)

// pass lets time pass for the cluster and for the node.
func (c *three) pass(d time.Duration) {
	c.Advance(d)
	time.Sleep(d)
}

// found returns the findings that are about no emitter and no node, as "SEVERITY KIND".
func (c *three) found(t *testing.T) (all []string) {
	c.service.reports.expire()
	for _, f := range c.status(t, false).Findings {
		if f.Emitter == "" && f.Node == "" {
			all = append(all, f.Severity+" "+f.Kind)
		}
	}
	return all
}

// traffic runs for a time, in steps of five seconds. Each has an accepted event, a rejection, both or none. usualGap is what
// the history says about the traffic.
func (c *three) traffic(d time.Duration, accepts bool, r *Rejection, usualGap time.Duration) {
	for range d / (5 * time.Second) {
		c.pass(5 * time.Second)
		if accepts {
			c.Send("orders", "")
		}
		if r != nil {
			c.service.NoteRejection(*r)
		}
		if c.Now().Unix()%int64(readInterval.Seconds()) < 5 {
			c.endPeriod(usualGap)
		}
	}
}

func (c *three) endPeriod(usualGap time.Duration) {
	c.service.rejections.review(c.Now(), c.Machine.Channel, func(string) time.Duration { return usualGap })
}

var (
	forged  = &Rejection{Channel: "orders", Reason: "signature", Caller: "203.0.113.9"}
	invalid = &Rejection{Channel: "orders", Reason: "bad-event", Authenticated: true, Caller: "shop at 10.0.3.7"}
)

const (
	steady     = 5 * time.Second
	rejectsAll = "critical channel-rejecting"
	changed    = "warning outcomes-changed"
)

func TestRejectionsWithoutACredentialAreCriticalOnlyIfTheyReplaceSteadyTraffic(t *testing.T) {
	for name, test := range map[string]struct {
		before func(*three)
		gap    time.Duration
		want   []string
	}{
		"they replace it":             {func(*three) {}, steady, []string{rejectsAll}},
		"the traffic was not steady":  {func(*three) {}, 0, []string{changed}},
		"they began in a quiet time":  {func(c *three) { c.traffic(time.Minute, false, nil, steady) }, steady, []string{changed}},
		"they came beside it as well": {func(c *three) { c.traffic(10*time.Minute, true, forged, steady) }, steady, nil},
		"they went on through a quiet time and some minutes of traffic": {func(c *three) {
			c.traffic(time.Minute, false, nil, steady)
			c.traffic(10*time.Minute, false, forged, steady)
			c.traffic(3*time.Minute, true, forged, steady)
		}, steady, nil},
		"they went on through a quiet time and a short burst of traffic": {func(c *three) {
			c.traffic(time.Minute, false, nil, steady)
			c.traffic(10*time.Minute, false, forged, steady)
			c.traffic(time.Minute, true, forged, steady)
		}, steady, []string{changed}},
		"they came beside it, and return after a pause": {func(c *three) {
			c.traffic(10*time.Minute, true, forged, steady)
			c.traffic(10*time.Minute, false, forged, steady)
			c.traffic(20*time.Minute, false, nil, steady)
		}, steady, nil},
		"a few came before": {func(c *three) {
			c.traffic(10*time.Second, true, forged, steady)
			c.traffic(time.Minute, true, nil, steady)
		}, steady, []string{rejectsAll}},
		"it has happened before": {func(c *three) {
			c.traffic(10*time.Minute, false, forged, steady)
			c.traffic(time.Minute, true, nil, steady)
		}, steady, []string{rejectsAll}},
	} {
		withThree(t, emit.Status{}, func(t *testing.T, c *three) {
			c.traffic(time.Minute, true, nil, test.gap)
			test.before(c)

			for _, d := range []time.Duration{4 * time.Minute, 2 * time.Hour} {
				c.traffic(d, false, forged, test.gap)
				require.Equal(t, test.want, c.found(t), "%s, after %s", name, d)
			}
		})
	}
}

func TestAKnownSenderWhoseEventsAreAllRejectedIsCriticalUntilOneIsAccepted(t *testing.T) {
	withThree(t, emit.Status{}, func(t *testing.T, c *three) {
		c.traffic(5*time.Second, false, invalid, 0)
		c.pass(61 * time.Second)
		require.Empty(t, c.found(t), "one bad request")

		for range 4 { // a sender with little traffic
			c.pass(5 * time.Minute)
			c.service.NoteRejection(*invalid)
		}
		c.pass(4 * time.Minute)
		require.Equal(t, []string{rejectsAll}, c.found(t))
		require.Equal(t, "It has rejected 5 requests with an invalid event in 25 minutes. The latest was 4 minutes ago, from shop at 10.0.3.7.", c.status(t, false).Findings[0].Cause)

		c.Send("orders", "")
		require.Empty(t, c.found(t))
	})
}

func TestFixingTheOnlySenderRaisesNoNewWarning(t *testing.T) {
	withThree(t, emit.Status{}, func(t *testing.T, c *three) {
		c.traffic(time.Minute, true, nil, steady)
		c.traffic(5*time.Minute, false, invalid, steady)
		require.Equal(t, []string{rejectsAll}, c.found(t))

		for range 12 {
			c.traffic(5*time.Second, true, nil, steady)
			require.Empty(t, c.found(t))
		}

		c.traffic(2*time.Minute, true, invalid, steady)
		require.Equal(t, []string{changed}, c.found(t), "some rejections have come back")
	})
}

func TestASenderWithLittleTrafficAmongOthersStaysAWarningBetweenItsRequests(t *testing.T) {
	withThree(t, emit.Status{}, func(t *testing.T, c *three) {
		for i := range 10 {
			c.service.NoteRejection(*invalid)
			c.traffic(2*time.Minute, true, nil, steady)
			require.Equal(t, i >= 2, slices.Contains(c.found(t), changed))
		}
		c.traffic(5*time.Minute, true, nil, steady)
		require.Empty(t, c.found(t))
	})
}

func TestUnauthenticatedCallersCannotCrowdOutTheRejectionsOfOthers(t *testing.T) {
	m, now := newRejections(), time.Unix(1e9, 0)
	for i := range 2 * maxRejected {
		m.add(Rejection{Channel: fmt.Sprint("c", i), Reason: "unauthorized"}, &fsm.ChannelInfo{}, now)
	}
	m.add(*invalid, &fsm.ChannelInfo{}, now)
	require.Len(t, m.all(), maxRejected+1)
	m.review(now.Add(forgetAfter+time.Second), func(string) (fsm.ChannelInfo, bool) { return fsm.ChannelInfo{}, true }, nil)
	require.Empty(t, m.all())
}

func TestACallerWithoutThePermissionCannotMakeAQuietChannelCritical(t *testing.T) {
	withThree(t, emit.Status{}, func(t *testing.T, c *three) {
		c.traffic(5*time.Second, true, nil, 0)
		c.traffic(5*time.Minute, false, &Rejection{Channel: "orders", Reason: "forbidden", Authenticated: true, Caller: "viewer at 10.0.3.8"}, 0)
		require.Equal(t, []string{changed}, c.found(t))
	})
}

func TestMadeUpChannelNamesCrowdOutNoOtherFinding(t *testing.T) {
	withThree(t, emit.Status{}, func(t *testing.T, c *three) {
		for i := range maxRejected {
			c.service.NoteRejection(Rejection{Channel: fmt.Sprint("c", i), Reason: ReasonNoChannel, Authenticated: true})
		}
		c.traffic(2*time.Minute, true, invalid, steady)
		require.Contains(t, c.found(t), changed)
		require.Zero(t, c.status(t, false).MoreFindings)
	})
}

func TestAChannelThatNeverHadAnEventIsSilentToo(t *testing.T) {
	withThree(t, emit.Status{}, func(t *testing.T, c *three) {
		c.Put(spec.Channel{Name: "new", Semantics: spec.AtLeastOnce, Order: spec.OrderNone, SilentAfter: spec.Duration(time.Minute)})
		c.pass(59 * time.Second)
		require.Empty(t, c.found(t))
		c.pass(2 * time.Second)
		require.Equal(t, []string{"critical channel-silent"}, c.found(t))
		c.Send("new", "")
		require.Empty(t, c.found(t))
	})
}

func TestBackupsAreOneFindingForTheClusterUnlessANodeSwitchesItOff(t *testing.T) {
	withThree(t, emit.Status{}, func(t *testing.T, c *three) {
		require.Empty(t, c.found(t), "n1 has backup.warn: false")
		c.service.deps.BackupWarn = true
		require.Equal(t, []string{"warning no-backup"}, c.found(t))

		c.service.deps.BackupEvery = time.Hour
		c.reports["n3"].Backup = backupReport{State: backup.State{Newest: c.Now()}}
		c.pass(2 * time.Hour)
		require.Empty(t, c.found(t))
		require.Equal(t, "n3", c.status(t, false).Backup.Node)
		c.pass(time.Hour)
		require.Equal(t, []string{"warning backup-overdue"}, c.found(t))
		require.True(t, slices.ContainsFunc(c.status(t, false).Findings, func(f apitype.Finding) bool { return f.Title == "The newest backup is 3 hours old" }))

		delete(c.reports, "n3")
		require.Empty(t, c.found(t), "the node with the newest backup does not respond")
	})
}

func TestTotalFailureIsNoticedOnAChannelThatStrangersKeepTrying(t *testing.T) {
	withThree(t, emit.Status{}, func(t *testing.T, c *three) {
		for range 30 {
			c.traffic(5*time.Second, true, forged, steady)
			c.traffic(15*time.Second, true, nil, steady)
		}
		require.Empty(t, c.found(t))

		// The real sender's signatures are now wrong as well.
		for _, d := range []time.Duration{3 * time.Minute, 2 * time.Hour} {
			c.traffic(d, false, forged, steady)
			require.Equal(t, []string{changed}, c.found(t), "after %s", d)
		}
	})
}
