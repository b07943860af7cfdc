package spec

import (
	"fmt"
	"strings"

	"penstock/internal/humanize"
	"penstock/internal/secret"
	"penstock/internal/spec/schema"
)

// maxFormer limits the length of an old value in AuditedChanges, in bytes. An earlier audit record has the whole value.
const maxFormer = 200

// AuditedChanges describes each difference between two specs in one line, for readers who may see only the
// Redacted forms. New values are complete, except those of schemas. from is nil for a new channel.
func AuditedChanges(from, to *Channel) (lines []string) {
	visible := map[string]Change{}
	for _, c := range Diff(redactedOrNil(from), redactedOrNil(to)) {
		visible[c.Path] = c
	}

	for _, actual := range Diff(from, to) {
		c, ok := visible[actual.Path]
		if !ok {
			c = Change{Path: actual.Path, From: encoded(redacted), To: encoded(redacted)}
		}

		newValue := string(c.To)
		if strings.HasPrefix(c.Path, "schema") {
			newValue = humanize.Truncate(newValue, maxFormer)
		}

		// A reference that stands next to literal text is redacted along with it, so list it separately.
		for _, ref := range secret.References(string(actual.To)) {
			if !strings.Contains(newValue, ref) && !strings.HasPrefix(c.Path, "schema") {
				newValue += " with " + ref
			}
		}

		path := strings.Map(func(r rune) rune { return max(r, ' ') }, c.Path)
		oldValue := humanize.Truncate(string(c.From), maxFormer)
		lines = append(lines, changeLine(path, oldValue, newValue))
	}
	return lines
}

func redactedOrNil(c *Channel) *Channel {
	if c == nil {
		return nil
	}
	return new(c.Redacted())
}

// AuditedPlugins describes each plugin of the spec in one line, with its addresses and its references to secrets.
func (c *Channel) AuditedPlugins() (lines []string) {
	add := func(path string, p Plugin) {
		// Decode and encode again, to remove any escapes that the author chose.
		plain, _ := schema.DecodeJSON(encoded(p))
		lines = append(lines, fmt.Sprintf("%s: %s", path, encoded(plain)))
	}

	for _, s := range c.Sources {
		add(joinPath("sources", s.Name), s.Plugin)
	}
	for _, e := range c.Emitters {
		if e.Plugin != nil {
			add(joinPath("emitters", e.Name), *e.Plugin)
		}
	}
	return lines
}
