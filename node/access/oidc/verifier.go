// Package oidc verifies bearer tokens of one OpenID Connect issuer and extracts their claims.
//
// go-oidc does the discovery and checks signature, issuer, audience and lifetime. This package manages the keys
// itself, because the library's key set contacts the issuer for every forged token, and drops a withdrawn key
// only when that happens.
//
// Anyone can send tokens, so every cost has a limit: the size of a token, the shape of its header, the cores that
// verify, the requests that wait, the cache, and the rate and size of fetches. No error contains a token.
package oidc

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"time"

	gooidc "github.com/coreos/go-oidc/v3/oidc"
	"github.com/go-jose/go-jose/v4"
	lru "github.com/hashicorp/golang-lru/v2"

	"penstock/internal/limit/semaphore"
)

const (
	maxTokenBytes = 16 << 10
	maxCached     = 2048            // verified tokens
	maxWait       = 5 * time.Second // of one request, for a core and for keys together
)

// ErrUnavailable means that a token could not be verified, and may be valid. The client should retry.
var ErrUnavailable = errors.New("the OIDC token cannot be verified now")

var errUnknownKey = errors.New("the token is not signed with a current key of the issuer")

// Identity is the content of a verified token. It is shared between requests and must not be modified.
type Identity struct {
	Subject string
	Expires time.Time
	// Claims has every claim as a list of texts. Nested claims have names with dots, as realm_access.roles.
	Claims map[string][]string

	keys [sha256.Size]byte // the digest of the key set that verified the token
}

// Verifier verifies tokens while Run is running. It is safe for concurrent use.
type Verifier struct {
	cfg        Config
	algorithms []jose.SignatureAlgorithm
	keys       *keyCache
	cores      *semaphore.Fair
	verified   *lru.Cache[[sha256.Size]byte, *Identity] // by the hash of the token
}

// New validates the configuration. It does not contact the issuer, so a node starts while the issuer is down.
func New(cfg Config) (*Verifier, error) {
	if err := errors.Join(CheckIssuer(cfg.Issuer), CheckAlgorithms(cfg.Algorithms)); err != nil {
		return nil, fmt.Errorf("OIDC issuer: %w", err)
	}
	if _, err := readRoots(cfg.CAFile); err != nil {
		return nil, err
	}

	if len(cfg.Algorithms) == 0 {
		cfg.Algorithms = defaultAlgorithms
	}

	log := cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)).With("issuer", cfg.Issuer)
	half := max(1, runtime.GOMAXPROCS(0)/2)
	v := &Verifier{cfg: cfg, keys: newKeyCache(cfg.fetchKeys, log), cores: semaphore.NewFair(half, half)}
	v.verified, _ = lru.New[[sha256.Size]byte, *Identity](maxCached) // fails only for a size below 1
	for _, name := range cfg.Algorithms {
		v.algorithms = append(v.algorithms, jose.SignatureAlgorithm(name))
	}
	return v, nil
}

// Run keeps the issuer's keys up to date until ctx ends.
func (v *Verifier) Run(ctx context.Context) { v.keys.run(ctx) }

// Failing reports whether the last attempt to fetch the issuer's keys failed.
func (v *Verifier) Failing() bool { return v.keys.failing.Load() }

// Cached returns the identity of an unexpired token that was verified with the current keys. It never waits.
func (v *Verifier) Cached(token string) (*Identity, bool) {
	if len(token) > maxTokenBytes {
		return nil, false
	}

	id, ok := v.verified.Get(sha256.Sum256([]byte(token)))
	if !ok || id.keys != v.keys.current().digest || time.Now().After(id.Expires) {
		return nil, false
	}
	return id, true
}

// Verify returns the identity in a token, within 5 s. Callers take turns on the cores by their address.
// An error that does not wrap ErrUnavailable means that the token is invalid.
func (v *Verifier) Verify(ctx context.Context, token, address string) (*Identity, error) {
	if len(token) > maxTokenBytes {
		return nil, fmt.Errorf("the token has %d bytes, the limit is %d", len(token), maxTokenBytes)
	}
	if id, ok := v.Cached(token); ok {
		return id, nil
	}
	if err := checkHeader(token); err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()

	id, err := v.verifyWith(ctx, v.keys.current(), token, address)
	if errors.Is(err, errUnknownKey) { // the issuer may have a new key
		if err := v.keys.refresh(ctx); err != nil {
			return nil, err
		}
		id, err = v.verifyWith(ctx, v.keys.current(), token, address)
	}
	if err != nil {
		return nil, err
	}

	v.verified.Add(sha256.Sum256([]byte(token)), id)
	return id, nil
}

func (v *Verifier) verifyWith(ctx context.Context, keys *keySet, token, address string) (*Identity, error) {
	if err := v.cores.Acquire(ctx, address); err != nil {
		return nil, fmt.Errorf("%w: too many tokens are waiting", ErrUnavailable)
	}
	defer v.cores.Release(address)

	signed, err := jose.ParseSignedCompact(token, v.algorithms)
	if err != nil { // the library's error may quote the token
		return nil, fmt.Errorf("want a JWT that is signed with one of %v", v.algorithms)
	}

	candidates := keys.candidates(signed.Signatures[0].Header)
	if len(candidates) == 0 {
		return nil, errUnknownKey
	}
	checked, err := gooidc.NewVerifier(v.cfg.Issuer, &gooidc.StaticKeySet{PublicKeys: candidates}, &gooidc.Config{
		ClientID:             v.cfg.Audience,
		SupportedSigningAlgs: v.cfg.Algorithms,
	}).Verify(ctx, token)
	if err != nil {
		return nil, err
	}
	if checked.Subject == "" {
		return nil, errors.New("the token has no sub claim")
	}

	var all claimSet
	if err := checked.Claims(&all); err != nil {
		return nil, fmt.Errorf("read the claims: %w", err)
	}
	return &Identity{Subject: checked.Subject, Expires: checked.Expiry, Claims: all, keys: keys.digest}, nil
}
