package spec

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAPluginsSpecHasNeitherPathsNorCredentials(t *testing.T) {
	for plugin, want := range map[string]string{
		`{name: /bin/sh}`:             "plugin.name",
		`null`:                        "plugin: is required",
		`{name: p, config: [1]}`:      "want a mapping",
		`{name: p, max_memory: 1MiB}`: "plugin.max_memory",
		`{name: p, config: {sasl: {password: hunter2}}}`:                            "config.sasl.password: contains a credential",
		`{name: p, config: {urls: ["pg://u:hunter2@h"]}}`:                           "config.urls[0]: contains a credential",
		`{name: p, config: {dsn: "host=h password=hunter2"}}`:                       "contains a credential",
		`{name: p, config: {tls: {key: "-----BEGIN EC PRIVATE KEY----- hunter2"}}}`: "config.tls.key: contains a credential",
		`{name: p, config: {ca: "${file:}"}}`:                                       "malformed reference",
		`{name: p, config: {url: "pg://u:${env:P}@h:1/d?a&b", token: "${env:T}"}}`:  "",
	} {
		channels, err := ParseYAML([]byte("channels: [{name: c, semantics: at-least-once, order: none, emitters: [{name: e, kind: plugin, plugin: " + plugin + "}]}]"))
		require.NoError(t, err, plugin)

		err = channels[0].Validate()
		if want != "" {
			require.ErrorContains(t, err, want)
			require.NotContains(t, err.Error(), "hunter2")
			continue
		}

		require.NoError(t, err)
		stored, err := ParseJSON(channels[0].Canonical())
		require.NoError(t, err)
		require.Equal(t, channels[0].Canonical(), stored.Canonical())
	}
}
