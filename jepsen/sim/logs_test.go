package main

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"penstock/jepsen/history"
)

func TestAFingerprintDependsOnTheLogButNotOnMemoryAddresses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fingerprintOf := func(line string) string {
			l := newLogs(&run{dir: t.TempDir(), clock: history.NewClock()})
			l.write("n1", line)
			return l.fingerprint()
		}

		first := fingerprintOf(`msg="starting leadership transfer" id=0x196ef25d5540 term=2`)

		require.Equal(t, first, fingerprintOf(`msg="starting leadership transfer" id=0x14a093703540 term=2`))
		require.NotEqual(t, first, fingerprintOf(`msg="starting leadership transfer" id=0x196ef25d5540 term=3`))
	})
}
