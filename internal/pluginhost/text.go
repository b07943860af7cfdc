package pluginhost

import (
	"errors"
	"fmt"
	"strings"

	"penstock/internal/untrusted"
	"penstock/plugin"
)

// maxText is the length at which a plugin's text is cut.
const maxText = 1 << 10

// Text turns text from the plugin into a single line of at most 1 KiB, with the secrets removed.
func (p *Process) Text(text string) untrusted.Text { return oneLine(p.secrets, text) }

func oneLine(secrets *untrusted.Scrubber, text string) untrusted.Text {
	scrubbed := string(secrets.Scrub(text, maxText).Bytes())
	return untrusted.Stored([]byte(strings.Map(func(r rune) rune { return max(r, ' ') }, strings.ToValidUTF8(scrubbed, ""))))
}

// Failure returns the error for a message of the plugin. It has the message's code, and quotes the rest.
func (p *Process) Failure(message string) error {
	summary := fmt.Sprintf("plugin %s reports an error", p.spec.Name)
	code, rest := plugin.CutCode(message)
	if code != "" && p.Text(code).For(true) == code { // scrubbing left the code unchanged, so it is not a secret
		summary += " with the code " + code
	}
	return p.Text(rest).Quote(errors.New(summary))
}
