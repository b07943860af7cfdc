package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"penstock/event"
	"penstock/fsm/command"
)

// The leader calls Check before it appends a command, because a command that is fatal to Apply stops every node
// permanently.
func TestCheckRejectsOnlyCommandsThatAreFatalToApply(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		raw := rapid.SliceOfN(rapid.Byte(), 0, 40).Draw(rt, "bytes")

		// Random bytes seldom begin with a known kind and version, so half of the commands are given one.
		if len(raw) > 1 && rapid.Bool().Draw(rt, "known") {
			raw[0], raw[1] = byte(rapid.IntRange(1, int(command.KindHandover)).Draw(rt, "kind")), 1
		}

		entry := command.AppendEntry(nil, 1, [][]byte{raw})
		_, err := newHarness(rt).m.Apply(1, 1, entry)
		if err != nil {
			require.Error(rt, Check(raw), "%x ends Apply: %v", raw, err)
			require.Error(rt, CheckEntry(entry))
			return
		}

		if command.Kind(raw[0]) == command.KindCarry { // may hold a request of a later format, which Apply calls malformed
			return
		}
		require.NoError(rt, Check(raw), "%x is applied", raw)
		require.NoError(rt, CheckEntry(entry))
	})
}

func TestCheckDetectsANewerFormatInEveryKindOfCommand(t *testing.T) {
	carry := command.Carry{ChannelIndex: 1, First: 1, Spans: []command.Span{{Position: event.Position{Index: 1}, Count: 1}}, Body: []byte{requestFormat}}
	require.NoError(t, Check(command.Encode(carry)))

	carry.Body = []byte{requestFormat + 1}
	for name, raw := range map[string][]byte{
		"event batch":         command.Encode(command.Request{Body: []byte{requestFormat + 1}}),
		"event batch carried": command.Encode(carry),
		"feature level":       command.Encode(command.Feature{Level: FeatureLevel + 1}),
		"version of a kind":   {byte(command.KindTick), 2},
		"kind":                {99, 1},
	} {
		require.ErrorIs(t, Check(raw), command.ErrUnknown, name)
	}
	require.ErrorIs(t, Check([]byte{99}), command.ErrMalformed, "an entry with this command cannot be decoded")
}

// Check runs for every request of events, so it must not copy or decode the body.
func TestCheckOfEventsAllocatesNothing(t *testing.T) {
	request := command.Encode(command.Request{Body: append([]byte{requestFormat}, make([]byte, 1<<20)...)})
	require.Zero(t, testing.AllocsPerRun(100, func() { _ = Check(request) }))
}
