package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

func TestADegradedClusterKeepsAcknowledgingAndDelivering(t *testing.T) {
	systems.Only(t)

	// The seed of each step draws the details that its name describes.
	for name, s := range map[string]step{
		"all fsyncs take 700 ms":                   {Kind: "slow-disks", Target: "all", Seed: 1},
		"the leader stalls on fsyncs of 100 ms":    {Kind: "slow-election", Target: "all", Seed: 0},
		"the leader is killed on fsyncs of 100 ms": {Kind: "slow-election", Target: "all", Seed: 2},
		"the leader is killed on fsyncs of 700 ms": {Kind: "slow-election", Target: "all", Seed: 1},
		"all connections die silently":             {Kind: "blackhole", Target: "all"},
		"the connections of one node die silently": {Kind: "blackhole", Target: "n2"},
		"one node cannot reach a destination":      {Kind: "no-route", Target: "n2"},
		"all disks pause":                          {Kind: "disk-pause", Target: "all"},
		"a burst meets a small receiver":           {Kind: "overload", Target: "n1"},
	} {
		t.Run(name, func(t *testing.T) {
			s.At, s.For = 5*time.Second, 10*time.Second
			require.Equal(t, 1, passes(t, small(s)).Steps[s.Kind])
		})
	}
}

func TestDeliveriesDoNotWaitForANodeThatFallsFurtherAndFurtherBehind(t *testing.T) {
	systems.Only(t)

	p := small(step{At: 5 * time.Second, For: time.Minute, Kind: "lag", Target: "n2", Seed: 1})
	p.Channels[0].Rate = 150
	require.Equal(t, 1, passes(t, p).Steps["lag"])
}
