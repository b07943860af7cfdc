// Package pluginv1 is version 1 of the plugin protocol: the code generated from ../proto, the handshake, and a few
// methods on the messages. Authors of plugins use package plugin instead.
package pluginv1

//go:generate ../generate.sh

// The handshake of hashicorp/go-plugin. The cookie tells a plugin that a node started it. It is no secret.
const (
	ProtocolVersion = 1
	CookieKey       = "PLUGIN_COOKIE"
	CookieValue     = "penstock"
)

// The limits of the protocol.
const (
	MaxCheckpointBytes = 64 << 10
	MaxGauges          = 16
)
