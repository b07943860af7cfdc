//go:build linux

package main

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestARerunSelectsOneScenarioAndKeepsTheSuitesFlags(t *testing.T) {
	flags := suiteCommand().Flags()
	require.NoError(t, flags.Parse([]string{"--short", "--only", "a,b", "--shard", "1/2", "--binary", "bin/penstock"}))

	command := rerunCommand(flags, "queues, clocks", 7)

	require.Equal(t, `make build-core bin/jepsen && bin/jepsen suite --only '"queues, clocks"' --seed 7 --binary='bin/penstock' --short='true'`, command)
}
