package deadletter

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm"
	"penstock/internal/spec"
)

func TestUnknownEmitterDoesNotListADrainedOneAsPresent(t *testing.T) {
	c := fsm.ChannelInfo{Name: "orders", Spec: spec.Channel{Emitters: []spec.Emitter{{Name: "billing"}, {Name: "crm", Draining: true}}}}

	require.EqualError(t, UnknownEmitter(c, "crm"), `no such emitter "crm": it has drained, and was removed from channel orders`)
}
