// Package testissuer runs an OpenID Connect issuer for tests, on loopback and over HTTPS with its own CA.
//
// Discovery, keys, login and signing are those of oauth2-proxy/mockoidc, which signs with a different JWT
// library than Penstock verifies with. This package only adds key rotation and outages.
package testissuer

import (
	"crypto/tls"
	"encoding/json"
	"encoding/pem"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/oauth2-proxy/mockoidc"
	"github.com/stretchr/testify/require"
)

// Audience is the audience of the issuer's tokens.
const Audience = "penstock"

// Issuer is a running issuer. It stops at the end of the test.
type Issuer struct {
	URL    string
	CAFile string
	Down   atomic.Bool // while set, the issuer drops every request without a response

	t      testing.TB
	client *http.Client
	mu     sync.Mutex // mockoidc is not safe for concurrent use
	server *mockoidc.MockOIDC
}

// Start starts an issuer.
func Start(t testing.TB) *Issuer {
	server, err := mockoidc.NewServer(nil)
	require.NoError(t, err)
	server.ClientID = Audience

	// Borrow httptest's certificate for loopback, and its client, which trusts that certificate.
	donor := httptest.NewTLSServer(nil)
	donor.Close()
	i := &Issuer{CAFile: filepath.Join(t.TempDir(), "issuer-ca.pem"), t: t, client: donor.Client(), server: server}
	i.client.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: donor.Certificate().Raw})
	require.NoError(t, os.WriteFile(i.CAFile, ca, 0o600))

	require.NoError(t, server.AddMiddleware(i.intercept))
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	require.NoError(t, server.Start(tls.NewListener(listener, donor.TLS), donor.TLS))
	t.Cleanup(func() { server.Server.Close() })
	i.URL = server.Issuer()
	return i
}

func (i *Issuer) intercept(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if i.Down.Load() {
			panic(http.ErrAbortHandler)
		}
		i.mu.Lock()
		defer i.mu.Unlock()
		next.ServeHTTP(w, r)
	})
}

// ClientSecret returns the secret of the client Audience.
func (i *Issuer) ClientSecret() string { return i.server.ClientSecret }

// Queue sets the user for the next login at the issuer. See Login.
func (i *Issuer) Queue(name string, groups ...string) {
	i.server.QueueUser(&mockoidc.MockUser{Subject: name, Email: name + "@example.com", EmailVerified: true, Groups: groups})
}

// Login goes through the authorization code flow and returns the ID token. Its subject is name, and its
// verified email is name@example.com.
func (i *Issuer) Login(name string, groups ...string) string {
	i.Queue(name, groups...)
	resp, err := i.client.PostForm(i.server.AuthorizationEndpoint(), url.Values{
		"client_id":     {Audience},
		"response_type": {"code"},
		"scope":         {"openid email groups"},
		"state":         {"test"},
		"redirect_uri":  {"http://127.0.0.1/callback"},
	})
	require.NoError(i.t, err)
	resp.Body.Close()
	callback, err := resp.Location()
	require.NoError(i.t, err)

	resp, err = i.client.PostForm(i.server.TokenEndpoint(), url.Values{
		"client_id":     {Audience},
		"client_secret": {i.server.ClientSecret},
		"grant_type":    {"authorization_code"},
		"code":          {callback.Query().Get("code")},
	})
	require.NoError(i.t, err)
	defer resp.Body.Close()

	var response struct {
		IDToken string `json:"id_token"`
	}
	require.NoError(i.t, json.NewDecoder(resp.Body).Decode(&response))
	require.NotEmpty(i.t, response.IDToken)
	return response.IDToken
}

// Sign returns a token for the subject "ada" that is valid for an hour. The given claims override these
// defaults, and a nil value removes one.
func (i *Issuer) Sign(claims map[string]any) string {
	all := jwt.MapClaims{"iss": i.URL, "aud": Audience, "sub": "ada", "exp": time.Now().Add(time.Hour).Unix()}
	maps.Copy(all, claims)
	maps.DeleteFunc(all, func(_ string, v any) bool { return v == nil })

	i.mu.Lock()
	defer i.mu.Unlock()
	token, err := i.server.Keypair.SignJWT(all)
	require.NoError(i.t, err)
	return token
}

// Rotate replaces the signing key and withdraws the old one.
func (i *Issuer) Rotate() {
	key, err := mockoidc.RandomKeypair(2048)
	require.NoError(i.t, err)

	i.mu.Lock()
	defer i.mu.Unlock()
	i.server.Keypair = key
}
