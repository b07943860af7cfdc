package console

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

func TestFlowPutsEachChannelLevelWithItsOwnEmitters(t *testing.T) {
	var v visit
	v.Status.Channels = []apitype.ChannelRate{{Name: "busy"}, {Name: "orders"}, {Name: "results"}}
	for _, channel := range []string{"results", "orders", "results", "results", "quiet", "results"} {
		v.Status.Emitters = append(v.Status.Emitters, apitype.Emitter{Channel: channel, Name: "out"})
	}

	f := v.flow()

	emitterAt := map[int]string{}
	for _, emitter := range f.Out {
		emitterAt[emitter.Y] = emitter.Name
	}
	require.Len(t, f.In, 3)
	for _, channel := range f.In {
		require.Equal(t, channel.Name+" / out", emitterAt[channel.Y])
	}
}
