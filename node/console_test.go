package node

import (
	"cmp"
	"encoding/json"
	"fmt"
	"html"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/sqsclient"
	"penstock/internal/testkit/testbucket"
	"penstock/node/access"
	"penstock/node/config"
)

// site is a node with a console, and a browser without scripts.
type site struct {
	*running
	home    string
	browser *http.Client
	tokens  map[string]string // by role; root has all roles
	file    string            // of the tokens
}

func startSite(t *testing.T, cfg config.Config) *site {
	s := &site{running: start(t, cfg), home: "http://" + cfg.Node.HTTP + "/console/", browser: bubble.Client(t)}
	s.browser.Jar, _ = cookiejar.New(nil) // fails never
	t.Cleanup(func() { s.stop(); require.NoError(t, s.wait()) })
	return s
}

func startSiteWithTokens(t *testing.T) *site {
	keys := &site{file: filepath.Join(t.TempDir(), "tokens.yaml"), tokens: map[string]string{}}
	for _, role := range []string{"root", "viewer", "producer", "growth"} {
		keys.tokens[role] = access.NewToken()
	}
	keys.writeTokens(t)
	cfg := single(t)
	cfg.Auth.Tokens = "${file:" + keys.file + "}"
	s := startSite(t, cfg)
	s.file, s.tokens = keys.file, keys.tokens
	return s
}

func (s *site) writeTokens(t *testing.T) {
	allow := map[string]string{"root": `admin, operator, "producer:*", "consumer:*"`, "viewer": "viewer", "producer": `"producer:*"`}
	allow["growth"] = `"operator:growth.*", "consumer:growth.*"`
	text := "tokens:\n"
	for name, token := range s.tokens {
		hash, err := access.Hash(token)
		require.NoError(t, err)
		text += fmt.Sprintf("  - {name: %s, hash: %q, allow: [%s]}\n", name, hash, allow[name])
	}
	require.NoError(t, os.WriteFile(s.file, []byte(text), 0o600))
}

type page struct {
	*http.Response
	html string
}

// visit follows redirects. With a form, it posts. headers are pairs of a name and a value.
func (s *site) visit(address string, form url.Values, headers ...string) page {
	s.t.Helper()
	if !strings.HasPrefix(address, "http") {
		address = s.home + address
	}
	req, err := http.NewRequest(map[bool]string{true: "GET", false: "POST"}[form == nil], address, strings.NewReader(form.Encode()))
	require.NoError(s.t, err)
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	req.Host = cmp.Or(req.Header.Get("Host"), req.Host)
	resp, err := s.browser.Do(req)
	require.NoError(s.t, err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	require.NoError(s.t, err)
	return page{resp, string(body)}
}

func (s *site) logIn(role string) page {
	return s.visit("login", url.Values{"token": {s.tokens[role]}})
}

func (p page) at() string { return p.Request.URL.Path }

func TestOnlyAValidTokenWithARoleBeginsASession(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := startSiteWithTokens(t)
		require.Equal(t, "/console/login", s.visit("http://"+s.cfg.Node.HTTP, nil).at())
		require.Equal(t, 401, s.logIn("nobody").StatusCode)
		require.Contains(t, s.logIn("producer").html, "requires the viewer")
		asked := s.visit("jobs?state=done", nil)
		require.Equal(t, "/console/login", asked.at())

		first := s.visit(asked.Request.URL.String(), url.Values{"token": {s.tokens["viewer"]}}, "X-Forwarded-Proto", "http")
		require.Equal(t, s.home+"jobs?state=done", first.Request.URL.String(), "the login leads to the page that was asked for")
		cookie := first.Request.Response.Cookies()[0]
		require.True(t, cookie.HttpOnly, cookie.String())
		require.Equal(t, http.SameSiteLaxMode, cookie.SameSite, cookie.String())
		require.False(t, cookie.Secure, cookie.String())
		require.NotContains(t, cookie.Value, s.tokens["viewer"])
		require.Equal(t, 401, s.visit("http://"+s.cfg.Node.HTTP+"/v1/status", nil, "Cookie", cookie.Name+"="+cookie.Value).StatusCode, "the API takes no cookie")

		require.Equal(t, "/console/login", s.visit("logout", url.Values{}).at())
		require.Equal(t, "/console/login", s.visit("", nil).at())
		require.Equal(t, "/console/login", s.visit("", nil, "Cookie", cookie.Name+"=AAAA"+cookie.Value[4:]).at())
		require.True(t, s.visit("login", url.Values{"token": {s.tokens["viewer"]}}, "X-Forwarded-Proto", "https").Request.Response.Cookies()[0].Secure)
	})
}

