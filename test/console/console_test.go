package console

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// story is one cluster and one browser. Each step leaves them as the next one needs them.
type story struct {
	*shop
	b     *browser
	home  string
	pages [][2]string
	job   string
	posts map[string]bool // the addresses of all actions that the admin was offered
}

func TestABrowserCanDoEverythingThatTheConsoleOffers(t *testing.T) {
	systems.Only(t)
	c := startCluster(t)
	s := &story{shop: openShop(t, c), b: startBrowser(t), home: consoleOf(c.Nodes[0]), posts: map[string]bool{}}
	c.startOutsider()
	s.put(t, "archive", strings.ReplaceAll(paymentsSpec(true), "shipping", "warehouse"))
	refund := s.breakAll(t)
	s.job = s.slowReplay(t, "order.paid").ID
	s.pages = append(pages(refund, s.job), [2]string{"gap", "source?channel=archive&name=bank"})

	s.b.run("a token logs in, and the first page names each cause", s.loginByToken)
	s.b.run("every page is accessible, and fits a phone", s.tour)
	s.b.run("a viewer can do nothing, and sees no payload or response", s.viewer)
	s.b.run("a refresh moves nothing that a person holds", s.holding)
	s.b.run("a job is paused, resumed and cancelled", s.controlJob)
	s.b.run("a group is exported, tried, replayed and discarded", s.deadLetters)
	s.b.run("an event is copied and sent again", s.oneEvent)
	s.b.run("an emitter is tested, retried, paused and drained", s.emitter)
	s.b.run("the events of a queue are moved", s.moveQueue)
	s.b.run("a source is tested, paused and led over a gap", s.source)
	s.b.run("events are sent, found and followed", s.searchAndTail)
	s.b.run("a spec is edited without its secrets", s.editSpec)
	s.b.run("hostile text is only text", s.hostileText)
	s.b.run("the pages work without scripts", s.withoutScripts)
	s.b.run("another site can neither post nor frame", s.otherSite)
	s.b.run("OIDC logs in behind a proxy with a prefix", s.proxyAndOIDC)
	s.b.run("members are changed, and a backup is taken", s.members)
	s.b.run("an open page survives the death of the leader", s.leaderDies)
}

func (s *story) loginByToken(t *testing.T) {
	b := s.b
	b.open("http://" + s.Nodes[0].HTTP + "/")
	b.fill("[name=token]", "wrong")
	b.click("main", "Log in with a token")
	b.shows("does not accept the token")
	b.fill("[name=token]", rootToken)
	b.click("main", "Log in with a token")
	b.shows("Logged in as", "need attention", "github/ci has been down")
	for _, cause := range []string{"no healthy upstream", "currency is required", "the address has no postcode"} {
		b.comesToShow(cause)
	}
	require.Empty(t, eval[string](b, "document.cookie"), "no script can read the session")
	b.do(chromedp.KeyEvent("/"))
	require.Equal(t, "search", eval[string](b, "document.activeElement.id"))
}

func (s *story) tour(t *testing.T) {
	b := s.b
	b.open(s.home + "cluster")
	b.comesToShow("Join n4")
	eval[bool](b, `document.querySelector("main").append(document.createElement("button")), true`)
	require.Contains(t, fmt.Sprint(b.violations()), "button-name", "axe-core must notice a planted fault")
	for _, page := range s.pages {
		b.open(s.home + page[1])
		eval[int](b, `document.querySelector("main").dataset.every = 0`) // a refresh would replace what axe-core is looking at
		require.NotContains(t, b.text(), "has a bug", page[0])
		for _, address := range eval[[]string](b, `[...document.querySelectorAll("main form[method=post]")].map(f => f.action)`) {
			s.posts[address] = true
		}
		eval[bool](b, `document.querySelectorAll("details").forEach(d => d.open = true), true`)
		b.checkAccessibility(page[0])
		b.resize(390, 800)
		cut := eval[[]string](b, `[document.documentElement, ...document.querySelectorAll(".card")].filter(e => e.scrollWidth > e.clientWidth + 1).map(e => e.innerText.slice(0, 60))`)
		if len(cut) > 0 {
			t.Errorf("%s does not fit a phone: %q", page[0], cut)
		}
		b.resize(1400, 900)
	}
}

