package spec

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRateSurvivesTheStoredFormAndNeedsAUnit(t *testing.T) {
	parse := func(rate string) ([]Channel, error) {
		return ParseYAML([]byte("channels: [{name: a, semantics: at-least-once, order: none, emitters: [{name: e, kind: stdout, rate: " + rate + "}]}]"))
	}

	for text, want := range map[string]time.Duration{"50/s": 20 * time.Millisecond, "30/m": 2 * time.Second, "1/h": time.Hour, "null": 0} {
		all, err := parse(text)
		require.NoError(t, err)
		stored := all[0].Canonical()
		require.Equal(t, want > 0, HasKey(stored, "emitters.rate"))
		c, err := ParseJSON(stored)
		require.NoError(t, err)
		require.Equal(t, want, c.Emitters[0].Rate.Interval())
	}

	for _, text := range []string{"50", "0/s", "-1/s", "0.5/s", "5/d", "1000001/s"} {
		_, err := parse(text)
		require.ErrorContains(t, err, "such as 50/s", text)
	}
}