func TestASessionEndsWithItsToken(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := startSiteWithTokens(t)
		require.Equal(t, "/console/", s.logIn("viewer").at())
		delete(s.tokens, "viewer")
		s.writeTokens(t)
		time.Sleep(2 * tokenPollInterval)
		require.Contains(t, s.visit("", nil).html, "Your session has ended")
	})
}

func TestOtherSitesCannotUseTheConsoleOfAnOpenNode(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := startSite(t, single(t))
		s.putChannel("orders")
		const pause = "emitter?channel=orders&name=out&do=pause"
		for _, header := range [][]string{{"Sec-Fetch-Site", "cross-site"}, {"Sec-Fetch-Site", "same-site"}, {"Origin", "http://evil.example"}, {"Host", "evil.example"}} {
			require.Equal(t, 403, s.visit(pause, url.Values{}, append(header, "Sec-Fetch-Dest", "document")...).StatusCode, header)
		}
		rebound := s.visit("", nil, "Host", "evil.example", "Sec-Fetch-Site", "same-origin")
		require.Equal(t, 403, rebound.StatusCode)
		require.NotContains(t, rebound.html, "orders")
		require.Equal(t, 403, s.visit("events", nil, "Sec-Fetch-Site", "cross-site", "Sec-Fetch-Dest", "image").StatusCode)

		linked := s.visit(pause, nil, "Sec-Fetch-Site", "cross-site", "Sec-Fetch-Dest", "document")
		require.Contains(t, linked.html, "orders / out is working", "a link from elsewhere opens a page, and changes nothing")
		policy := linked.Header.Get("Content-Security-Policy")
		require.Contains(t, policy, "frame-ancestors 'none'")
		require.NotContains(t, policy, "unsafe")
		require.Contains(t, s.visit(pause, url.Values{}, "Sec-Fetch-Site", "same-origin").html, "Paused orders / out")
	})
}

func TestALinkFromAnotherSiteRunsNoSearchAndNamesNoForeignChannel(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := startSite(t, single(t))
		s.putChannel("orders")
		ask[map[string]any](s.running, "POST /v1/channels/orders/events", `{"card":"visa4111"}`)
		const search = "events?channel=orders&filter=has(data.card)"
		require.Contains(t, s.visit(search, nil).html, "visa4111")
		linked := s.visit(search, nil, "Sec-Fetch-Site", "cross-site", "Sec-Fetch-Dest", "document").html
		require.NotContains(t, linked, "visa4111")
		require.Contains(t, linked, "Press Search")
		for _, guess := range []string{"dead-letters?channel=orders&key=k", "range?channel=orders&emitter=out&since=1h&key=k"} {
			require.Contains(t, s.visit(guess, nil, "Sec-Fetch-Site", "cross-site", "Sec-Fetch-Dest", "document").html, "from another site")
		}
		require.Contains(t, s.visit("events?channel=orders&q=since:2020-01-01", nil).html, "visa4111")
		require.Equal(t, http.StatusNotFound, s.visit("events?channel=--addr=evil:1&before=x", nil).StatusCode)
	})
}

func TestATypeWithAStarDoesNotBreakThePageOfDeadLetters(t *testing.T) {
	withIncident(t, "none", func(t *testing.T, in *incident) {
		in.respondWith(func(w http.ResponseWriter, _, _ string) { w.WriteHeader(http.StatusBadRequest) })
		in.send(2, "a*b")
		code, html := in.request("GET", "/console/dead-letters", "", nil)
		require.Equal(t, http.StatusOK, code)
		require.Contains(t, html, "Replay 2")
	})
}

func TestTheConsoleCanBeSwitchedOff(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		cfg := single(t)
		cfg.Console.Enabled = false
		s := startSite(t, cfg)
		for _, path := range []string{"/", "/console", "/console/", "/console/login"} {
			require.Equal(t, 404, s.visit("http://"+cfg.Node.HTTP+path, nil).StatusCode, path)
		}
	})
}

func TestTheConsoleOfAStandbyNamesTheActiveNode(t *testing.T) {
	server := testbucket.InMemory(t)
	active := startSite(t, inBucketOf(t, server))
	standby := runNode(t, inBucketOf(t, server))
	<-standby.standby
	p := active.visit("http://"+standby.cfg.Node.HTTP, nil)
	standby.stop()
	require.NoError(t, standby.wait())
	require.Equal(t, 503, p.StatusCode)
	require.Contains(t, p.html, "the active node is n1 at "+active.cfg.Node.HTTP)
}

