package tokenfile

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/node/access"
)

// layouts has token files with the tokens a, b and c. An edit must keep every comment that begins with "keep".
var layouts = map[string]string{
	"comments": `# keep 1

# keep 2
tokens: # keep 3
  - name: a
    hash: HASH_a
    allow: [viewer]
  # keep 4

  - name: b
    hash: HASH_b
    allow: [viewer]
    # keep 5
  - name: c
    hash: HASH_c
    allow: [viewer]
  # keep 6

# keep 7
`,
	"a merged entry": `tokens:
  - &base {name: a, hash: HASH_a, allow: [operator], deny: ["operator:pay"]}
  - &other
    <<: *base
    name: b
    hash: HASH_b
  - {<<: *other, name: c, hash: HASH_c}
`,
	"an anchor that is used again": `oidc:
  - {match: {sub: me}, allow: &roles [admin]} # keep 1
tokens:
  - name: a
    hash: HASH_a
    allow: &roles
      - viewer
    expires: &end 2999-01-01
  - name: b
    hash: HASH_b
    allow: *roles
    expires: *end
  - {name: c, hash: HASH_c, allow: *roles, expires: *end}
`,
	"empty documents": `# keep 1
%YAML 1.2
---
# keep 2
--- # keep 3
tokens:
  - {name: a, hash: HASH_a, allow: [viewer]}
  - {name: b, hash: HASH_b, allow: [viewer], deny: }
  - {name: c, hash: HASH_c, allow: [viewer]}
...
# keep 4
---
# keep 5
`,
	"content beside its marker": `# keep 1
--- {tokens: [{name: a, hash: HASH_a, allow: [viewer]}, {name: b, hash: HASH_b, allow: [viewer]},
  {name: c, hash: HASH_c, allow: [viewer]}]}
`,
	"text that looks like a number": `tokens:
  - {name: a, hash: HASH_a, allow: [viewer]}
  - {name: b, access_key: {id: 012345670123, secret: "${env:B}"}, allow: [viewer], quota: {events: 010}}
  - {name: c, hash: HASH_c, allow: [viewer]}
`,
}

func hashOf(digit string) string { return "sha256:" + strings.Repeat(digit, 64) }

// forEachEntry runs a test for each token of each layout, with both kinds of line endings.
func forEachEntry(t *testing.T, test func(t *testing.T, f *File, index int)) {
	for name, layout := range layouts {
		for endings, newline := range map[string]string{"LF": "\n", "CRLF": "\r\n"} {
			text := strings.NewReplacer("HASH_a", hashOf("a"), "HASH_b", hashOf("b"), "HASH_c", hashOf("c"), "\n", newline).Replace(layout)
			f, err := Parse("tokens.yaml", []byte(text))
			require.NoError(t, err, name)

			for index, e := range f.Entries {
				t.Run(name+"/"+endings+"/"+e.Name, func(t *testing.T) { test(t, f, index) })
			}
		}
	}
}

// requireEdit checks that an edit of f has the wanted entries, and f's comments and line endings.
func requireEdit(t *testing.T, f *File, text []byte, want []access.Entry) {
	edited, err := Parse(f.Path, text)
	require.NoError(t, err)
	require.Equal(t, want, edited.Entries, "%s", text)

	comment := regexp.MustCompile(`# keep \d`)
	require.Equal(t, comment.FindAllString(string(f.Text), -1), comment.FindAllString(string(text), -1), "%s", text)

	bareLF := regexp.MustCompile(`[^\r]\n`)
	require.Equal(t, bareLF.Match(f.Text), bareLF.Match(text), "%q", text)
}

func TestWithoutKeepsTheCommentsAndTheOtherEntries(t *testing.T) {
	forEachEntry(t, func(t *testing.T, f *File, index int) {
		text, err := f.Without([]int{index})
		require.NoError(t, err)
		requireEdit(t, f, text, slices.Delete(slices.Clone(f.Entries), index, index+1))
	})
}

func TestRotatedKeepsTheCommentsAndTheOtherEntries(t *testing.T) {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)

	forEachEntry(t, func(t *testing.T, f *File, index int) {
		successor := access.Entry{Name: f.Entries[index].Name, Hash: hashOf("d"), Allow: []string{"viewer"}}
		entry, err := Format(successor)
		require.NoError(t, err)

		text, _, err := f.Rotated([]int{index}, string(entry), now.Add(time.Hour), now)
		require.NoError(t, err)

		want := append(slices.Clone(f.Entries), successor)
		want[index].Expires = "2030-01-01T01:00:00Z"
		requireEdit(t, f, text, want)
	})
}

func TestWithoutTheLastTokenTheCommentsAroundTheListStay(t *testing.T) {
	text := "# keep 1\ntokens:\n  - {name: a, hash: " + hashOf("a") + ", allow: [viewer]}\n  # keep 2\n\noidc: [{match: {sub: me}, allow: [admin]}]\n"
	f, err := Parse("tokens.yaml", []byte(text))
	require.NoError(t, err)

	rest, err := f.Without([]int{0})
	require.NoError(t, err)
	requireEdit(t, f, rest, nil)
}
