package apitype

import (
	"slices"
	"strings"
)

// Caller says who has sent a request, and what the responding node allows that caller.
type Caller struct {
	Name       string `json:"name"`       // as in the audit trail
	Credential string `json:"credential"` // token | oidc | cert | none
	// OpenNode means that the node has neither tokens nor an issuer. It ignores credentials, and gives the roles
	// operator and admin to callers on loopback.
	OpenNode bool `json:"open_node"`

	// Roles lists the effective roles. It includes viewer for an operator or an admin, and excludes denied roles.
	Roles     []GrantedRole `json:"roles"`
	ExpiresAt string        `json:"expires_at,omitempty"` // empty if the credential does not expire
}

// GrantedRole is one role of a caller. It applies to the channels that match a pattern in Channels and none in Except,
// or to the whole cluster if it has no patterns. A pattern is a name, or a prefix followed by *.
type GrantedRole struct {
	Role     string   `json:"role"`
	Channels []string `json:"channels,omitempty"`
	Except   []string `json:"except,omitempty"`
}

// Has reports whether the caller has a role on a channel. An empty channel means all present and future channels. The
// node still decides each request, so use Has only to choose what to offer.
func (c Caller) Has(role, channel string) bool {
	matches := func(pattern string) bool {
		prefix, wildcard := strings.CutSuffix(pattern, "*")
		return pattern == channel || (wildcard && strings.HasPrefix(channel, prefix))
	}

	return slices.ContainsFunc(c.Roles, func(r GrantedRole) bool {
		denied := slices.ContainsFunc(r.Except, matches) || (channel == "" && len(r.Except) > 0)
		return r.Role == role && !denied && (len(r.Channels) == 0 || slices.ContainsFunc(r.Channels, matches))
	})
}
