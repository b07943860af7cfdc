package access

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"penstock/internal/limit/unauthenticated"
	"penstock/node/access/oidc"
)

// Identify authenticates the caller. An Authorization header takes precedence over a client certificate, even
// if its token is invalid. A new OIDC token may make it wait for its turn, a core or the issuer, for 10 s at most.
//
// The error wraps ErrUnknown, ErrForbidden or ErrUnavailable. The actor then has a name, but is not Known.
func (g *Authorizer) Identify(r *http.Request) (Actor, error) {
	return g.identify(r, func(token, address string) (*oidc.Identity, error) {
		if id, ok := g.verifier.Cached(token); ok {
			return id, nil
		}
		if err := unauthenticated.Spend(r.Context(), oidc.Price(token)); err != nil {
			return nil, fmt.Errorf("%w: %w", ErrUnavailable, err)
		}
		return g.verifier.Verify(r.Context(), token, address)
	})
}

// Recognize is Identify for uses that must be cheap and need no role. It never waits, and treats an OIDC token
// that this node has not verified yet as anonymous. It takes Basic auth too, so that a flood of unauthenticated callers
// does not crowd out such a producer. It must never decide a role.
func (g *Authorizer) Recognize(r *http.Request) Actor {
	withToken, err := g.asBearer(r)
	if err != nil {
		return anonymousActor(r)
	}

	actor, _ := g.identify(withToken, func(token, _ string) (*oidc.Identity, error) {
		if id, ok := g.verifier.Cached(token); ok {
			return id, nil
		}
		return nil, ErrUnavailable
	})
	return actor
}

// identify authenticates a request by its client certificate, a token from the table, or an OIDC token, which it passes to
// verify.
func (g *Authorizer) identify(r *http.Request, verify func(token, address string) (*oidc.Identity, error)) (Actor, error) {
	if !g.Enabled() {
		actor := anonymousActor(r)
		actor.local = g.isLocal(r)
		return actor, g.checkOpen(r)
	}

	header := r.Header.Values("Authorization")
	if len(header) == 0 && r.TLS != nil && len(r.TLS.VerifiedChains) > 0 {
		return g.byCertificate(r)
	}

	presented := bearer(header)
	table := g.table.Load()
	if t := table.find(presented); t != nil {
		return table.actorOf(t, r)
	}
	if name, ok := g.revoked.Peek(sha256.Sum256([]byte(presented))); ok {
		actor := anonymousActor(r)
		actor.revoked = name
		return actor, fmt.Errorf("%w: the token has been revoked", ErrUnknown)
	}

	if g.verifier == nil || strings.Count(presented, ".") != 2 {
		return anonymousActor(r), ErrUnknown
	}
	id, err := verify(presented, unauthenticated.Address(r.RemoteAddr))
	if errors.Is(err, ErrUnavailable) {
		return anonymousActor(r), err
	}
	if err != nil {
		return anonymousActor(r), fmt.Errorf("%w: %w", ErrUnknown, err)
	}

	return g.resolve(g.oidcActor(id))
}

func (g *Authorizer) oidcActor(id *oidc.Identity) Actor {
	name := id.Subject
	if values := id.Claims[g.cfg.NameClaim]; len(values) > 0 {
		name = values[0]
	}
	return Actor{Name: actorName(oidcToken, name), via: oidcToken, id: id.Subject, claims: id.Claims, expires: id.Expires}
}

func anonymousActor(r *http.Request) Actor {
	return Actor{Name: "anonymous@" + unauthenticated.Address(r.RemoteAddr)}
}

// bearer returns the token in the Authorization header, or "" unless there is exactly one.
func bearer(header []string) string {
	if len(header) != 1 {
		return ""
	}
	scheme, token, _ := strings.Cut(header[0], " ")
	if !strings.EqualFold(scheme, "Bearer") {
		return ""
	}
	return token
}
