package diagnose

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/emit"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
)

func TestAHoldIsNotBlamedOnAnOperator(t *testing.T) {
	withThree(t, emit.Status{}, func(t *testing.T, c *three) {
		c.Commit(command.Feature{Level: fsm.HoldLevel}, command.Hold{Held: true})
		require.Equal(t, apitype.EmitterHeld, c.status(t, true).Emitters[0].State)

		c.Advance(time.Second)
		c.Commit(command.EmitterPause{EmitterRef: c.Emitter("orders", "crm").EmitterRef, Paused: true})
		require.Equal(t, "an operator has paused it", c.status(t, true).Emitters[0].Detail)
	})
}

func TestAnEmitterWithAFullBacklogIsNotOK(t *testing.T) {
	withThree(t, emit.Status{}, func(t *testing.T, c *three) {
		channel, _ := c.Machine.Channel("orders")
		channel.Spec.Retention.MaxUnresolved = spec.Size(1 << 20)
		c.Put(channel.Spec)
		require.Equal(t, apitype.EmitterOK, c.status(t, true).Emitters[0].State)
		large := testbed.Event("large")
		large.Data = []byte(`"` + strings.Repeat("x", 600_000) + `"`)
		for _, large.ID = range []string{"b", "c"} {
			c.Commit(c.RequestOf("orders", large))
		}
		require.Equal(t, apitype.EmitterBehind, c.status(t, true).Emitters[0].State)
	})
}

func TestAnEmitterWithDeliverAtIsNotOKWhileEventsWaitForTheirVerdicts(t *testing.T) {
	withThree(t, emit.Status{Delayed: 1, RunsFor: time.Hour}, func(t *testing.T, c *three) {
		channel, _ := c.Machine.Channel("orders")
		channel.Spec.Emitters[0].DeliverAt = "data.at"
		channel.Spec.Emitters[0].Filter = "true"
		c.Put(channel.Spec)
		c.Send("orders", "undecided")
		require.Equal(t, apitype.EmitterOK, c.status(t, true).Emitters[0].State)

		status := c.watch(t, 5*time.Minute)
		require.Equal(t, apitype.EmitterBehind, status.Emitters[0].State)
		require.NotEmpty(t, status.Findings)
	})
}

func TestOnlyAFailureOfTheEmittersExpressionsIsBlamedOnItsSpec(t *testing.T) {
	for _, c := range []struct {
		class          delivery.Class
		cause          delivery.Cause
		reason, remedy string
	}{
		{delivery.ClassPermanent, delivery.CauseTransform, "the transform failed", "Fix the emitter's spec."},
		{delivery.ClassPoison, delivery.CauseRequest, "webhook.fields: the data is not a JSON object", "Fix the emitter's spec."},
		{delivery.ClassTransient, delivery.CauseOther, "the proxy cannot be reached", "Fix the destination."},
		{delivery.ClassAuth, delivery.CauseOther, "the token server responded with 503", "Fix the destination."},
	} {
		e := &emitter{Emitter: apitype.Emitter{
			State:       apitype.EmitterFailing,
			LastFailure: &apitype.Failure{Class: c.class.String(), Error: delivery.NothingSent + c.reason},
		}}
		e.status.LastFailure = &delivery.Attempt{Class: c.class, Cause: c.cause, Reason: e.LastFailure.Error}
		e.channel = &fsm.ChannelInfo{Spec: spec.Channel{Semantics: spec.AtMostOnce}}
		e.declared = new(spec.Emitter)

		f, _ := new(view).stateFinding(e)
		require.Equal(t, c.remedy, f.Remedy, c.reason)
	}
}
