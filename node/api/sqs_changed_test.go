package api

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/internal/spec"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/sqsclient"
	"penstock/node/storage/logread"
)

func TestAMessageThatMeetsAChangeIsStoredUnderTheNewSettings(t *testing.T) {
	// withQueues returns a channel in which the emitters blue and green have queues of these names.
	withQueues := func(blue, green string, delay time.Duration) spec.Channel {
		c := orders()
		c.Emitters = []spec.Emitter{
			{Name: "blue", Kind: spec.KindQueue, Queue: &spec.Queue{Name: blue}, Delay: spec.Duration(delay)},
			{Name: "green", Kind: spec.KindQueue, Queue: &spec.Queue{Name: green}},
		}
		return c
	}

	for name, c := range map[string]struct {
		changed         spec.Channel
		extension, want string
	}{
		"a new delay":                      {withQueues("jobs", "spare", time.Minute), event.ExtensionDelay, "60"},
		"the name passes to another queue": {withQueues("retired", "jobs", 0), event.ExtensionQueue, "green"},
	} {
		bubble.Run(t, name, func(t *testing.T) {
			s := newSurface(t)
			ch := s.Put(withQueues("jobs", "spare", 0))
			port := bubble.Server(t, s.api.SQS(SQSConfig{Evictable: func(context.Context, string, bool) {}}))

			// The change is committed after the port has looked up the queue.
			s.BeforePropose = func(context.Context, []byte) error {
				s.BeforePropose = nil
				s.Put(c.changed)
				return nil
			}
			client := sqsclient.Client{HTTP: bubble.Client(t), URL: port.URL, Queue: "jobs"}
			_, err := client.Call(t.Context(), "SendMessage", sqsclient.In{"MessageBody": "job"})
			require.NoError(t, err)

			stored, err := logread.New(s.Log, s.Machine, 1<<20).At(ch.Index, event.Position{Index: s.Applied()})
			require.NoError(t, err)
			message, err := stored.Request.Event(stored.I)
			require.NoError(t, err)
			got, _ := message.Extension(c.extension)
			require.Equal(t, c.want, got)
		})
	}
}
