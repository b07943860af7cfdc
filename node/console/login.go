package console

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/subtle"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"time"

	"penstock/client"
	"penstock/internal/unauthenticated"
	"penstock/internal/words"
)

// Issuer is the OIDC code flow with PKCE. See oidc.Login.
type Issuer interface {
	// Begin returns the address at which the browser logs in.
	Begin(ctx context.Context, state, verifier string) (string, error)
	// End exchanges the code for an ID token, whose signature it does not check.
	End(ctx context.Context, code, state, verifier string) (string, error)
}

const (
	maxLoginForm = 32 << 10
	maxForm      = 4 << 20 // a spec or a test event, in which the browser has escaped every byte
	// turnWithin limits the wait for one of the console's slots.
	turnWithin = 10 * time.Second
)

// signedIn runs h for a caller whom the API knows: by the session's token, by a client certificate, or because the node
// has no tokens.
func (v *visit) signedIn(h handler) error {
	token, _ := kept[string](v, sessionCookie)
	if err := v.identify(token); err != nil {
		return err
	}
	v.Session = token != ""
	if !v.Caller.Has("viewer", "") {
		return rejection(http.StatusForbidden, v.lacksViewer())
	}
	leave, err := v.takeTurn(v.console.visits, v.Caller.Name)
	if err != nil {
		return err
	}
	defer leave()
	if err := v.readForm(maxForm); err != nil {
		return err
	}
	return h(v)
}

// identify makes the visit's client, and asks the API who the caller is.
func (v *visit) identify(token string) (err error) {
	v.api, err = client.New(client.Config{
		Addresses: []string{inProcess}, Token: token, Timeout: 25 * time.Second, // "Try one" outlasts a webhook's timeout
		Transport: transport{v.console.cfg.API, v.r, v.w},
	})
	if err == nil {
		v.Caller, err = v.api.WhoAmI(v.ctx)
	}
	return err
}

// inProcess is the address of the client. Nothing dials it.
const inProcess = "http://this-node:1"

type loginView struct {
	Problem string
	SSO     string // the address that begins a login at the issuer
	Next    string
	Standby bool
}

func (v *visit) loginPage() error {
	problem := ""
	if v.Param("ended") != "" {
		problem = "Your session has ended, because it is too old or its token was removed."
	}
	return v.showLogin(http.StatusOK, loginView{Problem: problem})
}

func (v *visit) showLogin(status int, view loginView) error {
	view.Next = localPage(v.Param("next"))
	if v.console.cfg.Issuer != nil && !view.Standby {
		view.SSO = v.console.cfg.URL + link("sso", "next", view.Next) // there, because the issuer sends the browser there
	}
	return v.render(status, "login", "Log in", view)
}

// askForLogin responds to a request that the API has rejected with 401.
func (v *visit) askForLogin() {
	ended, next := "", ""
	if _, err := v.r.Cookie(sessionCookie.name); err == nil {
		ended = "1"
	}
	if v.r.Method == http.MethodGet {
		next = localPage(v.name + "?" + v.r.URL.RawQuery)
	}
	redirect(v.w, link("login", "next", next, "ended", ended))
}

func (v *visit) login() error {
	if err := v.readForm(maxLoginForm); err != nil {
		return err
	}
	return v.beginSession(strings.TrimSpace(v.field("token")), v.Param("next"))
}

// beginSession keeps a token if the API accepts it.
func (v *visit) beginSession(token, next string) error {
	err := v.identify(token)
	if p, ok := client.AsProblem(err); ok && p.Status == http.StatusUnauthorized {
		return v.showLogin(http.StatusUnauthorized, loginView{Problem: "This node does not accept the token. It may be mistyped, removed or expired."})
	}
	if err != nil {
		return err
	}
	if !v.Caller.Has("viewer", "") {
		return v.showLogin(http.StatusForbidden, loginView{Problem: v.lacksViewer()})
	}
	if err := v.keep(sessionCookie, token); err != nil {
		return err
	}
	redirect(v.w, localPage(next))
	return nil
}

func (v *visit) lacksViewer() string {
	return "The console needs the role viewer, operator or admin. " + v.Caller.Name + " has none of them."
}

func (v *visit) logout() error {
	v.forget(sessionCookie)
	redirect(v.w, "login")
	return nil
}

var pageName = regexp.MustCompile(`^[a-z-]*$`)

// localPage returns the address if it is that of a page of this console, and otherwise "", which means the overview.
func localPage(address string) string {
	name, rawQuery, _ := strings.Cut(strings.TrimPrefix(address, "./"), "?")
	query, err := url.ParseQuery(rawQuery)
	switch {
	case err != nil || !pageName.MatchString(name):
		return ""
	case len(query) == 0 && address == "./":
		return address
	case len(query) == 0:
		return name
	}
	return cmp.Or(name, "./") + "?" + query.Encode()
}

// ssoAttempt ties the issuer's response to the browser that has asked for it.
type ssoAttempt struct{ State, Verifier, Next string }

func (v *visit) beginSSO() error {
	attempt := ssoAttempt{State: rand.Text(), Verifier: rand.Text() + rand.Text(), Next: localPage(v.Param("next"))}
	address, err := v.askIssuer(func(i Issuer) (string, error) { return i.Begin(v.ctx, attempt.State, attempt.Verifier) })
	if err != nil {
		return err
	}
	if err := v.keep(ssoCookie, attempt); err != nil {
		return err
	}
	redirect(v.w, address)
	return nil
}

func (v *visit) endSSO() error {
	attempt, ok := kept[ssoAttempt](v, ssoCookie)
	if !ok || subtle.ConstantTimeCompare([]byte(attempt.State), []byte(v.Param("state"))) != 1 {
		return v.showLogin(http.StatusBadRequest, loginView{Problem: "This login did not begin in this browser, or it took too long. Please try again."})
	}
	v.forget(ssoCookie)
	if reason := v.Param("error"); reason != "" {
		return v.showLogin(http.StatusForbidden, loginView{Problem: "The issuer has rejected the login: " + words.Quote(reason, 80) + "."})
	}
	token, err := v.askIssuer(func(i Issuer) (string, error) { return i.End(v.ctx, v.Param("code"), attempt.State, attempt.Verifier) })
	if err != nil {
		return err
	}
	return v.beginSession(token, attempt.Next)
}

// askIssuer lets addresses take turns. The caller is unauthenticated, so only the log gets the cause of a failure.
func (v *visit) askIssuer(ask func(Issuer) (string, error)) (string, error) {
	if v.console.cfg.Issuer == nil {
		return "", rejection(http.StatusNotFound, "This node has no login through OIDC. That needs the setting console.url.")
	}
	if unauthenticated.Spend(v.ctx, unauthenticated.Handshake) != nil {
		return "", errBusy
	}
	leave, err := v.takeTurn(v.console.logins, unauthenticated.Address(v.r.RemoteAddr))
	if err != nil {
		return "", err
	}
	defer leave()
	response, err := ask(v.console.cfg.Issuer)
	if err != nil {
		v.console.failedLogins.Do(func() { v.console.cfg.Logger.Warn("a login through OIDC has failed", "error", err) })
		return "", rejection(http.StatusBadGateway, "The login at the issuer has failed. The node's log has the cause.")
	}
	return response, nil
}
