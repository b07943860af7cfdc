// Package humanize formats numbers, times and sizes for people. Findings, the command line and the console all use it, so
// that their wording is consistent.
package humanize

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"
)

// Number groups the digits: 31,920.
func Number[N ~int | ~int64 | ~uint32 | ~uint64](n N) string {
	digits := fmt.Sprint(n)
	for i := len(digits) - 3; i > 0 && digits[i-1] != '-'; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return digits
}

// Count puts a number before a noun whose plural ends in s: "1 event", "1,209 dead letters".
func Count[N ~int | ~int64 | ~uint32 | ~uint64](n N, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return Number(n) + " " + noun
}

const day = 24 * time.Hour

// Duration rounds d down to the largest unit of which it has at least two: "90 seconds", "14 minutes", "9 days".
func Duration(d time.Duration) string {
	if d >= 365*day {
		return "over a year"
	}
	return Count(inLargestUnit(d))
}

// ShortDuration is like Duration, for a narrow column: "90s", "14m", "9d".
func ShortDuration(d time.Duration) string {
	n, unit := inLargestUnit(d)
	return fmt.Sprintf("%d%c", n, unit[0])
}

func inLargestUnit(d time.Duration) (n int64, unit string) {
	switch d = max(d, 0); {
	case d < 2*time.Minute:
		return int64(d / time.Second), "second"
	case d < 2*time.Hour:
		return int64(d / time.Minute), "minute"
	case d < 2*day:
		return int64(d / time.Hour), "hour"
	}
	return int64(d / day), "day"
}

// Latency formats a short time, given in seconds: "0.4 ms", "300 ms", "2.5 s".
func Latency(seconds float64) string {
	if seconds > 0 && seconds < 1 {
		return Rate(seconds*1000) + " ms"
	}
	return Rate(seconds) + " s"
}

// Seconds is Duration for a number that may exceed a time.Duration.
func Seconds(seconds float64) string { return Duration(time.Duration(min(seconds, 1e9) * 1e9)) }

// Rate formats a rate with two significant digits, or as a whole number if it is larger: "0.25", "38", "2,140".
func Rate(perSecond float64) string {
	if perSecond >= 9.95 {
		return Number(int64(math.Round(perSecond)))
	}
	return strconv.FormatFloat(perSecond, 'g', 2, 64)
}

// Bytes uses the largest binary unit: "512 B", "1.5 MiB", "113 GiB".
func Bytes(n uint64) string {
	value, unit := float64(n), "B"
	for _, next := range []string{"KiB", "MiB", "GiB", "TiB"} {
		if value < 1024 {
			break
		}
		value, unit = value/1024, next
	}
	return Rate(value) + " " + unit
}

// Sentence ends a text with a full stop. It leaves the first letter alone, because that may begin a name.
func Sentence(text string) string {
	if text == "" || strings.HasSuffix(text, ".") {
		return text
	}
	return text + "."
}

// Quote puts text in quotation marks, on one line and truncated to maxRunes. It does not make untrusted text safe.
func Quote(text string, maxRunes int) string {
	return "“" + Ellipsize(strings.Join(strings.Fields(text), " "), maxRunes) + "”"
}
