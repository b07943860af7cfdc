package fairshare

import (
	"testing"

	"github.com/stretchr/testify/require"
)

const limit = 1 << 16

// grab lets the owners take one unit each in turn, until all are rejected.
func grab(used int64, owners int) (own []int64, total int64) {
	own = make([]int64, owners)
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

func TestALoneOwnerGetsSevenEighths(t *testing.T) {
	_, used := grab(0, 1)
	require.EqualValues(t, limit/8*7, used)
	require.True(t, Use{Limit: limit}.Fits(limit), "one piece that large could never be taken otherwise")
	require.False(t, Use{Limit: limit}.Fits(limit+1))
}

func TestTheLargestOwnerIsRejectedFirst(t *testing.T) {
	const used = limit / 8 * 7
	require.False(t, Use{Limit: limit, Used: used, Own: used - limit/20}.Fits(1))
	require.True(t, Use{Limit: limit, Used: used, Own: limit / 20}.Fits(1))
}

func TestSixteenGreedyOwnersLeaveAThousandthForTheNext(t *testing.T) {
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

func TestEachPartOfTheReserveLetsAnOwnerKeepItsOwnAmount(t *testing.T) {
	for _, c := range []struct{ reserve, free, most int64 }{
		{0, limit/8 - 1, limit/8 - 1}, {0, limit / 16, limit / 16}, {0, limit/16 - 1, (limit/16 - 1) / 8},
		{1600, 1599, 1599}, {1600, 800, 800}, {1600, 799, 99},
	} {
		const more = 10
		u := Use{Limit: limit, Reserve: c.reserve, Used: limit - c.free - more, Own: c.most - more}
		require.True(t, u.Fits(more), "%+v", c)
		u.Own++
		require.False(t, u.Fits(more), "%+v", c)
	}
	require.True(t, Use{Limit: limit, Reserve: 1600, Used: limit - 1601, Own: limit - 1601}.Fits(1), "the reserve is untouched")
	require.False(t, Use{Limit: limit, Used: 1}.Fits(limit-1), "only the first taker may take all")
}
