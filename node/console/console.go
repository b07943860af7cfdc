// Package console serves the pages under /console (docs/operate/console.md).
//
// The console is a client of the API. It calls the API's handler in this process, with the browser's credential, address
// and Host header (transport.go). It therefore has no permissions of its own, and cannot bypass a role, a quota or the
// audit trail. It stores nothing about a user, because the session is an encrypted cookie that holds the user's token
// (cookie.go).
//
// All pages are directly under /console/ and take their subject from the query string. This keeps every link, redirect and
// cookie relative, so the console works behind a proxy with any path prefix. A GET changes nothing.
//
// Payloads, ids, types and responses are untrusted. html/template escapes markup, and render makes every hidden character
// in the finished page's text visible, so that no template can forget to (hidden.go).
package console

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"embed"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	"penstock/internal/accesslog"
	"penstock/internal/browser"
	"penstock/internal/humanize"
	"penstock/internal/limit/cores"
	"penstock/internal/limit/semaphore"
	"penstock/internal/limit/unauthenticated"
)

// Config connects a console to its node.
type Config struct {
	NodeID string

	// Cluster is the name of the cluster. It keeps the cookies of two clusters on one host apart.
	Cluster string

	// API serves the routes under /v1. It also gets every request that is not for the console.
	API http.Handler

	// Cores is the CPU scheduler of the API. It may be nil if the API authenticates no caller, as on a standby.
	Cores *cores.Cores

	// Secrets returns the secrets that all nodes of the cluster share, or none while this node does not know them. The
	// first one encrypts cookies, and all of them are tried for decryption.
	Secrets func() [][]byte

	// Issuer enables login through OIDC if it is not nil. URL is used only in that case, and is the console's address as
	// browsers see it, with a trailing slash.
	Issuer Issuer
	URL    string

	// TraceURL, if set, is the address of a trace, with {trace_id} in the place of its id.
	TraceURL string

	// Demo is nil except in "penstock dev --demo".
	Demo Demo

	Logger    *slog.Logger
	AccessLog *accesslog.Log
}

// Console is the handler of a node's HTTP port. It is safe for concurrent use.
type Console struct {
	cfg Config

	visits  *semaphore.Fair // requests of known callers, each of which may hold a page in memory
	logins  *semaphore.Fair // requests to the issuer, which anyone can cause
	parsers *semaphore.Fair // runs of the YAML parser, which can use a lot of memory

	// usedStates holds the state parameters of the latest OIDC logins that have returned to this node.
	usedStates *lru.Cache[string, struct{}]
}

// New returns a console. It starts no goroutine that outlives a request.
func New(cfg Config) *Console {
	usedStates, _ := lru.New[string, struct{}](maxUsedStates) // fails only for a size below 1
	return &Console{
		cfg:        cfg,
		visits:     semaphore.NewFair(32, 8),
		logins:     semaphore.NewFair(4, 1),
		parsers:    semaphore.NewFair(1, 1),
		usedStates: usedStates,
	}
}

// handler responds to a request, or returns an error and writes nothing.
type handler func(*visit) error

// route returns the handler of a method and a name below /console/, or nil.
func route(pattern string) handler {
	if h := publicRoutes[pattern]; h != nil {
		return h
	}
	if h := routes[pattern]; h != nil {
		return func(v *visit) error { return v.signedIn(h) }
	}
	return nil
}

var publicRoutes = map[string]handler{
	"GET login":       (*visit).loginPage,
	"POST login":      (*visit).login,
	"POST logout":     (*visit).logout,
	"GET sso":         (*visit).beginSSO,
	"GET callback":    (*visit).endSSO,
	"GET console.css": (*visit).staticFile,
	"GET console.js":  (*visit).staticFile,
	"GET forms.js":    (*visit).staticFile,
	"GET icon.svg":    (*visit).staticFile,
}

var routes = map[string]handler{
	"GET ": (*visit).overview,

	"GET find":    (*visit).find,
	"GET events":  (*visit).events,
	"GET event":   (*visit).event,
	"POST send":   (*visit).send,
	"POST resend": (*visit).resend,
	"POST drop":   (*visit).discardEvent,

	"GET channels": (*visit).channels,
	"GET channel":  (*visit).channel,
	"POST channel": (*visit).editChannel,

	"GET emitters": (*visit).emitters,
	"GET emitter":  (*visit).emitter,
	"POST emitter": (*visit).controlEmitter,
	"GET source":   (*visit).source,
	"POST source":  (*visit).controlSource,

	"GET dead-letters": (*visit).deadLetters,
	"POST delayed":     (*visit).endDelay,
	"POST try":         (*visit).tryOne,
	"POST replay":      (*visit).replay,
	"POST discard":     (*visit).discard,
	"POST export":      (*visit).export,

	"GET range":  (*visit).previewRange,
	"POST range": (*visit).replayRange,

	"GET jobs": (*visit).jobs,
	"GET job":  (*visit).job,
	"POST job": (*visit).controlJob,

	"GET cluster":  (*visit).cluster,
	"POST cluster": (*visit).changeMember,
	"POST backup":  (*visit).backup,

	"GET audit": (*visit).audit,

	"POST demo": (*visit).controlDemo,
}

