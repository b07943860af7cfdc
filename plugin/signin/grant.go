package signin

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"
	"unicode"
)

// maxResponse bounds the body of a token response, in bytes.
const maxResponse = 64 << 10

// Grant describes the client credentials grant of OAuth2 (RFC 6749, section 4.4).
type Grant struct {
	TokenURL     string
	ClientID     string
	ClientSecret string
	Scopes       []string
	// Params are further fields of the request. They replace the standard ones.
	Params map[string]string
	// SecretInBody sends the id and the secret in the body, instead of the header Authorization.
	SecretInBody bool
}

// Rejection is a response without a usable token. Code and Description are the server's own words, and may be empty.
// The rest of the body is left out, because it may contain a token.
type Rejection struct {
	Status      int
	Code        string
	Description string
}

// Error includes Code only if it is a single short word. Some servers put a sentence there, which may contain the secret in
// a form that the node cannot redact, such as an Authorization header. Truncating it could still leak part of the secret.
func (r *Rejection) Error() string {
	const maxCode = 64

	if r.Code == "" && r.Status/100 == 2 {
		return fmt.Sprintf("the token server responded with %d, but without a usable token", r.Status)
	}
	if r.Code == "" || len(r.Code) > maxCode || strings.ContainsFunc(r.Code, unicode.IsSpace) {
		return fmt.Sprintf("the token server responded with %d", r.Status)
	}
	return fmt.Sprintf("the token server responded with %d %s", r.Status, r.Code)
}

// Token makes one request, and returns a bearer token and its lifetime, which may already be over. It does not follow
// redirects, because that would send the secret to another address. If the server responds without a token, the error is a
// *Rejection.
func (g *Grant) Token(ctx context.Context, transport http.RoundTripper) (token string, life time.Duration, err error) {
	req, err := g.request(ctx)
	if err != nil {
		return "", 0, fmt.Errorf("build the token request: %w", err)
	}

	resp, err := transport.RoundTrip(req)
	if err != nil {
		return "", 0, fmt.Errorf("ask the token server: %w", err)
	}
	defer resp.Body.Close()

	body, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse+1))
	if err != nil || len(body) > maxResponse {
		return "", 0, &Rejection{Status: resp.StatusCode}
	}
	fields := parseFields(body)

	// The token_type is ignored, because providers send all sorts of words there and still expect "Bearer".
	token = fields.text("access_token")
	usable := token != "" && !strings.ContainsFunc(token, unicode.IsControl)
	if code := fields.text("error"); resp.StatusCode/100 != 2 || code != "" || !usable {
		return "", 0, &Rejection{
			Status:      resp.StatusCode,
			Code:        code,
			Description: cmp.Or(fields.text("error_description"), fields.object("error").text("message")),
		}
	}
	return token, fields.life(token, serverTime(resp.Header)), nil
}

func (g *Grant) request(ctx context.Context) (*http.Request, error) {
	form := url.Values{"grant_type": {"client_credentials"}}
	if len(g.Scopes) > 0 {
		form.Set("scope", strings.Join(g.Scopes, " "))
	}
	for name, value := range g.Params {
		form.Set(name, value)
	}
	if g.SecretInBody {
		form.Set("client_id", g.ClientID)
		form.Set("client_secret", g.ClientSecret)
	}

	req, err := http.NewRequestWithContext(ctx, http.MethodPost, g.TokenURL, strings.NewReader(form.Encode()))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	if !g.SecretInBody {
		// RFC 6749, section 2.3.1, requires this encoding inside the header.
		req.SetBasicAuth(url.QueryEscape(g.ClientID), url.QueryEscape(g.ClientSecret))
	}
	return req, nil
}

// serverTime returns the time against which to measure an absolute expiry, so that a wrong local clock does no harm.
func serverTime(header http.Header) time.Time {
	date, err := http.ParseTime(header.Get("Date"))
	if err != nil {
		return time.Now()
	}

	// The header is rounded down to the second, so round up to avoid overestimating the lifetime.
	return date.Add(time.Second)
}
