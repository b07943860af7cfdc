package console

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

func TestACountFromAHistoryWithGapsIsALowerBound(t *testing.T) {
	from := time.Unix(0, 0)
	count := func(points int, counted, total uint64) string {
		h := apitype.History{From: from, To: from.Add(time.Hour), Step: apitype.Duration(time.Minute), AcceptedEvents: counted}
		for i := range points {
			h.Points = append(h.Points, apitype.Point{At: from.Add(time.Duration(i) * time.Minute)})
		}
		return trafficStats(apitype.Channel{Accepted: total}, h, "1h")[0].Value
	}

	require.Equal(t, "≥ 0", count(2, 0, 6))
	require.Equal(t, "6", count(2, 6, 6), "no event is missing")
	require.Equal(t, "5", count(59, 5, 6), "the other event is older")
}