func (s *story) viewer(t *testing.T) {
	b := s.b
	b.logIn(s.home, viewerToken)
	defer b.logIn(s.home, rootToken)
	for _, page := range slices.DeleteFunc(slices.Clone(s.pages), func(p [2]string) bool { return p[0] == "login" }) {
		b.open(s.home + page[1])
		usable := eval[[]string](b, `[...document.querySelectorAll("main button:enabled")].filter(e => e.form?.method === "post").map(e => e.textContent)`)
		require.Empty(t, usable, page[0])
		if eval[bool](b, `document.querySelector("button:disabled") !== null`) {
			b.shows("Requires the")
		}
		require.NotRegexp(t, "KB-220|currency is required|no healthy upstream|postcode|records 100", eval[string](b, "document.documentElement.outerHTML"), page[0])
	}
	maps.DeleteFunc(s.posts, func(address string, _ bool) bool { return strings.Contains(address, "/login") })
	for _, kind := range []string{"send", "channel", "try", "resend", "replay", "range", "drop", "discard", "export", "backup", "do=test", "do=retry", "do=pause",
		"do=drain", "do=skip", "do=cancel", "do=transfer", "do=join", "do=remove"} {
		require.Contains(t, fmt.Sprint(s.posts), kind)
	}
	for address := range s.posts {
		b.loads(func() {
			eval[bool](b, fmt.Sprintf(`document.body.appendChild(Object.assign(document.createElement("form"), {method: "post", action: %q})).submit(), true`, address))
		})
		require.Equal(t, "You do not have permission to do this", eval[string](b, `document.querySelector("h1").innerText`), address)
	}
}

func (s *story) holding(t *testing.T) {
	b := s.b
	b.open(s.home)
	b.resize(1400, 500)
	defer b.resize(1400, 900)
	eval[bool](b, `window.link = document.querySelector("#ledger a"), link.focus({focusVisible: true}),
		getSelection().selectAllChildren(document.querySelector("#findings b")), window.chosen = String(getSelection()),
		window.top0 = link.getBoundingClientRect().top, window.flow0 = document.querySelector("#flow").innerHTML, true`)
	s.send(t, "orders", "order.created", "c-1", 1)
	b.until(`document.querySelector("#flow").innerHTML !== flow0 || !` + refreshNow)
	b.shows("Paused while you use it")
	require.True(t, eval[bool](b, `document.activeElement === link && chosen !== "" && String(getSelection()) === chosen &&
		scrollY > 0 && Math.abs(link.getBoundingClientRect().top - top0) < 1`))

	b.open(s.home)
	require.Zero(t, eval[int](b, `Object.defineProperty(document, "hidden", {value: true}); window.calls = 0; window.fetch = () => calls++;`+refreshNow+"; calls"),
		"a hidden tab asks for nothing")
}

func (s *story) hostileText(t *testing.T) {
	b := s.b
	event, err := json.Marshal([]map[string]any{{
		"specversion": "1.0", "id": hostile, "source": "evil", "type": hostile, "partitionkey": hostile, "data": map[string]string{hostile: hostile + "\x1b"},
	}})
	require.NoError(t, err)
	var sent apitype.SendResult
	s.retry(t, "send", func() (err error) {
		sent, err = s.api.Send(t.Context(), "evil", event, batchType, client.SendOptions{Detail: true})
		return err
	})
	s.awaitEmitter(t, "evil", "evil", func(e apitype.Emitter) bool { return e.Ledger.Dead == 1 })
	check := func(text string) {
		t.Helper()
		b.comesToShow(text)
		require.NotRegexp(t, "[\u202e\x1b]", b.text())
		require.True(t, eval[bool](b, `!window.hacked && !document.querySelector("img, body script")`))
	}
	for _, page := range []string{"", "emitter?channel=evil&name=evil", "event?channel=evil&position=" + sent.Events[0].Position.String(), "dead-letters?channel=evil"} {
		b.open(s.home + page)
		check(hostileShown)
	}

	// The list of jobs shows the type only if the replay has selected by it.
	b.open(s.home + "dead-letters?channel=evil&type=" + url.QueryEscape(hostile))
	b.fill("#reason", hostile)
	b.click("#group", "Replay 1")
	check("0 delivered, 1 failed")
	for _, page := range []string{"jobs", "events?channel=evil", "audit"} {
		b.open(s.home + page)
		check("<script>window.hacked=1</script>")
	}
	check(hostileShown)
}

