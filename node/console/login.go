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
	"penstock/internal/accesslog"
	"penstock/internal/humanize"
	"penstock/internal/limit/unauthenticated"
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

	// loginCost is the CPU time that an unauthenticated caller is charged for a form, which may have thousands of fields.
	loginCost = 2 * time.Millisecond

	// issuerCost is the charge for a call to the issuer, which involves reading its CA and opening a TLS connection.
	issuerCost = 5 * unauthenticated.Handshake

	// maxForm leaves room for a spec in which the browser has escaped every byte. Reading a form takes several times its
	// size, in each of the console's slots.
	maxForm = 4 * maxEditorBytes

	// slotTimeout limits the wait for one of the console's slots.
	slotTimeout = 10 * time.Second

	sessionLifetime = 12 * time.Hour

	// sessionIdleTimeout ends a session after this long without activity. Background refreshes do not count as activity.
	sessionIdleTimeout = time.Hour

	// maxUsedStates limits how many OIDC logins a node remembers in order to reject a repeated callback.
	maxUsedStates = 16 << 10
)

// session is the value of sessionCookie. The times are in Unix seconds.
type session struct {
	Token string `json:"t"`
	Began int64  `json:"b"`
	Used  int64  `json:"u"`
}

// currentSession returns the browser's session, or the zero value if there is none or it has expired.
func (v *visit) currentSession() session {
	s, _ := loadCookie[session](v, sessionCookie)
	if time.Since(time.Unix(s.Began, 0)) >= sessionLifetime || time.Since(time.Unix(s.Used, 0)) >= sessionIdleTimeout {
		return session{}
	}
	return s
}

// touchSession records activity in the session cookie, at most once a minute.
func (v *visit) touchSession(s session) error {
	if v.r.Header.Get(refreshHeader) != "" || time.Since(time.Unix(s.Used, 0)) < time.Minute {
		return nil
	}

	s.Used = time.Now().Unix()
	return v.storeCookie(sessionCookie, s)
}

// signedIn runs h for a caller whom the API knows: by the session's token, by a client certificate, or because the node
// has no tokens.
func (v *visit) signedIn(h handler) error {
	s := v.currentSession()
	if err := v.identify(s.Token); err != nil {
		return err
	}

	v.Session = s.Token != ""
	if v.Session {
		if err := v.touchSession(s); err != nil {
			return err
		}
	}

	if !v.Caller.Has("viewer", "") {
		return rejection(http.StatusForbidden, v.missingRoleMessage())
	}

	release, err := v.acquireSlot(v.console.visits, v.Caller.Name)
	if err != nil {
		return err
	}
	defer release()

	if err := v.readForm(maxForm); err != nil {
		return err
	}
	if v.Posted() {
		return h(v)
	}
	return v.read(h)
}

// identify creates the visit's API client, and asks the API who the caller is.
func (v *visit) identify(token string) (err error) {
	v.token = token
	if err := v.connect(); err != nil {
		return err
	}

	v.Caller, err = v.api.WhoAmI(v.ctx)
	return err
}

func (v *visit) connect() (err error) {
	v.api, err = client.New(client.Config{
		Addresses: []string{inProcess},
		Token:     v.token,
		Stale:     v.Leaderless,
		Timeout:   25 * time.Second, // "Test with one" must be able to outlast a webhook's timeout.
		Transport: transport{v.console.cfg.API, v.r, v.w},
	})
	return err
}

// inProcess is the placeholder address that the API client uses. It is never dialled.
const inProcess = "http://this-node:1"

type loginView struct {
	Problem string
	SSO     string // the address that begins a login at the issuer
	Next    string
	Standby bool
}

func (v *visit) loginPage() error {
	problem := ""
	switch {
	case v.Param("ended") == "":
	case len(v.console.cfg.Secrets()) == 0:
		problem = v.NodeID + " cannot read your session, because it is starting, is a standby, or has not joined its cluster yet. " +
			"Open the console of another node."
	default:
		problem = "Your session has ended, because it was idle or too old, or because its token was removed."
	}
	return v.showLogin(http.StatusOK, loginView{Problem: problem})
}

func (v *visit) showLogin(status int, view loginView) error {
	view.Next = localPage(v.Param("next"))
	if v.console.cfg.Issuer != nil && !view.Standby {
		// Begin the login at the configured URL, because that is where the issuer sends the browser back to.
		view.SSO = v.console.cfg.URL + link("sso", "next", view.Next)
	}
	return v.render(status, "login", "Log in", view)
}

// redirectToLogin responds to a request that the API has rejected with 401.
func (v *visit) redirectToLogin() {
	// The script can't tell one redirect from another, and must be sure that the form has done nothing.
	if v.r.Header.Get(submitHeader) != "" {
		v.w.WriteHeader(http.StatusUnauthorized)
		return
	}

	ended, next := "", ""
	if v.requestCookie(sessionCookie) != nil {
		ended = "1"
	}
	if v.r.Method == http.MethodGet {
		next = localPage(v.name + "?" + v.r.URL.RawQuery)
	}

	redirect(v.w, link("login", "next", next, "ended", ended))
}

