package humanize

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestNumbersReadAsPeopleWriteThem(t *testing.T) {
	for got, want := range map[string]string{
		Number(999): "999", Number(1234567): "1,234,567", Number(-123456): "-123,456",
		Count(1, "event"): "1 event", Count(0, "event"): "0 events",
		Duration(-time.Hour): "0 seconds", Duration(119 * time.Second): "119 seconds", Duration(14*time.Minute + 59*time.Second): "14 minutes",
		Duration(47 * time.Hour): "47 hours", Seconds(9.2 * 86400): "9 days", Seconds(1e30): "over a year",
		Rate(0): "0", Rate(0.254): "0.25", Rate(9.96): "10", Rate(2140.4): "2,140",
		Bytes(512): "512 B", Bytes(3 << 19): "1.5 MiB", Bytes(116108 << 20): "113 GiB",
		Quote("one\n two three", 8): "“one two…”",
	} {
		require.Equal(t, want, got)
	}
}
