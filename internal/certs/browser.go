package certs

import (
	"crypto/tls"
	"slices"
)

const (
	// extensionECH is the extension for an encrypted hello.
	extensionECH = 0xfe0d

	// The values that RFC 8701 reserves as GREASE are 0x0a0a, 0x1a1a and so on.
	greaseMask, greaseBits = 0x0f0f, 0x0a0a
)

// looksLikeBrowser reports whether a hello has the filler with which web browsers keep servers tolerant of new values:
// a reserved cipher suite, or an encrypted hello that this port has not offered. The TLS libraries of servers and command-line
// tools rarely send either. Any client can, so the result must never grant anything.
func looksLikeBrowser(hello *tls.ClientHelloInfo) bool {
	isGrease := func(suite uint16) bool { return suite&greaseMask == greaseBits }
	return slices.ContainsFunc(hello.CipherSuites, isGrease) || slices.Contains(hello.Extensions, extensionECH)
}
