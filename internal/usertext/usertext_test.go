package usertext

import (
	"io"
	"strings"
	"testing"
	"testing/iotest"
)

func TestOnlyAByteOrderMarkChangesText(t *testing.T) {
	tests := map[string]struct{ saved, want string }{
		"empty":                   {"", ""},
		"shorter than a mark":     {"a", "a"},
		"UTF-8":                   {"Müller\r\n", "Müller\r\n"},
		"UTF-8 with a mark":       {"\xEF\xBB\xBFMüller", "Müller"},
		"only a mark":             {"\xFF\xFE", ""},
		"UTF-16, little-endian":   {"\xFF\xFEM\x00\xFC\x00\x3D\xD8\x00\xDE", "Mü😀"},
		"UTF-16, big-endian":      {"\xFE\xFF\x00M\x00\xFC", "Mü"},
		"half a UTF-16 character": {"\xFF\xFEM\x00x", "M\uFFFD"},
		"a mark further in":       {"a\xEF\xBB\xBF", "a\xEF\xBB\xBF"},
		"Windows-1252":            {"M\xFCller", "M\xFCller"},
	}

	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			if got := Decode([]byte(test.saved)); string(got) != test.want {
				t.Errorf("Decode returned %q, want %q", got, test.want)
			}

			got, err := io.ReadAll(NewReader(iotest.OneByteReader(strings.NewReader(test.saved))))
			if err != nil || string(got) != test.want {
				t.Errorf("the reader returned %q and %v, want %q", got, err, test.want)
			}
		})
	}
}
