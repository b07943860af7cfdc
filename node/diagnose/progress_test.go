package diagnose

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/emit"
	"penstock/fsm/command"
)

// watch asks for the status as often as a node looks by itself, and returns the last one.
func (c *three) watch(t *testing.T, d time.Duration) (s apitype.Status) {
	for range d / readInterval {
		c.pass(readInterval)
		s = c.status(t, true)
	}
	return s
}

func (c *three) ownerReports(s emit.Status) { c.reports["n2"].Emitters[0].Status = s }

// withReminders begins with an emitter that has read two reminders a month ago, and holds them.
func withReminders(t *testing.T, test func(t *testing.T, c *three)) {
	withThree(t, emit.Status{RunsFor: time.Hour, Delayed: 2, ReadTo: 2}, func(t *testing.T, c *three) {
		channel, _ := c.Machine.Channel("orders")
		channel.Spec.Emitters[0].DeliverAt = "data.at"
		c.Put(channel.Spec)
		c.Send("orders", "b")
		c.pass(29 * 24 * time.Hour)
		require.Empty(t, c.watch(t, time.Minute).Findings)
		test(t, c)
	})
}

func TestRemindersAreNotLateWhileANewOwnerReadsThemAgain(t *testing.T) {
	withReminders(t, func(t *testing.T, c *three) {
		owned := c.reports["n2"].Emitters
		c.reports["n2"].Emitters = nil
		require.Empty(t, c.watch(t, time.Minute).Findings)

		c.reports["n2"].Emitters = owned
		c.ownerReports(emit.Status{RunsFor: time.Second, Delayed: 1, ReadTo: 1})
		require.Empty(t, c.watch(t, 2*time.Minute).Findings)
	})
}

func TestRemindersAreNotLateAfterALongPause(t *testing.T) {
	withReminders(t, func(t *testing.T, c *three) {
		ref := c.Emitter("orders", "crm").EmitterRef
		c.Commit(command.EmitterPause{EmitterRef: ref, Paused: true})
		c.watch(t, 10*time.Minute)

		c.Commit(command.EmitterPause{EmitterRef: ref})
		c.ownerReports(emit.Status{RunsFor: time.Second})
		require.Empty(t, c.watch(t, 2*time.Minute).Findings)
	})
}

func TestRestartsDoNotResetTheAgeOfUnreadEvents(t *testing.T) {
	withReminders(t, func(t *testing.T, c *three) {
		c.ownerReports(emit.Status{RunsFor: time.Second, Delayed: 1, ReadTo: 1})
		require.Empty(t, c.watch(t, 3*time.Minute).Findings)

		// This node restarts too, and learns from another one since when the events have been waiting.
		c.reports["n3"].Waiting = c.service.tracker.report(c.Now())
		c.service.tracker.tracks = nil
		require.Equal(t, apitype.EmitterBehind, c.watch(t, 2*time.Minute).Emitters[0].State)
		require.Equal(t, apitype.Critical, c.status(t, true).Findings[0].Severity)
	})
}

func TestAnEmitterThatItsOwnerDoesNotReportIsBehind(t *testing.T) {
	withReminders(t, func(t *testing.T, c *three) {
		c.reports["n2"].Emitters = nil
		findings := c.watch(t, 5*time.Minute).Findings
		require.Len(t, findings, 1)
		require.Equal(t, apitype.Critical, findings[0].Severity)
		require.Contains(t, findings[0].Cause, "The cause is unknown")
	})
}

func TestAnEmitterThatIsFullOfDelayedEventsIsBehindAndSaysHowToCancelThem(t *testing.T) {
	withReminders(t, func(t *testing.T, c *three) {
		c.ownerReports(emit.Status{RunsFor: time.Hour, Delayed: 2, ReadTo: 2, OutOfCapacity: true, FullOfDelayed: true})
		c.Send("orders", "due")

		s := c.watch(t, 5*time.Minute)
		require.EqualValues(t, 1, s.Emitters[0].Unread)
		require.Len(t, s.Findings, 1)
		f := s.Findings[0]
		require.Equal(t, apitype.Critical, f.Severity)
		require.Contains(t, f.Cause, "2 delayed events")
		require.Contains(t, f.Command, "penstock delayed cancel orders/crm")
		require.Equal(t, "due", f.Event.ID)
	})
}

func TestRemindersThatFallDueDoNotHideUnreadEvents(t *testing.T) {
	withReminders(t, func(t *testing.T, c *three) {
		c.Send("orders", "unread")
		for range 5 * time.Minute / readInterval {
			c.ownerReports(emit.Status{RunsFor: time.Hour, Delayed: 1, ReadTo: 2, Oldest: c.Now().Add(readInterval), OldestSeq: 1})
			c.watch(t, readInterval)
		}

		findings := c.status(t, true).Findings
		require.Len(t, findings, 1)
		require.Equal(t, "unread", findings[0].Event.ID)
	})
}

func TestARestartOfTheOnlyNodeThatKnowsDoesNotResetTheAgeOfUnreadEvents(t *testing.T) {
	withReminders(t, func(t *testing.T, c *three) {
		c.ownerReports(emit.Status{RunsFor: time.Second, Delayed: 1, ReadTo: 1})
		require.Empty(t, c.watch(t, 3*time.Minute).Findings)

		saved := c.service.tracker.report(c.Now())
		c.service.tracker.tracks = nil
		c.watch(t, readInterval)
		c.service.tracker.restore(saved, c.Now())
		require.Equal(t, apitype.EmitterBehind, c.watch(t, 2*time.Minute).Emitters[0].State)
	})
}

func TestANodeThatHasJustStartedKeepsTheCauseOfAnOldDelay(t *testing.T) {
	withReminders(t, func(t *testing.T, c *three) {
		c.ownerReports(emit.Status{RunsFor: time.Hour, Delayed: 1, ReadTo: 1})
		before := c.watch(t, 10*time.Minute).Findings[0]

		c.service.started = c.Now()
		require.Equal(t, before.Cause, c.status(t, true).Findings[0].Cause)
	})
}

func TestAnOverloadedDestinationIsNotAdvisedMoreConcurrency(t *testing.T) {
	withReminders(t, func(t *testing.T, c *three) {
		status := emit.Status{RunsFor: time.Hour, ReadTo: 2, Oldest: c.Now(), OldestSeq: 1, InFlight: 4, LoweredTo: 4}
		c.ownerReports(status)

		early := c.watch(t, readInterval).Emitters[0]
		require.Equal(t, apitype.EmitterSlowed, early.State)
		require.Equal(t, "concurrency 4 of 16, lowered by timeouts", early.Detail)

		c.watch(t, 5*time.Minute)
		status.LastSuccess = c.Now()
		c.ownerReports(status)

		findings := c.watch(t, readInterval).Findings
		require.Len(t, findings, 1)
		require.Contains(t, findings[0].Remedy, "A higher concurrency would not help")
	})
}
