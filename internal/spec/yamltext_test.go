package spec

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTextFieldsKeepTheirSpelling(t *testing.T) {
	for _, text := range []string{"1.10", "2.0", "074763617300", "01067", "0x1F", "1_000", "+1", "True", ".inf", ".NaN"} {
		c := parseOne(t, strings.ReplaceAll(`
channels:
  - name: TEXT
    source: &source TEXT
    type: !!str TEXT
    types: [TEXT, *source]
    schema: {maximum: 1.50}
    emitters:
      - kind: webhook
        concurrency: 1_000
        webhook:
          <<: {url: TEXT}
          deny_private: True
          headers:
            TEXT: TEXT
`, "TEXT", text))

		w := c.Emitters[0].Webhook
		for i, got := range []string{c.Name, c.Source, c.Type, c.Types[0], c.Types[1], w.URL, w.Headers[text]} {
			require.Equal(t, text, got, "field %d", i)
		}

		require.Equal(t, `{"maximum":1.5}`, string(c.Schema))
		require.Equal(t, 1000, c.Emitters[0].Concurrency)
		require.True(t, w.DenyPrivate)
	}
}
