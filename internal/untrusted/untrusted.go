// Package untrusted has the type for text from another system: a destination's response, or a plugin's message.
//
// Such text may quote an event or a secret, so a [Scrubber] removes the secrets when the text arrives, and only consumers
// of the channel get to see it. It enters the replicated state only as the gap of a source. Reasons, which viewers can
// read, contain only the node's own words and a code.
package untrusted

import (
	"encoding/json"
	"errors"
	"strings"
)

// Text is scrubbed text from another system. It may be any bytes. Formatting it does not show it. The zero value is
// no text.
type Text struct{ bytes string }

// Stored returns text that was scrubbed before it was stored.
func Stored(b []byte) Text { return Text{string(b)} }

// Bytes returns the text, to store it.
func (t Text) Bytes() []byte { return []byte(t.bytes) }

// Equal reports whether the texts are the same.
func (t Text) Equal(other Text) bool { return t == other }

// Len returns the length in bytes.
func (t Text) Len() int { return len(t.bytes) }

// For returns the text as valid UTF-8 for a consumer of the channel, and "" for anybody else.
func (t Text) For(consumer bool) string {
	if !consumer {
		return ""
	}
	return strings.ToValidUTF8(t.bytes, "\uFFFD")
}

// String keeps the text out of logs and messages.
func (t Text) String() string { return "(text from another system)" }

// MarshalJSON encodes the text in base64, for another node.
func (t Text) MarshalJSON() ([]byte, error) { return json.Marshal(t.Bytes()) }

// UnmarshalJSON is the inverse of MarshalJSON.
func (t *Text) UnmarshalJSON(encoded []byte) error {
	var b []byte
	err := json.Unmarshal(encoded, &b)
	*t = Stored(b)
	return err
}

// Quote attaches the text to err, which has the node's own words. The message of the result is that of err.
func (t Text) Quote(err error) error { return quoting{err, t} }

type quoting struct {
	error
	text Text
}

func (q quoting) Unwrap() error { return q.error }

// In returns the text that err quotes, if any.
func In(err error) Text {
	q, _ := errors.AsType[quoting](err)
	return q.text
}

// Reveal returns the message of err with the text that it quotes. It is for readers who can reach the payloads
// anyway: an admin, or whoever runs the program.
func Reveal(err error) string {
	if text := In(err); text.Len() > 0 {
		return err.Error() + ": " + text.For(true)
	}
	return err.Error()
}