const hostileText = `<script>x("'&</script>` + "\u202e"

// startTroubledSite has hostile text in ids, types, keys, data, responses and reasons. Its home is behind a proxy with a
// prefix.
func startTroubledSite(t *testing.T) (*site, *client.Client) {
	s := startSiteWithTokens(t)
	destination := bubble.Server(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "SECRET\x1b"+hostileText, http.StatusUnprocessableEntity)
	}))
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: s.cfg.Node.HTTP})
	proxy.Transport = bubble.Transport(t)
	s.home = bubble.Server(t, http.StripPrefix("/ops", proxy)).URL + "/ops/console/"
	api, err := client.New(client.Config{Addresses: []string{s.cfg.Node.HTTP}, Token: s.tokens["root"], Transport: bubble.Transport(t)})
	require.NoError(t, err)
	event, err := json.Marshal(map[string]any{
		"specversion": "1.0", "id": hostileText, "source": "test", "type": hostileText, "partitionkey": hostileText, "data": []string{"SECRET", hostileText},
	})
	require.NoError(t, err)
	for name, order := range map[string]string{"dead": "none", "parked": "key"} {
		spec := fmt.Appendf(nil, `{"semantics":"at-least-once","order":%q,"emitters":[{"name":"out","kind":"webhook","webhook":{"url":%q}}]}`, order, destination.URL)
		_, err = api.PutChannel(t.Context(), name, spec, client.PutOptions{Reason: hostileText})
		require.NoError(t, err)
		_, err = api.Send(t.Context(), name, event, "application/cloudevents+json", client.SendOptions{})
		require.NoError(t, err)
	}
	time.Sleep(30 * time.Second)
	return s, api
}

var (
	linkPattern = regexp.MustCompile(`(?:href|src)="([^"#]+)`)
	postPattern = regexp.MustCompile(`method="post" action="([^"]+)"`)
)

// crawl visits all pages that links lead to, except for other time ranges. It returns them, and the addresses of their forms.
func (s *site) crawl() (pages map[string]page, posts map[string]bool) {
	pages, posts = map[string]page{}, map[string]bool{}
	for queue := []string{"./", "find?q=" + url.QueryEscape(hostileText)}; len(queue) > 0; queue = queue[1:] {
		if _, seen := pages[queue[0]]; seen || strings.Contains(queue[0], "last=") {
			continue
		}
		p := s.visit(strings.TrimPrefix(queue[0], "./"), nil)
		pages[queue[0]] = p
		for _, m := range linkPattern.FindAllStringSubmatch(p.html, -1) {
			require.NotRegexp(s.t, `^(/|\w+:)`, m[1], "a link in %s is not relative", queue[0])
			queue = append(queue, html.UnescapeString(m[1]))
		}
		for _, m := range postPattern.FindAllStringSubmatch(p.html, -1) {
			posts[html.UnescapeString(m[1])] = true
		}
	}
	delete(posts, "login")
	delete(posts, "logout")
	return pages, posts
}

// formFor returns the address of an action in a channel.
func formFor(t *testing.T, action, channel string, addresses map[string]bool) string {
	for address := range addresses {
		parsed, err := url.Parse(address)
		require.NoError(t, err)
		if parsed.Path == action && parsed.Query().Get("channel") == channel {
			return address
		}
	}
	require.FailNow(t, "no form posts to "+action)
	return ""
}

func TestEveryPageShowsHostileTextAsTextBehindAProxy(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s, _ := startTroubledSite(t)
		s.logIn("root")

		_, posts := s.crawl()
		require.Contains(t, s.visit(formFor(t, "replay", "dead", posts), url.Values{"reason": {hostileText}}).html, "The replay has started")
		time.Sleep(5 * time.Second)

		pages, _ := s.crawl()
		showing := map[string]bool{}
		for address, p := range pages {
			require.Equal(t, 200, p.StatusCode, "%s\n%s", address, s.log.String())
			require.True(t, strings.HasPrefix(p.at(), "/ops/console/"), address)
			require.NotRegexp(t, "<script>|[\u202e\x1b]| style=| on[a-z]+=|ZgotmplZ", p.html, address)
			if strings.Contains(p.html, `&lt;script&gt;x(&#34;&#39;&amp;&lt;/script&gt;\u202e`) {
				showing[strings.TrimPrefix(p.at(), "/ops/console/")] = true
			}
		}

		require.Subset(t, showing, map[string]bool{"": true, "events": true, "event": true, "emitter": true, "dead-letters": true, "audit": true})

		// A field keeps the characters themselves, as references.
		require.Contains(t, pages["find?q="+url.QueryEscape(hostileText)].html, `value="&lt;script&gt;x(&#34;&#39;&amp;&lt;/script&gt;&#8238;"`)
	})
}

