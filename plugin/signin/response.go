package signin

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"maps"
	"math"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	// maxLifetime caps the lifetime of a token, because a huge value is usually a mistake.
	maxLifetime = 24 * time.Hour
	// A number of seconds that is this close to the current Unix time is a point in time, whatever its field is called.
	timestampRange = 365 * 24 * time.Hour
	// A Unix time from firstMilliseconds on is in milliseconds. In seconds it would lie beyond the year 5000.
	firstMilliseconds = 1e11
)

// fields are the members of a token response, as encoding/json decodes them.
type fields map[string]any

// parseFields parses JSON or a form. It detects the format from the body, because providers send either one with any
// Content-Type.
func parseFields(body []byte) fields {
	body = bytes.TrimSpace(bytes.TrimPrefix(body, []byte("\uFEFF")))
	all := fields{}

	if bytes.HasPrefix(body, []byte("{")) {
		if json.Unmarshal(body, &all) != nil {
			return nil
		}
		return all
	}

	form, _ := url.ParseQuery(string(body)) // it returns the valid pairs along with an error
	for name := range form {
		all[name] = form.Get(name)
	}
	return all
}

// get returns the value of a field, or nil. It also finds spellings such as accessToken.
func (f fields) get(name string) any {
	if value, ok := f[name]; ok {
		return value
	}
	for _, other := range slices.Sorted(maps.Keys(f)) {
		if strings.EqualFold(strings.ReplaceAll(other, "_", ""), strings.ReplaceAll(name, "_", "")) {
			return f[other]
		}
	}
	return nil
}

func (f fields) text(name string) string {
	text, _ := f.get(name).(string)
	return strings.TrimSpace(text)
}

func (f fields) object(name string) fields {
	object, _ := f.get(name).(map[string]any)
	return object
}

// number returns a numeric field, which may be written as a string. It returns false if the field is missing or invalid.
func (f fields) number(name string) (float64, bool) {
	if n, ok := f.get(name).(float64); ok {
		return n, true
	}
	n, err := strconv.ParseFloat(f.text(name), 64)
	return n, err == nil && !math.IsNaN(n)
}

// life returns how long the token is valid from now on, or 0 if it has expired. The first readable field decides.
// Some providers mean "forever" by a lifetime of zero. It counts as expired, because that mistake fails loudly, while the
// opposite one can lose events.
func (f fields) life(token string, now time.Time) time.Duration {
	unixNow := float64(now.UnixMilli()) / 1000

	for _, name := range []string{"expires_in", "expires"} {
		if seconds, ok := f.number(name); ok {
			if left := unixSeconds(seconds) - unixNow; math.Abs(left) < timestampRange.Seconds() {
				return clampLifetime(left)
			}
			return clampLifetime(seconds)
		}
	}

	for _, name := range []string{"expires_on", "expires_at", "expires"} {
		if end, ok := f.timestamp(name); ok {
			return clampLifetime(end - unixNow)
		}
	}

	if end, ok := claimsOf(token).timestamp("exp"); ok {
		return clampLifetime(end - unixNow)
	}
	return AssumedLife
}

// timestamp reads a Unix time or one of RFC 3339, and returns Unix seconds. A zero time counts as absent.
func (f fields) timestamp(name string) (float64, bool) {
	if n, ok := f.number(name); ok {
		return unixSeconds(n), n > 0
	}
	at, err := time.Parse(time.RFC3339, f.text(name))
	return float64(at.Unix()), err == nil && at.Unix() > 0
}

func unixSeconds(timestamp float64) float64 {
	if timestamp >= firstMilliseconds {
		return timestamp / 1000
	}
	return timestamp
}

func clampLifetime(seconds float64) time.Duration {
	return time.Duration(min(max(seconds, 0), maxLifetime.Seconds()) * float64(time.Second))
}

// claimsOf returns the claims of a JWT, or nil for any other token. The signature does not matter, because the token
// has come straight from its issuer.
func claimsOf(token string) fields {
	parts := strings.Split(token, ".")
	if len(parts) != 3 {
		return nil
	}
	claims, err := base64.RawURLEncoding.DecodeString(parts[1])
	if err != nil {
		return nil
	}
	return parseFields(claims)
}
