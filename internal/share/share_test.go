package share

import (
	"testing"

	"github.com/stretchr/testify/require"
)

const limit = 1 << 16

// grab lets the holders take one unit each in turn, until all are refused.
func grab(used int64, holders int) (own []int64, total int64) {
	own = make([]int64, holders)
	for took := true; took; {
		took = false
		for i := range own {
			if (Use{Limit: limit, Used: used, Own: own[i]}).Fits(1) {
				own[i], used, took = own[i]+1, used+1, true
			}
		}
	}
	return own, used
}

func TestALoneHolderGetsSevenEighths(t *testing.T) {
	_, used := grab(0, 1)
	require.EqualValues(t, limit/8*7, used)
	require.True(t, Use{Limit: limit}.Fits(limit), "one piece that large could never be taken otherwise")
	require.False(t, Use{Limit: limit}.Fits(limit+1))
}

func TestTheLargestHolderIsRefusedFirst(t *testing.T) {
	const used = limit / 8 * 7
	require.False(t, Use{Limit: limit, Used: used, Own: used - limit/20}.Fits(1))
	require.True(t, Use{Limit: limit, Used: used, Own: limit / 20}.Fits(1))
}

func TestSec03SixteenGreedyHoldersLeaveAThousandthForTheNext(t *testing.T) {
	_, together := grab(0, 16)
	var inTurn int64
	for range 16 {
		_, inTurn = grab(inTurn, 1)
	}
	for _, used := range []int64{together, inTurn} {
		next, _ := grab(used, 1)
		require.Greater(t, next[0], int64(limit/1000))
	}
}
