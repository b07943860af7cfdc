package diagnose

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/emit"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/internal/untrusted"
	"penstock/node/dispatch/deadletter"
)

// withTwoEmitters gives n2 a second emitter with the same status, in another channel.
func withTwoEmitters(t *testing.T, status emit.Status, test func(t *testing.T, c *three)) {
	withThree(t, status, func(t *testing.T, c *three) {
		c.Put(spec.Channel{
			Name:      "refunds",
			Semantics: spec.AtLeastOnce,
			Order:     spec.OrderNone,
			Emitters:  []spec.Emitter{{Name: "bank", Kind: spec.KindStdout, Stdout: &spec.Stdout{}}},
		})
		e := c.Own(c.Emitter("refunds", "bank"), "n2")
		c.Send("refunds", "a")
		c.reports["n2"].Emitters = append(c.reports["n2"].Emitters, ownedEmitter{Ref: e.EmitterRef, Status: status})
		test(t, c)
	})
}

func TestEmittersThatOneCauseBlocksShareAFinding(t *testing.T) {
	withTwoEmitters(t, emit.Status{Blocked: "it cannot write dead letters"}, func(t *testing.T, c *three) {
		findings := c.status(t, true).Findings
		require.Len(t, findings, 1)
		require.Equal(t, "orders/crm is blocked, and the same cause stops 1 other emitter", findings[0].Title)
		require.Equal(t, "n2", findings[0].Node)
		require.Empty(t, findings[0].Channel)
		require.Equal(t, apitype.Warning, findings[0].Severity)

		require.Equal(t, apitype.Critical, c.watch(t, 5*time.Minute).Findings[0].Severity)
	})
}

func TestEmittersThatTheirOwnerDoesNotRunShareAFinding(t *testing.T) {
	withTwoEmitters(t, emit.Status{}, func(t *testing.T, c *three) {
		c.reports["n2"].Emitters = nil

		findings := c.watch(t, 5*time.Minute).Findings
		require.Len(t, findings, 1)
		require.Equal(t, apitype.Critical, findings[0].Severity)
	})
}

func TestAMissingLeaderIsNotRepeatedForEachEmitter(t *testing.T) {
	withTwoEmitters(t, emit.Status{}, func(t *testing.T, c *three) {
		c.leader = ""

		findings := c.watch(t, 5*time.Minute).Findings
		require.True(t, noLeader.is(findings[0]))
		require.False(t, slices.ContainsFunc(findings, emitterBehind.is))
	})
}

func TestANodeWithoutALeaderExportsNoMergedFinding(t *testing.T) {
	withTwoEmitters(t, emit.Status{Blocked: "it cannot write dead letters"}, func(t *testing.T, c *three) {
		findings := c.status(t, true).Findings
		findings[0].Node = c.service.deps.Name

		leaderless := view{deps: &c.service.deps}
		require.Empty(t, leaderless.reliable(findings))
	})
}

func TestAnEmitterThatHasStoppedAtPoisonBlamesOnlyThat(t *testing.T) {
	withThree(t, emit.Status{}, func(t *testing.T, c *three) {
		// The batch that held the poison has had one attempt, which delivered only the events before it.
		failure := &delivery.Attempt{At: c.Now(), Class: delivery.ClassTransient, Reason: "it is behind poison"}
		c.reports["n2"].Emitters[0].Status = emit.Status{
			AtPoison: true, LastFailure: failure, Retrying: 1, Oldest: c.Now(), OldestFailed: c.Now(), OldestBlocks: true, BehindOldest: 1,
		}

		e := c.Emitter("orders", "crm")
		index := c.Send("orders", "invalid", "waiting").Index
		outcome := command.Outcome{First: e.NextSeq, Last: e.NextSeq, Kind: delivery.Poison, Positions: []event.Position{{Index: index}}}
		require.Equal(t, command.OK, c.Report(e, outcome))

		findings := c.watch(t, 5*time.Minute).Findings
		require.Len(t, findings, 1)
		require.True(t, poison.is(findings[0]))
		require.Equal(t, apitype.Critical, findings[0].Severity)
		require.Contains(t, findings[0].Consequence, "has stopped")
	})
}

// A sink may build on each event, as a copy of a table does, and then only its own error says how to go on.
func TestTheParkedEventsOfASinkPluginGetItsWholeAdviceAndNoOfferToDiscard(t *testing.T) {
	withThree(t, emit.Status{}, func(t *testing.T, c *three) {
		v, err := c.service.newView(t.Context(), func(string) bool { return true })
		require.NoError(t, err)

		advice := strings.Repeat("the table was replaced, ", 20) + "so empty the target"
		groups := []*deadletter.Group{{Causes: 1, Events: 1, Response: untrusted.Stored([]byte(advice))}}
		groups[0].Newest.State = fsm.StateParked
		findingFor := func(declared spec.Emitter) apitype.Finding {
			return v.parkedFinding(&emitter{ref: c.Emitter("orders", "crm").EmitterRef, declared: &declared}, groups)
		}

		ofPlugin := findingFor(spec.Emitter{Plugin: &spec.Plugin{Name: "ledger"}})
		require.Contains(t, ofPlugin.Cause, advice)
		require.NotContains(t, ofPlugin.Remedy, "discard")

		ofWebhook := findingFor(spec.Emitter{Webhook: &spec.Webhook{}})
		require.NotContains(t, ofWebhook.Cause, advice)
		require.Contains(t, ofWebhook.Remedy, "discard")
	})
}
