package signin

import (
	"strings"
	"testing"
)

// The node redacts only whole secrets that it knows, so it would miss one that was cut or is inside a Basic header.
func TestARejectionQuotesOnlyACode(t *testing.T) {
	const plain = "the token server responded with 401"
	for code, want := range map[string]string{
		"invalid_client":                    plain + " invalid_client",
		"secret:" + strings.Repeat("s", 64): plain,
		"bad header Basic aWQ6aHVudGVyMg==": plain,
	} {
		if got := (&Rejection{Status: 401, Code: code}).Error(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
