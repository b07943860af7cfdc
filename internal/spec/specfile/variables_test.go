package specfile

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestVariablesFillInAnyValueAndLeaveSecretsAlone(t *testing.T) {
	v := Variables{}
	require.NoError(t, v.Load([]byte("\uFEFF# staging\r\nHOST=a.example:8443\r\n\nN=4\nLOOP=$(N)\nEMPTY=")))
	require.NoError(t, v.Set("TEXT=a, b # c"))

	for file, want := range map[string]string{
		"url: https://$(HOST)/${env:PATH}":  "url: https://a.example:8443/${env:PATH}",
		"a: {concurrency: $(N), b: [$(N)]}": "a: {concurrency: 4, b: [4]}",
		"filter: |\n  data.n > $(N)\nb: c":  "filter: |\n  data.n > 4\nb: c",
		"a: $(LOOP) $$(N) # $(UNSET)":       "a: $(N) $(N) # ",
		"a: &a {b: $(N)}\nc: {<<: *a}":      "a: &a {b: 4}\nc: {<<: *a}",
		"---\n# off\n---\na: $(N)":          "---\n# off\n---\na: 4",
		"name: orders$(EMPTY)":              "name: orders",
		"a: ['$(TEXT)']":                    "a: ['a, b # c']",
	} {
		got, err := v.Expand([]byte(file))
		require.NoError(t, err, file)
		require.Equal(t, want, string(got))
	}
}

func TestALineThatAShellWouldReadDifferentlyIsRefused(t *testing.T) {
	for line, want := range map[string]string{
		`REGION="eu"`:        "line 2: the value of REGION is in quotes",
		`REGION='eu'`:        "is in quotes",
		`REGION=""`:          "is in quotes",
		`REGION="e\"u"`:      "is in quotes",
		`REGION=“eu”`:        "is in quotes",
		`REGION=eu # Europe`: "has a comment",
		"REGION='eu'\t#x":    "has a comment",
		`REGION= eu`:         "beside its =",
		`REGION =eu`:         "beside its =",
		"REGION=\u00A0eu":    "no-break space",
		`export REGION=eu`:   `without "export"`,
		"REGION=Z\xFCrich":   "is not UTF-8",
	} {
		require.ErrorContains(t, Variables{}.Load([]byte("# production\r"+line)), want, line)
	}
}

func TestQuotesAndHashesInsideAValueStay(t *testing.T) {
	v := Variables{}
	require.NoError(t, v.Load([]byte(`FILTER="a" == data.x || data.y == "b"`+"\nROOM=#ops\nURL=https://a.example/#top\n")))
	require.Equal(t, Variables{"FILTER": `"a" == data.x || data.y == "b"`, "ROOM": "#ops", "URL": "https://a.example/#top"}, v)
}

func TestVariablesWithoutAValueAreNamedWithTheirPositions(t *testing.T) {
	_, err := Variables{}.Expand([]byte("a: $(ONE)\nb: '$(TWO)'"))
	require.ErrorContains(t, err, "1:4: the variable ONE")
	require.ErrorContains(t, err, "2:4: the variable TWO")
}

func TestVariablesCannotChangeTheStructureOfAFile(t *testing.T) {
	for _, c := range [][2]string{
		{"a: $(X)", "b # c"},
		{"a: $(X)\nb: c", ""},
		{"a: $(X)", "null"},
		{"a: $(X)", "!has(data.test)"},
		{"a: $(X)", "|"},
		{"a: $(X)", "! b"},
		{"a: &a b\nc: $(X)", "*a"},
		{"a: &a b\nc: $(X)\nd: *a", "&a e"},
		{"$(X): {a: b}", "<<"},
		{"a: b # $(X)", "\u2028c: d"},
		{"a: {b: $(X)}", "c, draining: true"},
		{"a: {b: '$(X)'}", "c', d: 'e"},
		{`a: "$(X)"`, `b\n`},
	} {
		_, err := Variables{"X": c[1]}.Expand([]byte(c[0]))
		require.ErrorContains(t, err, "misread", c)
	}

	require.Error(t, Variables{}.Set("X=a\nb: c"))
	require.ErrorContains(t, Variables{}.Load([]byte("A=1\nexport B=2")), "line 2")
}

func FuzzEscapedVariablesAreLeftAsTheyWere(f *testing.F) {
	f.Add("a: $(X) $$(X) $$$(X) $(")
	f.Add("a: &a {b: $(X)}\nc: {<<: *a, $(X): !$(X)}\n---\n# $(X)\n---\n")
	f.Fuzz(func(t *testing.T, file string) {
		v := Variables{"X": "x"}
		require.Equal(t, file, v.replace(string(EscapeVariables([]byte(file)))))
		require.NotPanics(t, func() { _, _ = v.Expand([]byte(file)) })
	})
}
