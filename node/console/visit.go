package console

import (
	"bytes"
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
	token   string // of the API's client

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

	// Leaderless means that the node can't reach a leader. It can then change nothing, and shows its own copy of the state.
	Leaderless bool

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

	// submitHeader marks a form that the script submits. It shows a problem itself, so that the form keeps what was typed.
	submitHeader = "Penstock-Submit"

	// formReadTimeout limits the upload of a form.
	formReadTimeout = 5 * time.Second

	// pageWriteTimeout limits the download of a page, during which the request holds one of the console's slots.
	pageWriteTimeout = 10 * time.Second
)

// Param returns a query parameter. Actions pass their subject in the query too, because a form would change the line
// endings in a hidden field.
func (v *visit) Param(name string) string { return v.query.Get(name) }

// filter returns a query parameter that a person has typed, without the spaces that copying adds.
func (v *visit) filter(name string) string { return strings.TrimSpace(v.Param(name)) }

// Posted reports whether the page is the response to a form. The script then makes it safe to reload, and to go back to.
func (v *visit) Posted() bool { return v.r.Method == http.MethodPost }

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

// read runs the handler of a page. Without a leader it reads this node's own copy of the state, because that is when an operator
// needs the pages most.
func (v *visit) read(h handler) error {
	// Ask first, because each call would otherwise wait for a leader.
	if c, err := v.api.Cluster(v.ctx); err != nil || c.Leader != "" {
		err = h(v)
		if err == nil || problemOf(err).Kind() != apitype.KindNoLeader {
			return err
		}
	}

	v.Leaderless = true
	v.Ranges, v.Gaps = nil, nil
	if err := v.connect(); err != nil {
		return err
	}
	return h(v)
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

	v.Gaps = append(v.Gaps, part+" could not be loaded: "+v.detailOf(problemOf(err)))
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
	return visiblePage(out.String()), nil
}
