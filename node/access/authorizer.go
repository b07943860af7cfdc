package access

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	"penstock/node/access/oidc"
)

var (
	// ErrUnknown means that the caller presented no valid credential.
	ErrUnknown = errors.New("no valid token")
	// ErrForbidden means that the caller lacks a permission.
	ErrForbidden = errors.New("not allowed")
	// ErrUnavailable means that an OIDC token cannot be verified now. It may be valid.
	ErrUnavailable = oidc.ErrUnavailable
)

// Required reports whether callers must authenticate, given the settings auth.tokens and auth.issuer.
// This is the only definition of an open node, on which loopback is admin and anyone may send and read.
// Client certificates need no parameter, because only the token file can give them a role.
func Required(tokens, issuer string) bool { return tokens != "" || issuer != "" }

// Config configures an Authorizer. The zero value describes an open node.
type Config struct {
	Tokens    string              // ${file:PATH} or ${env:NAME} of the token file; may be empty
	Getenv    func(string) string // resolves ${env:NAME}
	OIDC      oidc.Config         // ignored without an issuer
	NameClaim string              // the OIDC claim that names a caller in the audit trail; default: sub
	Cluster   string              // the cluster's name, as it appears in client certificates
	Addresses []string            // host:port pairs under which clients reach this node
	Hosts     []string            // further names of this node, without a port
}

// Authorizer authenticates callers and checks their roles and quotas. It is safe for concurrent use.
type Authorizer struct {
	cfg      Config
	names    []string       // host names of this node
	verifier *oidc.Verifier // nil without an issuer
	usage    *lru.Cache[usageKey, *usage]
	grants   *lru.Cache[string, *grant]            // decoded grants, because a producer sends the same one with every batch
	encoded  *lru.Cache[grantKey, *encodedGrant]   // the latest of each caller and channel, for the same reason
	revoked  *lru.Cache[[sha256.Size]byte, string] // the names of tokens that have left the token file, by hash

	required atomic.Bool           // never goes back to false
	table    atomic.Pointer[Table] // the last valid token file; empty without one
	failing  atomic.Bool           // the last load of source failed; written under mu

	mu     sync.Mutex // serializes reloads and guards the fields below
	source string
	inputs []input // of the last load of source, even if it failed
}

// Open reads the token file and the issuer's CA. It does not contact the issuer: Run does.
func Open(cfg Config) (*Authorizer, error) {
	g := &Authorizer{cfg: cfg, names: namesOf(cfg)}
	g.usage, _ = lru.New[usageKey, *usage](maxMetered) // fails only for a size below 1
	g.grants, _ = lru.New[string, *grant](maxCachedGrants)
	g.encoded, _ = lru.New[grantKey, *encodedGrant](maxCachedGrants)
	g.revoked, _ = lru.New[[sha256.Size]byte, string](maxEntries)
	g.table.Store(&Table{})

	if cfg.OIDC.Issuer != "" {
		var err error
		if g.verifier, err = oidc.New(cfg.OIDC); err != nil {
			return nil, err
		}
	}

	if _, err := g.Load(cfg.Tokens); err != nil {
		return nil, err
	}
	return g, nil
}

// Run keeps the OIDC issuer's keys up to date until ctx ends. Without an issuer it returns at once.
func (g *Authorizer) Run(ctx context.Context) {
	if g.verifier != nil {
		g.verifier.Run(ctx)
	}
}

// IssuerFailing reports whether the last attempt to fetch the OIDC issuer's keys failed.
func (g *Authorizer) IssuerFailing() bool { return g.verifier != nil && g.verifier.Failing() }

// Enabled reports whether callers must authenticate. See Required.
func (g *Authorizer) Enabled() bool { return g.required.Load() }

// Allow checks the actor's roles on a channel; "" means all channels, or none in particular. It uses the
// current token file and time, so a long response calls it again to notice a revoked or expired credential.
// The error wraps ErrUnknown or ErrForbidden.
func (g *Authorizer) Allow(a Actor, need Need, channel string) error {
	if need.Public() {
		return nil
	}

	if !g.Enabled() {
		if need.Privileged() && !a.local {
			return fmt.Errorf("%w: with no token and no issuer configured this route responds on loopback only, and not through a proxy", ErrForbidden)
		}
		return nil
	}

	a, err := g.resolve(a)
	if !a.expires.IsZero() && time.Since(a.expires) > a.leeway {
		if a.via == staticToken {
			return expiredError(a.Name, a.expires)
		}
		return fmt.Errorf("%w: the credential of %s has expired", ErrUnknown, a.Name)
	}
	if err != nil {
		return err
	}

	if !need.met(a.rights.allow, a.rights.deny, channel) {
		return fmt.Errorf("%w: %s needs %s", ErrForbidden, a.describe(), need.on(channel))
	}
	return nil
}

// resolve returns the actor with its rights from the current token file.
func (g *Authorizer) resolve(a Actor) (Actor, error) {
	if t := g.table.Load(); a.table != t {
		a.rights = t.rightsOf(a)
		a.table = t
		if a.via == staticToken && a.rights != nil {
			a.expires = a.rights.expires
		}
	}

	switch {
	case a.rights != nil:
		return a, nil
	case a.via == noCredential:
		return a, ErrUnknown
	case a.via == staticToken:
		return a, fmt.Errorf("%w: %s is not known here", ErrUnknown, a.describe())
	}
	return a, fmt.Errorf("%w: %s matches no entry under %q in the token file (auth.tokens)",
		ErrForbidden, a.Name, a.via.section())
}
