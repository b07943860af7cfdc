package queue

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/emit/factory"
	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
)

func TestPostponingMakesNoCopyThatTheDestinationCouldApplyTwice(t *testing.T) {
	plugin := spec.Emitter{Kind: spec.KindPlugin, Plugin: &spec.Plugin{Name: "postgres"}}
	file := spec.Emitter{Kind: spec.KindFile, File: &spec.File{Directory: "out"}}
	webhook := spec.Emitter{Kind: spec.KindWebhook, Webhook: &spec.Webhook{URL: "https://example.com"}}
	for name, want := range map[string]struct {
		emitter  spec.Emitter
		attempts uint32
		job      string
		copies   int
	}{
		"by sequence number": {emitter: plugin, attempts: 1},
		"by batch id":        {emitter: file, attempts: 1},
		"by event id":        {emitter: webhook, attempts: 1, copies: 1},
		"never attempted":    {emitter: plugin, copies: 1},
		"a job's own batch":  {emitter: plugin, attempts: 1, job: "job", copies: 1},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCopier(t)
			want.emitter.Name = "e"
			want.emitter.Delay = spec.Duration(time.Hour)
			want.emitter.Batch.Events = 1
			c.bed.Put(spec.Channel{Name: "c", Semantics: spec.AtLeastOnce, Order: spec.OrderNone, Emitters: []spec.Emitter{want.emitter}})
			e := c.bed.Own(c.bed.Emitter("c", "e"), "n1")
			at := event.Position{Index: c.bed.Send("c", "a").Index}
			dead := command.Outcome{First: 1, Last: 1, Kind: delivery.Dead, Attempts: want.attempts, Positions: []event.Position{at}}
			require.Equal(t, command.OK, c.bed.Report(e, dead))

			replay := &emit.Batch{Job: want.job, Deliveries: []emit.Delivery{{Seq: 1, Event: testbed.Event("a"), Position: at}}}
			result := Postponer{Service: c.Service}.Postpone(t.Context(), "e", factory.Sender{EmitterRef: e.EmitterRef}, replay, 1)
			require.Len(t, c.requests, want.copies)
			require.Equal(t, want.copies > 0, result.OK, result.Reason)
		})
	}
}
