package spec

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func channelWithSources(t *testing.T, sources string) *Channel {
	all, err := ParseYAML([]byte("channels: [{name: c, semantics: at-least-once, order: none, sources: [" + sources + "]}]"))
	require.NoError(t, err)
	return &all[0]
}

func TestSourceErrorsNameTheField(t *testing.T) {
	for sources, want := range map[string]string{
		`{name: a}`: "sources[a].plugin.name",
		`{name: a, plugin: {name: p}}, {name: a, plugin: {name: p}}`: "sources[a].name: is already used",
		`{name: a, plugin: {name: p, config: {password: x}}}`:        "sources[a].plugin.config.password",
		`{name: a, plugin: {name: p}, start_offsets: {t/0: "7"}}`:    `sources[a].start_offsets: partition "t/0"`,
	} {
		require.ErrorContains(t, channelWithSources(t, sources).Validate(), want)
	}
}

func TestDiffMatchesSourcesByName(t *testing.T) {
	from, to := channelWithSources(t, `{name: a, plugin: {name: p}}`), channelWithSources(t, `{name: a, plugin: {name: q}}`)
	require.Equal(t, []Change{{"sources[a].plugin.name", []byte(`"p"`), []byte(`"q"`)}}, Diff(from, to))
}