func (s *story) withoutScripts(*testing.T) {
	b := s.b
	b.scripts(false)
	defer b.scripts(true)
	b.open(s.home + "dead-letters?channel=evil")
	b.until(`document.querySelector("#live").hidden`)
	b.confirm("#group", "Discard…", "Discard 1 event")
	b.shows("Discarded 1 event")
}

func (s *story) otherSite(t *testing.T) {
	b := s.b
	site := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/html")
		_, _ = io.WriteString(w, `<main><iframe src="`+s.home+`"></iframe>
			<form method="post" action="`+s.home+`emitter?channel=orders&name=billing&do=pause"><button>Win</button></form></main>`)
	}))
	defer site.Close()
	b.open(site.URL) // another port of the same host, so the browser does send the cookie
	wait.For(t, "the browser rejects the frame", func() error {
		if all := b.takeComplaints(); !strings.Contains(fmt.Sprint(all), "frame-ancestors") {
			return fmt.Errorf("it has said %q", all)
		}
		return nil
	})
	b.click("main", "Win")
	b.shows("came from another site")
	billing, err := s.api.Emitter(t.Context(), "orders", "billing")
	require.NoError(t, err)
	require.False(t, billing.Ledger.Paused)
}

func (s *story) proxyAndOIDC(t *testing.T) {
	b, proxy := s.b, s.startProxy()
	b.open(proxy)
	b.shows("Log in with single sign-on")
	b.open(proxy + "console/emitter?channel=orders&name=billing")
	s.issuer.Queue("olga", "on-call")
	b.click("main", "Log in with single sign-on")
	b.shows("olga@example.com", "orders / billing ")
	b.click("#actions", "Test")
	b.shows("The destination accepted a test event")
	b.open(proxy + "console/channel?name=orders")
	b.shows(proxy + "v1/channels/orders/events")
	for _, section := range []string{"Overview", "Events", "Channels", "Emitters", "Dead letters", "Jobs", "Cluster", "Audit"} {
		b.click("nav", section)
		require.Equal(t, "grid", eval[string](b, "getComputedStyle(document.body).display"), "the style sheet is loaded")
		require.Empty(t, eval[[]string](b, fmt.Sprintf(`[...document.querySelectorAll("[href], [src], [action]")]
			.map(e => e.href ?? e.src ?? new URL(e.getAttribute("action"), location).href).filter(address => !address.startsWith(%q))`, proxy+"console/")))
	}
	require.Regexp(t, `emitter\.test.*\s+.*\s*oidc:olga@example.com`, b.text())
	b.click("nav", "Log out")
	b.open(proxy)
	b.shows("Log in with a token")
}

// leaderDies does not hurry the script, so it also shows that a page refreshes by itself.
func (s *story) leaderDies(t *testing.T) {
	b := s.b
	leader, followers := s.roles(t)
	shows := func(text string) { b.until(fmt.Sprintf("document.body.innerText.includes(%q)", text)) }
	b.open(consoleOf(followers[0]))
	leader.Kill()
	shows(leader.ID + " does not respond")
	b.click("nav", "Cluster")
	b.comesToShow("The cluster cannot lose a node")

	followers[0].Kill()
	shows("The connection was lost.")
	require.Regexp(t, `This data is \d+ s old`, b.text())
	b.shows("The cluster cannot lose a node")
	followers[0].Start()
	b.until(`document.querySelector("#lost").hidden || !` + refreshNow) // without a new login
}
