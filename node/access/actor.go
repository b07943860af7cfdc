package access

import (
	"strings"
	"time"
	"unicode"
)

// credential is the way in which a caller authenticated. The values appear in grants and in actors' names.
type credential string

const (
	noCredential credential = ""
	staticToken  credential = "token"
	oidcToken    credential = "oidc"
	certificate  credential = "cert"
)

// claims are the verified attributes of an OIDC token or a certificate. They are shared and never modified.
type claims = map[string][]string

// Actor is the caller of one request.
type Actor struct {
	// Name appears in the audit trail: a static token's name, oidc:NAME, cert:NAME or anonymous@ADDRESS.
	// Static tokens cannot have a colon in their name, so they cannot be mistaken for the next two.
	Name string

	via     credential
	id      string // the ID of a static token, an OIDC subject, a certificate's name
	claims  claims
	expires time.Time     // zero for never
	leeway  time.Duration // how long the actor outlives its credential; see grantLeeway
	local   bool          // an anonymous caller on this machine
	revoked string        // of an anonymous caller: the name that its token had before it left the token file
	expired string        // of an anonymous caller: the name of its token, which has expired

	// rights were looked up in table. They are stale once the Authorizer has another table.
	rights *rights
	table  *Table
}

// Known reports whether the caller presented a valid credential that has an entry in the token file.
func (a Actor) Known() bool { return a.rights != nil }

// Revoked returns the former name of the caller's token, if it has left the token file since this node started.
func (a Actor) Revoked() (name string, ok bool) { return a.revoked, a.revoked != "" }

// Expired returns the name of the caller's static token or access key, if the caller is anonymous because it has expired.
func (a Actor) Expired() (name string, ok bool) { return a.expired, a.expired != "" }

// maxNameBytes keeps an actor's name within the limit of an audit record.
const maxNameBytes = 200

// actorName makes a name that an issuer or a CA chose safe for logs and terminals.
func actorName(via credential, name string) string {
	name = strings.ToValidUTF8(name[:min(len(name), maxNameBytes)], "?")
	return string(via) + ":" + strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return '?'
		}
		return r
	}, name)
}

// describe names the actor in an error message.
func (a Actor) describe() string {
	if a.via == staticToken {
		return "token " + a.Name
	}
	return a.Name
}
