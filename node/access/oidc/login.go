package oidc

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	gooidc "github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"
)

// discoveryTTL is how long a Login relies on the issuer's description of itself.
const discoveryTTL = 5 * time.Minute

// Login gets a browser's ID token by the authorization code flow with PKCE. The client id is Config.Audience, so a
// Verifier accepts the token. Login is safe for concurrent use, and each call ends within 10 s.
type Login struct {
	Config   Config
	Callback string                 // the redirect URI
	Secret   func() (string, error) // of the client; "" for a public one

	discovered atomic.Pointer[discovery]
}

type discovery struct {
	client oauth2.Config // without the secret
	at     time.Time
}

// Begin returns the address at which the browser logs in. state must be random, and also serves as the nonce.
func (l *Login) Begin(ctx context.Context, state, verifier string) (string, error) {
	ctx, done, err := l.Config.connect(ctx)
	if err != nil {
		return "", err
	}
	defer done()

	client, err := l.client(ctx)
	if err != nil {
		return "", err
	}
	return client.AuthCodeURL(state, oauth2.S256ChallengeOption(verifier), gooidc.Nonce(state)), nil
}

// End exchanges a code for the ID token of the login that Begin has started with the same state and verifier. The caller
// must still verify the token.
func (l *Login) End(ctx context.Context, code, state, verifier string) (string, error) {
	ctx, done, err := l.Config.connect(ctx)
	if err != nil {
		return "", err
	}
	defer done()

	client, err := l.client(ctx)
	if err != nil {
		return "", err
	}
	if client.ClientSecret, err = l.Secret(); err != nil {
		return "", fmt.Errorf("console.client_secret: %w", err)
	}
	if client.ClientSecret == "" {
		client.Endpoint.AuthStyle = oauth2.AuthStyleInParams
	}

	response, err := client.Exchange(ctx, code, oauth2.VerifierOption(verifier))

	// Report only the status and the code, because the rest of the error's text may quote the secret.
	if rejected, ok := errors.AsType[*oauth2.RetrieveError](err); ok {
		return "", fmt.Errorf("exchange the code: the issuer returned %d %.64q", rejected.Response.StatusCode, rejected.ErrorCode)
	}
	if err != nil {
		return "", fmt.Errorf("exchange the code: %w", err)
	}

	token, _ := response.Extra("id_token").(string)
	if nonceOf(token) != state {
		return "", errors.New("the issuer's response has no ID token with the nonce of this login")
	}
	return token, nil
}

// client returns the OAuth 2 configuration from the issuer's discovery document, which it caches. It asks only for the
// scopes that the issuer lists, because some issuers reject a login with an unknown one.
func (l *Login) client(ctx context.Context) (oauth2.Config, error) {
	if d := l.discovered.Load(); d != nil && time.Since(d.at) < discoveryTTL {
		return d.client, nil
	}

	provider, err := gooidc.NewProvider(ctx, l.Config.Issuer)
	if err != nil {
		return oauth2.Config{}, fmt.Errorf("discovery: %w", err)
	}
	var offered struct {
		Scopes []string `json:"scopes_supported"`
	}
	if err := provider.Claims(&offered); err != nil {
		return oauth2.Config{}, fmt.Errorf("discovery: %w", err)
	}

	client := oauth2.Config{
		ClientID:    l.Config.Audience,
		Endpoint:    provider.Endpoint(),
		RedirectURL: l.Callback,
		Scopes:      []string{gooidc.ScopeOpenID},
	}
	for _, scope := range []string{"email", "profile", "groups"} {
		if slices.Contains(offered.Scopes, scope) {
			client.Scopes = append(client.Scopes, scope)
		}
	}

	l.discovered.Store(&discovery{client, time.Now()})
	return client, nil
}

// nonceOf returns "" unless the token is a JWT with a nonce.
func nonceOf(token string) string {
	var claims struct {
		Nonce string `json:"nonce"`
	}
	if parts := strings.Split(token, "."); len(parts) == 3 {
		payload, _ := base64.RawURLEncoding.DecodeString(parts[1])
		_ = json.Unmarshal(payload, &claims)
	}
	return claims.Nonce
}
