package access

import (
	"fmt"
	"net/http"

	"penstock/internal/browser"
)

// IdentifyBasic is Identify, but it also takes a token as the password of Basic auth. It ignores the user name.
func (g *Authorizer) IdentifyBasic(r *http.Request) (Actor, error) {
	withToken, err := g.asBearer(r)
	if err != nil {
		return anonymousActor(r), err
	}
	return g.Identify(withToken)
}

// asBearer returns r, or a copy whose only header has the password of r as a bearer token. A browser remembers a
// password and lends it to every page, so asBearer rejects one that comes from the page of another site.
func (g *Authorizer) asBearer(r *http.Request) (*http.Request, error) {
	_, password, ok := r.BasicAuth()
	if !ok || len(r.Header.Values("Authorization")) > 1 || !g.Enabled() {
		return r, nil
	}
	if browser.Foreign(r) {
		return nil, fmt.Errorf("%w, sent as Authorization: Bearer TOKEN", errSite)
	}

	withToken := r.WithContext(r.Context())
	withToken.Header = http.Header{"Authorization": {"Bearer " + password}}
	return withToken, nil
}
