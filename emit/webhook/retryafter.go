package webhook

import (
	"math"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// parseRetryAfter returns the wait that a response asks for, or 0. The caller must limit the result.
//
// Besides the whole seconds and dates of RFC 9110, it accepts what real servers send: fractions such as 12.0, units
// such as 1m30s, and a few other formats of dates. A date is compared with the response's own Date header if there is
// one, so clock skew does not matter. Past, negative and malformed values are ignored. If the header is repeated,
// the longest wait wins.
func parseRetryAfter(h http.Header, now time.Time) time.Duration {
	sentAt, err := http.ParseTime(h.Get("Date"))
	if err != nil {
		sentAt = now.Truncate(time.Second) // HTTP dates have no fractions
	}

	var longest time.Duration
	for _, value := range h.Values("Retry-After") {
		if at, ok := parseDate(strings.TrimSpace(value)); ok {
			longest = max(longest, at.Sub(sentAt))
			continue
		}

		// A proxy may have joined repeated headers with commas.
		for item := range strings.SplitSeq(value, ",") {
			longest = max(longest, parseDelay(strings.TrimSpace(item)))
		}
	}
	return longest
}

// otherDateLayouts are those that servers use although HTTP does not allow them. Each has an unambiguous zone.
var otherDateLayouts = []string{
	time.RFC3339,
	"Mon, 2 Jan 2006 15:04:05 -0700",
	"Mon, 2 Jan 2006 15:04:05 GMT",
	"Mon, 2 Jan 2006 15:04:05 UTC",
}

func parseDate(s string) (time.Time, bool) {
	if at, err := http.ParseTime(s); err == nil {
		return at, true
	}
	for _, layout := range otherDateLayouts {
		if at, err := time.Parse(layout, s); err == nil {
			return at, true
		}
	}
	return time.Time{}, false
}

// decimal leaves out the signs, NaN, Inf and hexadecimal numbers that strconv.ParseFloat accepts.
var decimal = regexp.MustCompile(`^(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?$`)

// parseDelay reads seconds, or a duration with units. It returns 0 for anything else. A huge number of seconds
// saturates instead of overflowing.
func parseDelay(s string) time.Duration {
	if !decimal.MatchString(s) {
		delay, _ := time.ParseDuration(s)
		return max(0, delay)
	}

	const maxSeconds = float64(math.MaxInt64 / time.Second / 2) // leaves room for callers to add to it
	seconds, _ := strconv.ParseFloat(s, 64)                     // a number out of range gives +Inf
	return time.Duration(math.Round(min(seconds, maxSeconds) * float64(time.Second)))
}
