package config

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDelayIsOffOrABoundedDuration(t *testing.T) {
	var d Delay
	for _, text := range []string{"10m", "off", "5s", "168h"} {
		require.NoError(t, d.UnmarshalText([]byte(text)))
		again, err := d.MarshalText()
		require.NoError(t, err)
		require.Equal(t, text, string(again))
	}
	for _, text := range []string{"0s", "4s", "169h", "10", "false", ""} {
		require.EqualError(t, d.UnmarshalText([]byte(text)), "want 5s to 168h, or off", text)
	}
}
