// Package usertext decodes the text that people save with an editor or a shell, which on Windows often begins with a
// byte order mark and may be UTF-16.
//
// Text without a mark stays as it is, byte for byte, so a caller that needs valid UTF-8 must still check for it.
package usertext

import (
	"io"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// ZeroByteAdvice completes an error about a zero byte in decoded text, whose usual cause can't be seen in an editor.
const ZeroByteAdvice = "if the text is UTF-32, or UTF-16 without a byte order mark, save it as UTF-8"

// Decode removes a byte order mark from the start of saved, and converts the rest to UTF-8 if the mark is that of UTF-16.
// Half a character of UTF-16 becomes U+FFFD. The result may share its memory with saved.
func Decode(saved []byte) []byte {
	// No mark begins with ASCII, so most text needs no copy.
	if len(saved) == 0 || saved[0] < utf8.RuneSelf {
		return saved
	}

	text, _, _ := transform.Bytes(decoder(), saved) // No input makes this decoder fail.
	return text
}

// NewReader is like Decode for a stream. It returns nothing until saved has given three bytes or has ended.
func NewReader(saved io.Reader) io.Reader { return transform.NewReader(saved, decoder()) }

func decoder() transform.Transformer { return unicode.BOMOverride(transform.Nop) }
