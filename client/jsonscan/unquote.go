package jsonscan

import (
	"bytes"
	"encoding/json/jsontext"
)

// DecoderDepth is the deepest nesting that encoding/json accepts.
const DecoderDepth = 10_000

// Unquote returns the value of a string that a Scanner has accepted. As in encoding/json, a lone surrogate becomes U+FFFD.
// The result aliases quoted, unless the string has an escape.
func Unquote(quoted []byte) []byte {
	if bytes.IndexByte(quoted, '\\') < 0 {
		return quoted[1 : len(quoted)-1]
	}

	// The only possible error is a lone surrogate, and the text is complete in spite of it.
	text, _ := jsontext.AppendUnquote(make([]byte, 0, len(quoted)), quoted)
	return text
}
