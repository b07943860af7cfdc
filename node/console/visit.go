package console

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"html/template"
	"io"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/humanize"
	"penstock/internal/limit/cores"
	"penstock/internal/limit/semaphore"
)

// visit is one request from a browser. Templates get it as $, with the page's own values in View.
type visit struct {
	console *Console
	w       http.ResponseWriter
	r       *http.Request
	ctx     context.Context
	name    string // of the page
	query   url.Values
	api     *client.Client

	dryRunsEnd time.Time // zero before the first one

	NodeID  string
	Caller  apitype.Caller
	Session bool           // the caller has logged in, and so can log out
	Status  apitype.Status // zero on a page for unauthenticated callers
	Title   string
	Notice  notice
	Live    live
	Ranges  []choice // of time, on a page with charts
	Gaps    []string // the parts of the page that could not be loaded, each with its cause
	View    any

	OwnSearch bool // the page has a search box, which replaces that of the frame
}

// live tells the script how to refresh the parts of a page that have the attribute data-live.
type live struct {
	Every time.Duration // 0: never
	From  string        // default: the page's own address
}

const (
	slowRefresh = 5 * time.Second
	fastRefresh = 2 * time.Second

	// refreshHeader marks the background requests with which the script refreshes a page.
	refreshHeader = "Penstock-Refresh"

	// formReadTimeout limits the upload of a form.
	formReadTimeout = 5 * time.Second

	// pageWriteTimeout limits the download of a page, during which the request holds one of the console's slots.
	pageWriteTimeout = 10 * time.Second
)

// Param returns a query parameter. Actions pass their subject in the query too, because a form would change the line
// endings in a hidden field.
func (v *visit) Param(name string) string { return v.query.Get(name) }

// field returns what the user has entered into a form.
func (v *visit) field(name string) string { return v.r.PostForm.Get(name) }

func (v *visit) readForm(limit int64) error {
	if v.r.Method != http.MethodPost {
		return nil
	}

	// Set the deadline only if there is a body, because it would otherwise end the connection.
	if v.r.ContentLength != 0 {
		_ = http.NewResponseController(v.w).SetReadDeadline(time.Now().Add(formReadTimeout)) // fails only without a connection
	}

	v.r.Body = http.MaxBytesReader(v.w, v.r.Body, limit)
	err := v.r.ParseForm()
	if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge {
		return rejection(http.StatusRequestEntityTooLarge, "The form is larger than the limit of "+humanize.Bytes(uint64(limit))+".")
	}
	if err != nil {
		return rejection(http.StatusBadRequest, fmt.Sprintf("The form could not be read: %.200s.", err))
	}
	return nil
}

var errBusy = rejection(http.StatusTooManyRequests, "The console is busy with other requests. Please try again.")

// acquireSlot waits for one of the slots, and returns errBusy if none becomes free in time.
func (v *visit) acquireSlot(slots *semaphore.Fair, caller string) (release func(), err error) {
	ctx, cancel := context.WithTimeout(v.ctx, slotTimeout)
	defer cancel()

	if slots.Acquire(ctx, caller) != nil {
		return nil, errBusy
	}
	return func() { slots.Release(caller) }, nil
}

// loadStatus fetches the status that the frame of every page shows, unless it is already loaded. top limits the number of
// channels, emitters and sources in it.
func (v *visit) loadStatus(top int) (err error) {
	if v.Status.At.IsZero() {
		v.Status, err = v.api.Status(v.ctx, top)
	}
	return err
}

// loaded reports whether a part of the page was loaded without an error. If it wasn't, the page is shown without that part,
// and says so. part begins a sentence, as "The charts" does.
func (v *visit) loaded(part string, err error) bool {
	if err == nil {
		return true
	}

	v.Gaps = append(v.Gaps, part+" could not be loaded: "+humanize.Sentence(problemOf(err).Detail))
	return false
}

// show responds with a page in its frame.
func (v *visit) show(page, title string, view any) error {
	if err := v.loadStatus(0); err != nil {
		return err
	}

	// A background refresh, which may come from another tab, must not consume the notice.
	if v.r.Header.Get(refreshHeader) == "" {
		var ok bool
		if v.Notice, ok = loadCookie[notice](v, noticeCookie); ok {
			v.clearCookie(noticeCookie)
		}
	}
	return v.render(http.StatusOK, page, title, view)
}

// pages is parsed at its first use, so that commands and nodes without visitors do not pay for it.
var pages = sync.OnceValue(func() *template.Template {
	return template.Must(template.New("").Funcs(functions).ParseFS(files, "pages/*.html"))
})

func (v *visit) render(status int, page, title string, view any) error {
	v.Title, v.View = title, view
	html, err := v.execute(page)
	if err != nil {
		return err
	}

	_ = http.NewResponseController(v.w).SetWriteDeadline(time.Now().Add(pageWriteTimeout)) // fails only without a connection
	v.w.Header().Set("Content-Type", "text/html; charset=utf-8")
	v.w.WriteHeader(status)
	_, _ = io.WriteString(v.w, html) // fails only if the browser has left
	return nil
}

