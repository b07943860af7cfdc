package apitype

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"
)

// Timestamp returns the text of a time that is given in nanoseconds since 1970. It returns "" for 0.
func Timestamp(ns int64) string {
	if ns == 0 {
		return ""
	}
	return time.Unix(0, ns).UTC().Format(time.RFC3339Nano)
}

// Duration is a time.Duration that is a string in JSON.
type Duration time.Duration

// String returns the shortest form: "10m", not "10m0s".
func (d Duration) String() string {
	s := time.Duration(d).String()
	if strings.HasSuffix(s, "m0s") {
		s = strings.TrimSuffix(s, "0s")
	}
	if strings.HasSuffix(s, "h0m") {
		s = strings.TrimSuffix(s, "0m")
	}
	return s
}

// MarshalText encodes d like String.
func (d Duration) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// UnmarshalText decodes d like ParseDuration.
func (d *Duration) UnmarshalText(b []byte) error {
	parsed, err := ParseDuration(string(b))
	*d = Duration(parsed)
	return err
}

// ParseDuration is time.ParseDuration, but the text may begin with days of 24 hours, as in "7d" or "1d12h".
func ParseDuration(s string) (time.Duration, error) {
	days, rest, hasDays := strings.Cut(s, "d")
	if !hasDays {
		return time.ParseDuration(s)
	}

	if len(days) > 20 || strings.Trim(days, "0123456789.") != "" {
		return 0, fmt.Errorf("invalid duration %q", s)
	}

	// Writing the days as 24 terms in hours leaves fractions and overflow to the standard library.
	d, err := time.ParseDuration(strings.Repeat(days+"h", 24) + rest)
	if err != nil {
		return 0, fmt.Errorf("invalid duration %q", s)
	}
	return d, nil
}

// Size is a number of bytes. In JSON it is a string with a unit, as in a spec: "512B", "8MiB" or "1GB".
type Size int64

var sizeUnits = []struct {
	name  string
	bytes Size
}{
	{"TiB", 1 << 40}, {"GiB", 1 << 30}, {"MiB", 1 << 20}, {"KiB", 1 << 10},
	{"TB", 1e12}, {"GB", 1e9}, {"MB", 1e6}, {"kB", 1e3}, {"KB", 1e3}, {"B", 1},
}

// String uses the first unit that divides the size.
func (s Size) String() string {
	for _, u := range sizeUnits {
		if s != 0 && s%u.bytes == 0 {
			return fmt.Sprintf("%d%s", int64(s/u.bytes), u.name)
		}
	}
	return "0B"
}

// MarshalText encodes s like String.
func (s Size) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// UnmarshalJSON accepts a string. It rejects every number but 0, because a number has no unit.
func (s *Size) UnmarshalJSON(b []byte) error {
	text := string(b)
	if text == "null" {
		return nil
	}
	if strings.IndexAny(text, "{[tf") == 0 {
		return errors.New(`want a string, such as "10m" or "8MiB"`)
	}

	// Trimming the quotes is enough, because a valid size has no escapes.
	size, err := ParseSize(strings.TrimSuffix(strings.TrimPrefix(text, `"`), `"`))
	*s = size
	return err
}

// ParseSize reads a whole number with its unit. Only 0 may omit the unit.
func ParseSize(s string) (Size, error) {
	if s == "0" {
		return 0, nil
	}
	if _, err := strconv.ParseFloat(s, 64); err == nil && strings.Trim(s, "+-0123456789.") == "" {
		return 0, fmt.Errorf("size %q has no unit; write for example %[1]sB, %[1]sKiB or %[1]sMiB", s)
	}

	unit := strings.TrimLeft(s, "0123456789")
	n, err := strconv.ParseInt(strings.TrimSuffix(s, unit), 10, 64)
	for _, u := range sizeUnits {
		if err != nil || strings.TrimLeft(unit, " ") != u.name {
			continue
		}
		if Size(n) > math.MaxInt64/u.bytes {
			return 0, fmt.Errorf("size %q is too large", s)
		}
		return Size(n) * u.bytes, nil
	}
	return 0, fmt.Errorf("size %q: want a whole number with one of the units B, KiB, MiB, GiB, TiB, kB, MB, GB, TB", s)
}
