package spec

import (
	"fmt"
	"strings"

	"penstock/internal/secret"
)

// maxFormer bounds a former value in AuditedChanges, in bytes. An earlier record has all of it.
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
		now := string(c.To)
		if strings.HasPrefix(c.Path, "schema") {
			now = cut(now, maxFormer)
		}
		for _, ref := range secret.References(string(actual.To)) { // beside a literal, it is redacted too
			if !strings.Contains(now, ref) && !strings.HasPrefix(c.Path, "schema") {
				now += " with " + ref
			}
		}
		lines = append(lines, changeLine(strings.Map(func(r rune) rune { return max(r, ' ') }, c.Path), cut(string(c.From), maxFormer), now))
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
		plain, _ := DecodeJSON(encoded(p)) // without the escapes that its author chose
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