// execute runs a page's template. For an authenticated caller it first waits for a CPU core, as the API does for its
// responses.
func (v *visit) execute(page string) (string, error) {
	if v.Caller.Name != "" {
		ctx, cancel := context.WithTimeout(cores.Begin(v.ctx, v.console.cfg.Cores, v.Caller.Name), slotTimeout)
		defer cancel()
		defer cores.Leave(ctx)
		if cores.Step(ctx) != nil {
			return "", errBusy
		}
	}

	var out bytes.Buffer
	if err := pages().ExecuteTemplate(&out, page+".html", v); err != nil {
		v.console.cfg.Logger.Error("cannot render a page: this is a bug", "page", page, "error", err)
		return "", rejection(http.StatusInternalServerError, "This page has a bug. The node's log has the details.")
	}
	return visible(out.String()), nil
}

// rejection returns an error in the API's format for a problem that the console has found itself.
func rejection(status int, detail string) error {
	return &client.Problem{Problem: apitype.Problem{Status: status, Detail: detail}}
}

type problemView struct{ Detail, Advice string }

// problemOf returns any error in the API's format.
func problemOf(err error) *client.Problem {
	if p, ok := client.AsProblem(err); ok {
		return p
	}
	return &client.Problem{Problem: apitype.Problem{Status: http.StatusBadGateway, Detail: strings.TrimPrefix(err.Error(), inProcess+": ")}}
}

// fail shows why a page or an action has failed.
func (v *visit) fail(err error) {
	p := problemOf(err)
	v.Live = live{}
	v.Ranges = nil

	switch {
	case p.Status == http.StatusUnauthorized:
		v.redirectToLogin()
		return
	case p.Kind() == apitype.KindStandby:
		// A standby names the active node only to a viewer, and it cannot open a session, so ask for a token.
		err = v.showLogin(p.Status, loginView{Problem: capital(humanize.Sentence(p.Detail)), Standby: true})
	default:
		title, advice := explain(p, client.Unknown(err))
		err = v.render(p.Status, "problem", title, problemView{humanize.Sentence(p.Detail), advice})
	}
	if err != nil {
		http.Error(v.w, err.Error(), http.StatusInternalServerError)
	}
}

func explain(p *client.Problem, unknown bool) (title, advice string) {
	switch {
	case unknown:
		return "This action may or may not have succeeded", "Check the page or the audit trail before you try again."
	case p.Status == http.StatusForbidden:
		return "You do not have permission to do this", "Nothing has changed."
	case p.Status == http.StatusNotFound:
		return "Not found", "It may have been removed, or the address may be mistyped."
	case p.Status == http.StatusGone:
		return "This event is no longer retained", "A channel keeps a finished event only for as long as its retention.keep setting allows."
	case p.Kind() == apitype.KindStarting:
		return "This node is starting", "Try again in a moment, or open the console of another node."
	case p.Kind() == apitype.KindNoLeader:
		return "The cluster has no leader right now", "An election takes a few seconds. The overview works without a leader and shows what is wrong."
	case p.Status == http.StatusTooManyRequests || p.Status >= 500:
		return "The node cannot handle this request right now", "Try again in a moment. If the problem persists, check the overview."
	}
	return "The request was rejected", "Nothing has changed. Go back to correct it."
}

// notice is the result of an action. The next page shows it once.
type notice struct {
	Tone, Title, Text string
	Quoted            string // from another system
	Command           string
}

// done completes an action. It stores the notice and redirects to a page, so that a reload does not repeat the action.
func (v *visit) done(page string, n notice) error {
	n.Tone = cmp.Or(n.Tone, "delivered")
	n.Text = shorten(n.Text, 600)
	n.Quoted = shorten(n.Quoted, 400)

	// The action has already happened, so a shorter notice is better than an error. The second attempt fails only on a node
	// that cannot perform any action.
	if v.storeCookie(noticeCookie, n) != nil {
		_ = v.storeCookie(noticeCookie, notice{Tone: n.Tone, Title: n.Title})
	}

	redirect(v.w, cmp.Or(localPage(v.Param("back")), page))
	return nil
}

// download streams the output of write to the browser as a file. It reports whether anything was written.
func (v *visit) download(name string, write func(io.Writer) error) (bool, error) {
	file := &attachment{w: v.w, name: name}
	err := write(file)
	if err != nil && file.begun {
		// Abort the response, so that the browser sees that the file is incomplete. Flush first, because the last bytes
		// may say why.
		_ = http.NewResponseController(v.w).Flush()
		panic(http.ErrAbortHandler)
	}
	return file.begun, err
}

// attachment sets its headers with the first byte, so that an earlier error can still become a page.
type attachment struct {
	w     http.ResponseWriter
	name  string
	begun bool
}

func (a *attachment) Write(p []byte) (int, error) {
	if !a.begun {
		a.begun = true
		a.w.Header().Set("Content-Type", "application/octet-stream")
		a.w.Header().Set("Content-Disposition", fmt.Sprintf("attachment; filename=%q", a.name))
	}
	return a.w.Write(p)
}

// errNoSuchAction is the error for an address that no page of the console offers.
var errNoSuchAction = rejection(http.StatusBadRequest, "The console has no such action.")
