package spec

import (
	"fmt"
	"regexp"
	"strings"

	"penstock/internal/humanize"
	"penstock/internal/secret"
	"penstock/internal/spec/schema"
)

const (
	// maxFormerBytes limits the old values of one change together. It is twice the largest spec that the API accepts.
	maxFormerBytes = 512 << 10
	// excerptBytes is what remains of a value that is cut short.
	excerptBytes = 200
)

// AuditedChanges describes each difference between the ForAdmins forms of two specs in one line. Old values are complete up
// to maxFormerBytes, so that the change can be undone. New values are complete, except those of schemas. from is nil for a
// new channel.
func AuditedChanges(from, to *Channel) (lines []string) {
	visible := map[string]Change{}
	for _, c := range Diff(forAdminsOrNil(from), forAdminsOrNil(to)) {
		visible[c.Path] = c
	}

	room := maxFormerBytes
	for _, actual := range Diff(from, to) {
		c, ok := visible[actual.Path]
		if !ok {
			c = Change{Path: actual.Path, From: encoded(redacted), To: encoded(redacted)}
		}

		newValue := string(c.To)
		if strings.HasPrefix(c.Path, "schema") {
			newValue = humanize.Truncate(newValue, excerptBytes)
		}

		// A reference that stands next to literal text is redacted along with it, so list it separately.
		for _, ref := range secret.References(string(actual.To)) {
			if !strings.Contains(newValue, ref) && !strings.HasPrefix(c.Path, "schema") {
				newValue += " with " + ref
			}
		}

		oldValue := string(c.From)
		if len(oldValue) > room {
			oldValue = humanize.Truncate(oldValue, excerptBytes)
		}
		room -= len(oldValue)

		path := strings.Map(func(r rune) rune { return max(r, ' ') }, c.Path)
		lines = append(lines, changeLine(path, oldValue, newValue))
	}
	return lines
}

// quotedURL matches a URL in JSON, without its quotation marks. It needs no closing one, because the value may be cut short.
const quotedURL = `((?i:https?)://(?:\$\{[^{}]*\}|\\.|[^"\\ ])*)`

var (
	changeOfURL = regexp.MustCompile(`^. emitters\[[^\]]*\]\.webhook\.url: `)
	urlAsValue  = regexp.MustCompile(`"` + quotedURL)
	urlInObject = regexp.MustCompile(`"url":"` + quotedURL)
)

// RedactAuditedChange hides the paths of webhook URLs in a line from AuditedChanges. It works on the text, so that it also
// covers the records of earlier releases.
func RedactAuditedChange(line string) string {
	if !strings.Contains(line, "webhook") {
		return line
	}

	pattern := urlInObject
	if changeOfURL.MatchString(line) {
		pattern = urlAsValue
	}
	return pattern.ReplaceAllStringFunc(line, func(match string) string {
		address := pattern.FindStringSubmatch(match)[1]
		return strings.TrimSuffix(match, address) + redactPath(address)
	})
}

func forAdminsOrNil(c *Channel) *Channel {
	if c == nil {
		return nil
	}
	return new(c.ForAdmins())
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
