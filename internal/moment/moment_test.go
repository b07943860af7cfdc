package moment

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestARangeIsRewrittenAsNodesReadIt(t *testing.T) {
	now := time.Date(2027, 1, 5, 14, 0, 0, 0, time.UTC)
	for typed, want := range map[[2]string][2]string{
		{"", ""}:                             {"", ""},
		{"2h", "10m"}:                        {"2h", "10m"},
		{"2027-01-04", "2027-01-05"}:         {"2027-01-04T00:00:00Z", "2027-01-05T00:00:00Z"},
		{"2027-01-05 13:00 UTC", "tomorrow"}: {"2027-01-05T13:00:00Z", "tomorrow"},
		{"2027-01-06", "2027-01-06"}:         {"2027-01-06T00:00:00Z", "0s"},
	} {
		since, until := Range(typed[0], typed[1], now)
		require.Equal(t, want, [2]string{since, until})
	}
}