// Routes returns the method and the path of every route, such as "GET /console/login", sorted.
func Routes() []string {
	var all []string
	for _, table := range []map[string]handler{publicRoutes, routes} {
		for pattern := range table {
			all = append(all, strings.Replace(pattern, " ", " /console/", 1))
		}
	}

	slices.Sort(all)
	return all
}

// visitCost is the CPU time that an unauthenticated caller is charged for one API call and one page.
const visitCost = 500 * time.Microsecond

// ServeHTTP serves / and all below /console, and passes other requests to the API.
func (c *Console) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	name, isConsole := strings.CutPrefix(r.URL.Path, "/console/")
	switch {
	case r.Method == http.MethodGet && (r.URL.Path == "/" || r.URL.Path == "/console"):
		redirect(w, "console/")
	case !isConsole:
		c.cfg.API.ServeHTTP(w, r)
	case strings.Contains(name, "/"):
		// The error page cannot be used here, because its relative links would be broken.
		setSecurityHeaders(w.Header())
		http.NotFound(w, r)
	default:
		setSecurityHeaders(w.Header())
		v := &visit{console: c, w: w, r: r, ctx: r.Context(), name: name, query: r.URL.Query(), NodeID: c.cfg.NodeID}
		if err := v.serve(); err != nil {
			v.fail(err)
		}

		// The charge comes last, because only now do we know whether the caller has a credential. An error only means that
		// the caller has already waited for the maximum time.
		_ = unauthenticated.Spend(r.Context(), visitCost)
	}
}

// maxQuery limits the query string, which a page repeats in its links.
const maxQuery = 16 << 10

func (v *visit) serve() error {
	if len(v.r.URL.RawQuery) > maxQuery {
		v.query = url.Values{}
		return rejection(http.StatusRequestURITooLong, "The query in the address is longer than the limit of "+humanize.Bytes(maxQuery)+".")
	}
	if browser.Foreign(v.r) && !followsLink(v.r) {
		return rejection(http.StatusForbidden, "This request came from another site, so the console ignored it.")
	}

	// Browsers complain about this header if it arrives without TLS.
	if v.overTLS() {
		v.w.Header().Set("Cross-Origin-Opener-Policy", "same-origin")
	}

	// HSTS applies to all ports of a host name, and would break those without TLS, so send it only on the default port.
	if v.overTLS() && v.atDefaultPort() {
		v.w.Header().Set("Strict-Transport-Security", "max-age=31536000")
	}

	h := route(strings.Replace(v.r.Method, http.MethodHead, http.MethodGet, 1) + " " + v.name)
	if h == nil {
		return rejection(http.StatusNotFound, "The console has no page at this address.")
	}
	return h(v)
}

func (v *visit) atDefaultPort() bool {
	_, port, err := net.SplitHostPort(v.r.Host)
	return err != nil || port == "443"
}

// followsLink reports whether the request only navigates to a page, which is all that another site is allowed to cause.
// Such a site could not read an embedded response, but it could time it. Because it can time a navigation too, the pages
// run no search for a cross-site request.
func followsLink(r *http.Request) bool {
	return (r.Method == http.MethodGet || r.Method == http.MethodHead) && browser.Navigates(r)
}

const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"form-action 'self'; base-uri 'none'; frame-ancestors 'none'"

func setSecurityHeaders(h http.Header) {
	h.Set("Content-Security-Policy", policy)
	h.Set("X-Frame-Options", "DENY")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "same-origin")
	h.Set("Cache-Control", "no-store")
}

// redirect sends the browser to a relative address. http.Redirect would make it absolute and lose a proxy's path prefix.
func redirect(w http.ResponseWriter, to string) {
	w.Header().Set("Location", cmp.Or(to, "./"))
	w.WriteHeader(http.StatusSeeOther)
}

//go:embed pages static
var files embed.FS

// staticVersion is a hash of the static files. It is part of their addresses, so that browsers can cache them indefinitely.
var staticVersion = sync.OnceValue(func() string {
	sum := sha256.New()
	entries, _ := files.ReadDir("static") // embedded files cannot fail
	for _, entry := range entries {
		content, _ := files.ReadFile("static/" + entry.Name())
		sum.Write(content)
	}
	return fmt.Sprintf("%.6x", sum.Sum(nil))
})

func (v *visit) staticFile() error {
	content, err := files.ReadFile("static/" + v.name)
	if err != nil {
		return err
	}

	// Allow caching only for our own version, because during an upgrade a page from another node may ask for a different
	// one.
	if v.Param("v") == staticVersion() {
		v.w.Header().Set("Cache-Control", "max-age=31536000, immutable")
	}

	// Ignore ranges, because many small ones would cost more CPU time than an unauthenticated caller is charged.
	v.r.Header.Del("Range")
	http.ServeContent(v.w, v.r, v.name, time.Time{}, bytes.NewReader(content))
	return nil
}