func TestAViewerSeesNoPayloadAndCanDoNothing(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s, api := startTroubledSite(t)
		s.logIn("root")
		_, posts := s.crawl()
		require.Greater(t, len(posts), 15)

		s.logIn("viewer")
		pages, offered := s.crawl()
		require.Empty(t, offered)
		require.Contains(t, pages["dead-letters"].html, "Requires the operator:")
		require.Equal(t, 403, s.visit("audit", nil).StatusCode)
		require.NotContains(t, pages, "audit", "no page links to it")
		for address, p := range pages {
			require.NotContains(t, p.html, "SECRET", address)
		}

		for address := range posts {
			rejected := s.visit(address, url.Values{"reason": {"why not"}, "data": {"{}"}})
			require.Equal(t, 403, rejected.StatusCode, address)
			require.Contains(t, rejected.html, "You do not have permission to do this")
		}

		trail, err := api.AuditPage(t.Context(), client.AuditOptions{Result: "rejected"})
		require.NoError(t, err)
		require.Contains(t, trail.Records[0].Actor, "viewer")
	})
}

// A button such as "Discard 1 event" must not touch dead letters that arrived after its page was shown.
func TestAnActionOnAGroupTouchesOnlyWhatWasCounted(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		// The channels "dead" and "parked" each have one failed event, so each has a form that discards one.
		s, api := startTroubledSite(t)
		s.logIn("root")
		_, posts := s.crawl()
		discard := formFor(t, "discard", "dead", posts)
		reason := url.Values{"reason": {"test"}}

		// A second event of the same type fails in the same way, and so joins the group after it was counted.
		sameType := http.Header{"Penstock-Type": {hostileText}, "Penstock-Key": {"k"}}
		_, err := api.Send(t.Context(), "dead", []byte("{}"), "application/json", client.SendOptions{Header: sameType})
		require.NoError(t, err)
		time.Sleep(5 * time.Second)

		// With its time limit moved to now ("0s" ago), the form matches both events, which is more than its count allows.
		discardUntilNow := regexp.MustCompile(`until=[^&]*`).ReplaceAllString(discard, "until=0s")
		require.Equal(t, http.StatusConflict, s.visit(discardUntilNow, reason).StatusCode)

		// The original form discards the event that it counted, and leaves the new one.
		require.Contains(t, s.visit(discard, reason).html, "Discarded 1 event")
		require.Contains(t, s.visit("dead-letters?channel=dead", nil).html, "1 dead letter, 1 cause")

		// The form works for a parked event too.
		require.Contains(t, s.visit(formFor(t, "discard", "parked", posts), reason).html, "Discarded 1 event")
		require.Contains(t, s.visit("dead-letters?channel=parked", nil).html, "No dead letters match")

		// A link that has outlived its channel doesn't claim that all is well.
		require.Contains(t, s.visit("dead-letters?channel=deleted", nil).html, "This filter can’t be used")
	})
}

func TestASessionNeedsTheGossipKeyAndSurvivesItsRotation(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		newKey := func() string {
			file, err := launch.WriteGossipKey(t.TempDir())
			require.NoError(t, err)
			return "${file:" + file + "}"
		}
		old, next := newKey(), newKey()

		tokens, err := sqsclient.WriteTokens(t.TempDir(), nil)
		require.NoError(t, err)
		cfg := single(t)
		cfg.Auth.Tokens = tokens
		browser := bubble.Client(t)
		browser.Jar, _ = cookiejar.New(nil) // fails never

		// Each start has the same log, as after a restore.
		visitWith := func(page string, form url.Values, keys ...string) string {
			cfg.Cluster.GossipKeys = keys
			s := &site{running: start(t, cfg), home: "http://" + cfg.Node.HTTP + "/console/", browser: browser}
			defer func() { s.stop(); require.NoError(t, s.wait()) }()
			return s.visit(page, form).at()
		}

		require.Equal(t, "/console/", visitWith("login", url.Values{"token": {sqsclient.Token}}, old))
		require.Equal(t, "/console/", visitWith("", nil, next, old))
		require.Equal(t, "/console/login", visitWith("", nil, next))
	})
}

