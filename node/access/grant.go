package access

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"penstock/cluster/peer"
)

const (
	maxGrantBytes   = 4 << 10 // the limit of the protocol between nodes
	maxCachedGrants = 1024
	// grantLeeway is how long a grant outlives its credential. A replay that began in time must still be able
	// to commit its result, and the clocks of two nodes differ.
	grantLeeway = 5 * time.Minute
)

// grant tells another node who is calling (docs/internals/format/cluster.md). It contains neither the credential nor
// roles: the receiver trusts its peer to have verified the credential, and looks up the roles itself.
type grant struct {
	Actor   string `json:"actor"`
	Token   string `json:"token,omitempty"` // the ID of a static token
	Need    Need   `json:"need"`            // the requirement of the route
	Channel string `json:"channel,omitempty"`

	Via     credential `json:"via,omitempty"`
	Claims  claims     `json:"claims,omitempty"`  // only those that matched an entry at the sender
	Expires int64      `json:"expires,omitempty"` // Unix seconds
}

// Grant encodes the identity of an actor that Allow has accepted, for the node that carries out the request.
// The caller must not change the result. The error wraps ErrForbidden if the actor's claims are too large to pass on.
func (g *Authorizer) Grant(a Actor, need Need, channel string) ([]byte, error) {
	q := grant{Actor: a.Name, Need: need, Channel: channel}
	if a.via == staticToken {
		q.Token = a.id
	} else if a.Known() {
		q.Via = a.via
		q.Claims = a.rights.matched
		q.Expires = a.expires.Unix()
	}

	key := grantKey{a.Name, q.Token, channel}
	if last, ok := g.encoded.Peek(key); ok && last.equal(&q) {
		return last.bytes, nil
	}

	b, err := json.Marshal(q)
	if err != nil {
		return nil, fmt.Errorf("encode grant: %w", err)
	}

	switch {
	case len(b) <= maxGrantBytes:
		// Clone the name, or the cache would keep the whole request line alive.
		q.Channel = strings.Clone(channel)
		g.encoded.Add(grantKey{a.Name, q.Token, q.Channel}, &encodedGrant{q, b})
	case q.Claims != nil:
		return nil, fmt.Errorf("%w: the matching claims of %s take %d bytes, the limit is %d",
			ErrForbidden, a.Name, len(b), maxGrantBytes)
	}
	return b, nil
}

type grantKey struct{ actor, token, channel string }

type encodedGrant struct {
	grant
	bytes []byte
}

func (q *grant) equal(o *grant) bool {
	return q.Actor == o.Actor && q.Token == o.Token && q.Channel == o.Channel && q.Via == o.Via && q.Expires == o.Expires &&
		slices.Equal(q.Need.Any, o.Need.Any) && slices.Equal(q.Need.Also, o.Need.Also) && q.Need.Credential == o.Need.Credential &&
		q.Need.AnyChannel == o.Need.AnyChannel && maps.EqualFunc(q.Claims, o.Claims, slices.Equal)
}

// Admit decodes a grant and runs the check of its route again against this node's token file. The caller must
// still check that the actor's roles fit the request itself. The error wraps ErrUnknown or ErrForbidden.
func (g *Authorizer) Admit(encoded []byte) (a Actor, channel string, err error) {
	if !g.Enabled() {
		return Actor{local: true}, "", nil // only the sender saw the caller's address
	}

	q, err := g.decodeGrant(encoded)
	if err != nil {
		return a, "", fmt.Errorf("%w: the grant is malformed: %w", ErrForbidden, err)
	}

	switch {
	case q.Token != "":
		a = Actor{Name: q.Actor, via: staticToken, id: q.Token, leeway: grantLeeway}
	case q.Via == oidcToken && g.verifier == nil:
		return a, "", fmt.Errorf("%w: %s has an OIDC token, but auth.issuer is not set here", ErrForbidden, q.Actor)
	case q.Via == oidcToken || q.Via == certificate:
		a = Actor{Name: q.Actor, via: q.Via, claims: q.Claims, expires: time.Unix(q.Expires, 0), leeway: grantLeeway}
	default:
		return a, "", fmt.Errorf("%w: %s came in at a node without tokens", ErrForbidden, q.Actor)
	}

	if a, err = g.resolve(a); err != nil {
		return a, "", err
	}
	return a, q.Channel, g.Allow(a, q.Need, q.Channel)
}

// NameIn returns the name of a grant's actor without checking it, or "" if the grant is malformed.
func (g *Authorizer) NameIn(encoded []byte) string {
	if q, err := g.decodeGrant(encoded); err == nil {
		return q.Actor
	}
	return ""
}

func (g *Authorizer) decodeGrant(encoded []byte) (*grant, error) {
	if q, ok := g.grants.Peek(string(encoded)); ok {
		return q, nil
	}
	if len(encoded) == 0 || len(encoded) > maxGrantBytes {
		return nil, fmt.Errorf("it has %d bytes, want 1 to %d", len(encoded), maxGrantBytes)
	}

	// An unknown field may be a restriction from a later release, so it must not be ignored.
	q := &grant{}
	if err := peer.DecodeRequest(encoded, q); err != nil {
		return nil, err
	}
	g.grants.Add(string(encoded), q)
	return q, nil
}