func (v *visit) login() error {
	if unauthenticated.Spend(v.ctx, loginCost) != nil {
		return errBusy
	}
	if err := v.readForm(maxLoginForm); err != nil {
		return err
	}
	return v.beginSession(strings.TrimSpace(v.field("token")), "token", v.Param("next"))
}

// beginSession stores the token in a session cookie if the API accepts it, and redirects to next. method names the kind of
// login in the access log.
func (v *visit) beginSession(token, method, next string) error {
	err := v.identify(token)
	if err != nil {
		v.record(accesslog.FailedLogin, method+": "+strings.TrimPrefix(err.Error(), inProcess+": "))
	}
	if p, ok := client.AsProblem(err); ok && p.Status == http.StatusUnauthorized {
		return v.showLogin(http.StatusUnauthorized, loginView{Problem: "This node does not accept the token. It may be mistyped, removed or expired."})
	}
	if err != nil {
		return err
	}

	if !v.Caller.Has("viewer", "") {
		v.record(accesslog.FailedLogin, method+": lacks the role viewer")
		return v.showLogin(http.StatusForbidden, loginView{Problem: v.missingRoleMessage()})
	}

	now := time.Now().Unix()
	if err := v.storeCookie(sessionCookie, session{Token: token, Began: now, Used: now}); err != nil {
		return err
	}

	v.record(accesslog.Login, method)
	redirect(v.w, localPage(next))
	return nil
}

func (v *visit) record(kind accesslog.Kind, detail string) {
	v.console.cfg.AccessLog.Add(accesslog.Record{Kind: kind, Actor: v.Caller.Name, Remote: v.r.RemoteAddr, Detail: detail})
}

func (v *visit) missingRoleMessage() string {
	return "The console requires the viewer, operator or admin role, and " + v.Caller.Name + " has none of them."
}

func (v *visit) logout() error {
	v.clearCookie(sessionCookie)
	redirect(v.w, "login")
	return nil
}

// These limits keep the return address short, because anyone can make the console parse and encode it.
const (
	maxLocalPage       = 2 << 10
	maxLocalParameters = 32
)

var pageName = regexp.MustCompile(`^[a-z-]*$`)

// localPage returns the address if it is that of a page of this console, and otherwise "", which means the overview.
func localPage(address string) string {
	if len(address) > maxLocalPage || strings.Count(address, "&") >= maxLocalParameters {
		return ""
	}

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
	address, err := v.callIssuer(func(i Issuer) (string, error) { return i.Begin(v.ctx, attempt.State, attempt.Verifier) })
	if err != nil {
		return err
	}

	if err := v.storeCookie(ssoCookie, attempt); err != nil {
		return err
	}
	redirect(v.w, address)
	return nil
}

func (v *visit) endSSO() error {
	attempt, ok := loadCookie[ssoAttempt](v, ssoCookie)
	if !ok || subtle.ConstantTimeCompare([]byte(attempt.State), []byte(v.Param("state"))) != 1 {
		v.record(accesslog.FailedLogin, "oidc: the browser has no cookie with this state")
		return v.showLogin(http.StatusBadRequest, loginView{Problem: "This login did not begin in this browser, or it took too long. Please try again."})
	}

	v.clearCookie(ssoCookie)
	if used, _ := v.console.usedStates.ContainsOrAdd(attempt.State, struct{}{}); used {
		v.record(accesslog.FailedLogin, "oidc: the state was used before")
		return v.showLogin(http.StatusBadRequest, loginView{Problem: "This login has been used before. Please log in again."})
	}

	if reason := v.Param("error"); reason != "" {
		v.record(accesslog.FailedLogin, "oidc: the issuer has rejected it with "+humanize.Quote(reason, 80))
		return v.showLogin(http.StatusForbidden, loginView{Problem: "The identity provider rejected the login: " + humanize.Quote(reason, 80) + "."})
	}

	token, err := v.callIssuer(func(i Issuer) (string, error) { return i.End(v.ctx, v.Param("code"), attempt.State, attempt.Verifier) })
	if err != nil {
		return err
	}
	return v.beginSession(token, "oidc", attempt.Next)
}

// callIssuer calls the issuer, sharing the login slots fairly among client addresses. Because the caller is unauthenticated,
// the cause of a failure goes only to the log.
func (v *visit) callIssuer(ask func(Issuer) (string, error)) (string, error) {
	if v.console.cfg.Issuer == nil {
		return "", rejection(http.StatusNotFound, "Single sign-on is not enabled on this node. It requires the console.url setting.")
	}

	if unauthenticated.Spend(v.ctx, issuerCost) != nil {
		return "", errBusy
	}
	release, err := v.acquireSlot(v.console.logins, unauthenticated.Address(v.r.RemoteAddr))
	if err != nil {
		return "", err
	}
	defer release()

	response, err := ask(v.console.cfg.Issuer)
	if err != nil {
		v.record(accesslog.FailedLogin, "oidc: "+err.Error())
		return "", rejection(http.StatusBadGateway, "The login with the identity provider failed. The node's log has the cause.")
	}
	return response, nil
}
