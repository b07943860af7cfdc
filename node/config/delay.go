package config

import (
	"errors"
	"time"

	"penstock/internal/spec"
)

// Delay is the wait before an automatic action. Zero is written "off". "0s" is rejected, because it could mean
// either "at once" or "never".
type Delay time.Duration

// MarshalText returns "off" or the duration.
func (d Delay) MarshalText() ([]byte, error) {
	if d == 0 {
		return []byte("off"), nil
	}
	return spec.Duration(d).MarshalText()
}

// UnmarshalText accepts "off", and durations from 5 seconds to a week.
func (d *Delay) UnmarshalText(text []byte) error {
	if string(text) == "off" {
		*d = 0
		return nil
	}

	v, err := spec.ParseDuration(string(text))
	if err != nil || v.Duration() < 5*time.Second || v.Duration() > 168*time.Hour {
		return errors.New("want 5s to 168h, or off")
	}
	*d = Delay(v)
	return nil
}
