package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
)

func TestEventsFromBeforeLevel2AreStillKnownAfterARestart(t *testing.T) {
	r := newHarness(t)
	r.putChannel(channelOf("c"))
	before := r.send("c", "a").Index
	require.True(t, r.m.PredatesLevel2(before))

	r.apply(command.Feature{Level: secondLevel})
	after := r.send("c", "b").Index

	for _, m := range []*Machine{r.m, r.reopen()} {
		require.True(t, m.PredatesLevel2(before))
		require.False(t, m.PredatesLevel2(after))
	}
}
