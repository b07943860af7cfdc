package webhook

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"penstock/internal/delivery"
	"penstock/internal/expr"
	"penstock/internal/spec"
	"penstock/plugin/signin"
)

// oauth2SignIn sends a bearer token, which it gets by the client credentials grant.
type oauth2SignIn struct {
	spec   spec.OAuth2
	sink   *Sink
	server *issuer
}

func newOAuth2(s *Sink, cfg Config) (*oauth2SignIn, error) {
	server, err := newIssuer(s, cfg, "the token server", cfg.Webhook.OAuth2.TokenURL)
	return &oauth2SignIn{spec: *cfg.Webhook.OAuth2, sink: s, server: server}, err
}

func (o *oauth2SignIn) credential(ctx context.Context, t *target) (*credential, error) {
	grant := signin.Grant{
		TokenURL:     o.spec.TokenURL,
		ClientID:     o.spec.ClientID,
		ClientSecret: o.spec.ClientSecret,
		Scopes:       o.spec.Scopes,
		Params:       make(map[string]string, len(o.spec.Params)),
		SecretInBody: o.spec.Style == spec.StylePost,
	}
	if err := o.sink.expand(ctx, t, &grant.ClientID, &grant.ClientSecret); err != nil {
		return nil, err
	}
	for name, value := range o.spec.Params {
		if err := o.sink.expand(ctx, t, &value); err != nil {
			return nil, err
		}
		grant.Params[name] = value
	}

	// Package fmt prints a map in the order of its keys, so the same secrets give the same text.
	inputs := fmt.Sprintf("%q %q %q", grant.ClientID, grant.ClientSecret, grant.Params)
	x := o.server.newExchange(t)
	return o.sink.credentials.get(ctx, o.server.name, inputs, func(ctx context.Context) (*credential, error) {
		return fetchToken(ctx, x, &grant)
	})
}

// oauth2Codes are the errors of RFC 6749 and RFC 8707 that a token server sends.
var oauth2Codes = []string{
	"invalid_request", "invalid_client", "invalid_grant", "unauthorized_client", "unsupported_grant_type", "invalid_scope",
	"invalid_target", "access_denied", "server_error", "temporarily_unavailable",
}

func fetchToken(ctx context.Context, x *exchange, grant *signin.Grant) (*credential, error) {
	token, life, err := grant.Token(ctx, x)
	if rejected, ok := errors.AsType[*signin.Rejection](err); ok {
		if slices.Contains(oauth2Codes, rejected.Code) {
			return nil, x.failure(rejected.Code, rejected.Description)
		}
		return nil, x.failure("", strings.TrimSpace(rejected.Code+" "+rejected.Description))
	}
	if err != nil {
		return nil, x.failure("", "")
	}

	got := &credential{token: token, life: life}
	if !got.usable() {
		return nil, x.failure("", "")
	}
	return got, nil
}

func (*oauth2SignIn) authorize(t *target, req *http.Request) error {
	req.Header.Set("Authorization", "Bearer "+t.credential.token)
	return nil
}

func (*oauth2SignIn) classOf(response expr.Response) delivery.Class {
	if response.Status == http.StatusUnauthorized {
		return delivery.ClassAuth
	}
	return delivery.ClassNone
}
