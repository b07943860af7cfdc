package specfile

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/spec"
	"penstock/internal/testkit/specdoc"
	"penstock/internal/yamlschema"
)

var update = flag.Bool("update", false, "rewrite the files that are generated from the spec's keys")

func requireGenerated(t *testing.T, path, want string) {
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(want), 0o644))
	}
	stored, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, want, string(stored), "run make generate")
}

func TestGeneratedSchemaFollowsTheDeclaredKeys(t *testing.T) {
	type file struct {
		Channels []spec.Channel `yaml:"channels"`
	}
	keys := specdoc.Read(t, "..")
	keys["file"] = []specdoc.Key{{Name: "channels", Description: "The channels of this file.", Required: true}}

	describe := func(owner reflect.Type, _ reflect.StructField, name string) yamlschema.Key {
		key := keys.Find(owner.Name(), name)
		require.NotEmpty(t, key.Description, "the key %s of %s needs a comment", name, owner)

		described := yamlschema.Key{Description: key.PlainText(), Required: key.Required, Enum: key.Values}
		if name == "max_keys" {
			described.Value = &yamlschema.Schema{Type: []string{"integer", "string"}, Pattern: "^[0-9]+[kM]?$"}
		}
		return described
	}
	requireGenerated(t, "../../../docs/reference/channels.schema.json", string(yamlschema.Generate("Penstock channels", reflect.TypeFor[file](), describe)))
}

// keyTable matches a table with its marker, which lists sections as TYPE or TYPE=PREFIX.
var keyTable = regexp.MustCompile(`(<!-- generated keys: (.*) -->\n\n)(\|.*\n)+`)

func TestGeneratedReferenceFollowsTheDeclaredKeys(t *testing.T) {
	const path = "../../../docs/reference/channels.md"
	page, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Regexp(t, keyTable, string(page))
	keys := specdoc.Read(t, "..")

	requireGenerated(t, path, keyTable.ReplaceAllStringFunc(string(page), func(old string) string {
		match := keyTable.FindStringSubmatch(old)
		table := match[1] + "| field | default | allowed | meaning |\n|---|---|---|---|\n"

		for _, section := range strings.Fields(match[2]) {
			owner, prefix, _ := strings.Cut(section, "=")
			require.NotEmpty(t, keys[owner], section)
			for _, key := range keys[owner] {
				table += tableRow(prefix, key)
			}
		}
		return table
	}))
}

func tableRow(prefix string, key specdoc.Key) string {
	name := strings.TrimPrefix(prefix+"."+key.Name, ".")

	byDefault := cmp.Or(key.Default, "-")
	if key.Required {
		byDefault = "required"
	}

	var values string
	if len(key.Values) > 0 {
		values = "`" + strings.Join(key.Values, "`, `") + "`"
	}
	allowed := slices.DeleteFunc([]string{values, key.Range, key.Allowed}, func(s string) bool { return s == "" })

	return fmt.Sprintf("| `%s` | %s | %s | %s |\n", name, byDefault, strings.Join(allowed, "; "), key.Description)
}
