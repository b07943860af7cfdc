package webhook

import (
	"math"
	"net/http"
	"strings"
	"time"
)

// parseRetryAfter returns the wait that a response asks for, or 0. The caller must limit the result.
//
// It accepts whole seconds and dates. A date is compared with the response's own Date header if there is one,
// so clock skew does not matter. Past, negative and malformed values are ignored. If the header is repeated,
// the longest wait wins.
func parseRetryAfter(h http.Header, now time.Time) time.Duration {
	var longest time.Duration
	for _, v := range h.Values("Retry-After") {
		v = strings.TrimSpace(v)
		if d, ok := parseSeconds(v); ok {
			longest = max(longest, d)
			continue
		}
		at, err := http.ParseTime(v)
		if err != nil {
			continue
		}
		from := now.Truncate(time.Second) // dates have no fractions
		if date, err := http.ParseTime(h.Get("Date")); err == nil {
			from = date
		}
		longest = max(longest, at.Sub(from))
	}
	return longest
}

// parseSeconds accepts only digits. A huge number saturates instead of overflowing.
func parseSeconds(s string) (time.Duration, bool) {
	if s == "" {
		return 0, false
	}
	const most = int64(math.MaxInt64 / time.Second)
	var n int64
	for i := range len(s) {
		if s[i] < '0' || s[i] > '9' {
			return 0, false
		}
		n = n*10 + int64(s[i]-'0')
		if n > most/10 {
			n = most / 10 // leaves space for one more digit
		}
	}
	return time.Duration(n) * time.Second, true
}
