package pluginhost

import (
	"errors"
	"fmt"
	"strings"

	"penstock/internal/foreign"
	"penstock/plugin"
)

// maxText is the length at which a plugin's text is cut.
const maxText = 1 << 10

// Text takes in a text from the plugin: one line of at most 1 KiB, without the secrets.
func (p *Process) Text(text string) foreign.Text { return oneLine(p.secrets, text) }

func oneLine(secrets *foreign.Scrubber, text string) foreign.Text {
	scrubbed := string(secrets.Scrub(text, maxText).Bytes())
	return foreign.Stored([]byte(strings.Map(func(r rune) rune { return max(r, ' ') }, strings.ToValidUTF8(scrubbed, ""))))
}

// Failure returns the error for a message of the plugin. It has the message's code, and quotes the rest.
func (p *Process) Failure(message string) error {
	words := fmt.Sprintf("plugin %s reports an error", p.spec.Name)
	code, rest := plugin.CutCode(message)
	if code != "" && p.Text(code).For(true) == code { // it is no secret
		words += " with the code " + code
	}
	return p.Text(rest).Quote(errors.New(words))
}
