// Package windowstext gives tests a text in the forms in which Windows saves it.
package windowstext

import (
	"encoding/binary"
	"strings"
	"unicode/utf16"
)

// Forms returns text with CRLF and a byte order mark, by the name of its encoding.
func Forms(text string) map[string][]byte {
	text = "\uFEFF" + strings.ReplaceAll(text, "\n", "\r\n")

	var little, big []byte
	for _, unit := range utf16.Encode([]rune(text)) {
		little = binary.LittleEndian.AppendUint16(little, unit)
		big = binary.BigEndian.AppendUint16(big, unit)
	}
	return map[string][]byte{"UTF-8": []byte(text), "UTF-16LE": little, "UTF-16BE": big}
}
