package feed

import (
	"bytes"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
)

// asFileAndPipe runs a test twice. Each call of send is a new run of the command.
func asFileAndPipe(t *testing.T, test func(t *testing.T, c *cluster, send func(Config, string) error)) {
	t.Run("file", func(t *testing.T) {
		c := &cluster{}
		test(t, c, func(cfg Config, text string) error { return New(cfg, c).File(ctx, file(t, "a.ndjson", text)) })
	})
	t.Run("pipe", func(t *testing.T) {
		c := &cluster{}
		test(t, c, func(cfg Config, text string) error { return New(cfg, c).Stream(ctx, "-", bytes.NewBufferString(text)) })
	})
}

func TestAnUnfinishedLineWaitsForTheNextRun(t *testing.T) {
	asFileAndPipe(t, func(t *testing.T, c *cluster, send func(Config, string) error) {
		const text = "100\n\n200\r\n12345\n678"
		for n := range len(text) + 1 {
			require.NoError(t, send(Config{Source: "s"}, text[:n]))
		}
		require.Equal(t, []string{"100", "200", "12345"}, c.accepted)
		require.NoError(t, send(Config{Source: "s", Close: true}, text))
		require.Equal(t, []string{"100", "200", "12345", "678"}, c.accepted)
	})
}

func TestACutLineDoesNotShareARequest(t *testing.T) {
	asFileAndPipe(t, func(t *testing.T, c *cluster, send func(Config, string) error) {
		require.NoError(t, send(Config{}, "1\n"+`{"text":"ha`))
		require.Equal(t, 2, c.requests)
	})
}

func TestARotatedFileIsRejected(t *testing.T) {
	for _, lines := range []int{50, 5000} {
		asFileAndPipe(t, func(t *testing.T, c *cluster, send func(Config, string) error) {
			const header = "0\n"
			cfg := Config{Source: "s"}
			require.NoError(t, send(cfg, header))
			require.NoError(t, send(cfg, header+strings.Repeat("11\n", lines)))
			require.ErrorContains(t, send(cfg, header+strings.Repeat("22\n", lines)), "--partition")
			require.ErrorContains(t, send(cfg, header+strings.Repeat("22\n", lines+20)), "--partition")
			require.NoError(t, send(cfg, header+strings.Repeat("11\n", lines+20)))
			require.Len(t, c.accepted, 1+lines+20)
		})
	}
}

func TestARejectedInputCanBeCorrected(t *testing.T) {
	asFileAndPipe(t, func(t *testing.T, c *cluster, send func(Config, string) error) {
		c.before = func(int) error { return &client.Problem{Problem: apitype.Problem{Status: 400}} }
		require.Error(t, send(Config{Source: "s"}, "{{{{{{\n"))
		c.before = nil
		require.NoError(t, send(Config{Source: "s"}, "1\n"))
		require.NoError(t, send(Config{Source: "s"}, "1\n2\n"))
	})
}
