package webhook

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"penstock/emit/sink"
	"penstock/internal/untrusted"
	"penstock/plugin/signin"
)

// maxToken bounds a token, in bytes. Few servers accept a longer header.
const maxToken = 16 << 10

// credential is a bearer token, or keys of AWS with an optional session token. It does not change once it is shared.
type credential struct {
	token            string
	keyID, secretKey string
	// life is what the issuer says is left. It is not set for keys from the spec.
	life time.Duration
	// formerToken may still be valid, so the scrubber hides it too.
	formerToken string

	secrets     untrusted.Scrubber
	secretsOnce sync.Once
}

// scrubber hides the credential. All attempts share it, because the issuer chooses how long a token is, and
// encoding a long one in all its forms is costly.
func (c *credential) scrubber() *untrusted.Scrubber {
	c.secretsOnce.Do(func() {
		c.secrets.Add(redacted, c.token)
		c.secrets.Add(redacted, c.formerToken)
		c.secrets.Add(redacted, c.secretKey)
	})
	return &c.secrets
}

// usable reports whether the credential is short enough, and fits into headers.
func (c *credential) usable() bool {
	return len(c.token)+len(c.keyID)+len(c.secretKey) <= maxToken && validHeaderValue(c.token) && validHeaderValue(c.keyID)
}

// credentialCache holds the one credential of a sink. It is safe for concurrent use.
type credentialCache struct {
	signin.Cache[*credential]
	onPanic sink.OnPanic
}

// get returns the credential for these inputs, and calls obtain if one is due. from names the issuer for errors.
func (c *credentialCache) get(ctx context.Context, from, inputs string, obtain func(context.Context) (*credential, error)) (*credential, error) {
	got, err := c.Get(ctx, inputs, func(ctx context.Context) (_ *credential, _ time.Duration, err error) {
		defer c.onPanic.Recover(&err) // The cache runs this in a goroutine of its own.

		fresh, err := obtain(ctx)
		if err != nil {
			return nil, 0, err
		}
		if former := c.Latest(); former != nil {
			fresh.formerToken = former.token
		}
		return fresh, fresh.life, nil
	})

	if errors.Is(err, signin.ErrNoResponse) {
		return nil, fmt.Errorf("%s gave %w", from, err)
	}
	if errors.Is(err, signin.ErrBetweenCredentials) || errors.Is(err, signin.ErrExpired) {
		return nil, fmt.Errorf("sign in at %s: %w", from, err)
	}
	return got, err
}

// DropCredentials implements sink.CredentialHolder.
func (s *Sink) DropCredentials() { s.credentials.Reset() }