func TestLoginsAndSearchesLeaveARecordWithoutTokensOrValues(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := startSiteWithTokens(t)
		s.token = s.tokens["root"]
		s.putChannel("orders")
		s.tokens["nobody"] = access.NewToken()

		for _, role := range []string{"nobody", "producer", "root"} {
			s.logIn(role)
		}
		s.visit("events?channel=orders&key=CONFIDENTIAL", nil)

		// Only the first 20 of the 101 failed logins with an unknown token get a line.
		for range 100 {
			s.logIn("nobody")
		}
		require.EqualValues(t, 81, s.metric(`penstock_node_access_records_total{kind="failed_login",line="suppressed"}`))

		time.Sleep(time.Second)
		synctest.Wait()
		log := s.log.String()
		for _, line := range []string{`kind=failed_login actor=""`, "kind=failed_login actor=producer", "kind=login actor=root", "kind=search actor=root channel=orders"} {
			require.Contains(t, log, line)
		}
		for _, secret := range []string{"CONFIDENTIAL", s.tokens["nobody"], s.tokens["producer"], s.tokens["root"]} {
			require.NotContains(t, log, secret)
		}
	})
}

func TestAParkedEventIsLabelledAsParkedInTheListAndOnItsPage(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s, api := startTroubledSite(t)
		s.logIn("root")
		found, err := api.Search(t.Context(), "parked", client.SearchOptions{})
		require.NoError(t, err)

		const badge = `<span class="pill warn">Parked</span>`
		require.Contains(t, s.visit("events?channel=parked", nil).html, badge)
		require.Contains(t, s.visit("event?channel=parked&position="+found.Events[0].Position.String(), nil).html, badge)
	})
}

func TestTheEventsPageDiscardsAPendingEventDuringAPause(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s, api := startTroubledSite(t)
		s.logIn("root")
		require.NoError(t, api.PauseEmitter(t.Context(), "parked", "out", ""))
		_, posts := s.crawl()
		discard := formFor(t, "drop", "parked", posts)
		reason := url.Values{"reason": {"test"}}

		// The form has outlived the pause.
		require.NoError(t, api.ResumeEmitter(t.Context(), "parked", "out", ""))
		require.Equal(t, http.StatusConflict, s.visit(discard, reason).StatusCode)
		require.NoError(t, api.PauseEmitter(t.Context(), "parked", "out", ""))

		withoutPosition := regexp.MustCompile(`&position=[^&]*`).ReplaceAllString(discard, "&position=0")
		require.Equal(t, http.StatusBadRequest, s.visit(withoutPosition, reason).StatusCode)
		require.Contains(t, s.visit(discard, reason).html, "The event was discarded")
		require.Contains(t, s.visit(discard, reason).html, "no longer pending")
	})
}

func TestTheConsoleSaysThatADiscardOfParkedEventsSendsTheNextOnes(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s, _ := startTroubledSite(t)
		s.logIn("root")

		const warning = "the later events of their keys are sent"
		require.Contains(t, s.visit("dead-letters?state=parked", nil).html, warning)
		require.NotContains(t, s.visit("dead-letters?state=dead", nil).html, warning)
	})
}

func TestTheConsoleSendsInvalidEventsOnlyWhenAskedTo(t *testing.T) {
	withMailer(t, 1, "none", "", func(t *testing.T, m *mailer) {
		m.declare(`"types":["p"],"on_invalid":"poison"`, "", m.emitter)
		m.postKeyed("x1")

		s := &site{running: m.nodes[0], home: "http://" + m.nodes[0].cfg.Node.HTTP + "/console/", browser: bubble.Client(t)}
		s.browser.Jar, _ = cookiejar.New(nil)
		s.visit("login", url.Values{"token": {s.token}})

		forms := map[string]string{}
		for _, form := range postPattern.FindAllStringSubmatch(s.visit("dead-letters?emitter=mail&state=poison", nil).html, -1) {
			address, err := url.Parse(html.UnescapeString(form[1]))
			require.NoError(t, err)
			forms[address.Path+address.Query().Get("force")] = address.String()
		}

		require.NotContains(t, forms, "try")
		require.NotContains(t, forms, "replay")
		require.Contains(t, forms, "replay1")

		poisonAfter := func(form string) uint64 {
			s.visit(form, url.Values{})
			time.Sleep(10 * time.Second)
			return m.ledger("c")[1].Poison
		}
		require.EqualValues(t, 1, poisonAfter(strings.Replace(forms["replay1"], "&force=1", "", 1)))
		require.Zero(t, poisonAfter(forms["replay1"]))
	})
}
