package console

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// searches is one cluster and one browser. Each step has channels of its own, except that the last one ends the majority.
type searches struct {
	*shop
	b    *browser
	home string
}

func TestSearchesFindWhatIsThereOrSayWhyNot(t *testing.T) {
	systems.Only(t)
	systems.OnlyInAll(t)
	c := startCluster(t)
	s := &searches{shop: openShop(t, c), b: startBrowser(t), home: consoleOf(c.Nodes[0])}
	s.b.logIn(s.home, rootToken)

	s.b.run("the top box searches all channels", s.topBox)
	s.b.run("Continue repeats no rows and skips none", s.continues)
	s.b.run("quotes, several conditions and comparisons", s.syntax)
	s.b.run("Follow live shows events that reach the state later", s.follow)
	s.b.run("the filters of the audit trail", s.auditFilters)
	s.b.run("a test event names its channel", s.testEventChannel)
	s.b.run("a test event is sent once", s.testEventOnce)
	s.b.run("a test event fits its channel", s.testEventFits)
	s.b.run("the audit trail is readable without a leader", s.auditWithoutLeader)
}

// post sends events in one request. Each is an id, a type and data.
func (s *searches) post(t *testing.T, channel string, events ...[3]string) {
	var batch []map[string]any
	for _, e := range events {
		batch = append(batch, map[string]any{"specversion": "1.0", "source": "test", "id": e[0], "type": e[1], "data": json.RawMessage(e[2])})
	}
	body, err := json.Marshal(batch)
	require.NoError(t, err)

	s.retry(t, "send to "+channel, func() error {
		_, err := s.api.Send(t.Context(), channel, body, batchType, client.SendOptions{})
		return err
	})
}

// enter types into the page's search box, and waits until the search has ended.
func (s *searches) enter(page, text string) {
	b := s.b
	b.open(s.home + page)
	b.fill("#search", text)
	b.loads(func() { b.do(chromedp.Focus(chromedp.CSS("#search")), chromedp.KeyEvent(kb.Enter)) })
	b.until(`document.readyState == "complete" && !document.querySelector("h1").innerText.startsWith("Searching")`)
}

// listed returns the ids of the events that the page lists.
func (s *searches) listed() []string {
	return eval[[]string](s.b, `[...document.querySelectorAll("main td a[href^='event?']")].map(a => a.innerText.trim())`)
}

func (s *searches) topBox(t *testing.T) {
	s.put(t, "top-a", `"order":"none","emitters":[]`)
	s.put(t, "top-b", `"order":"none","emitters":[{"name":"ledger","kind":"webhook","webhook":{"url":"URL/ledger"}}]`)
	s.post(t, "top-a", [3]string{"ev-6", "top.refunded", `{}`})
	s.post(t, "top-b", [3]string{"ev-7", "top.refunded", `{}`}, [3]string{"ev-8", "top.paid", `{}`})

	s.b.run("an id", func(*testing.T) {
		s.enter("jobs", "id:ev-6")
		s.b.shows("top.refunded ev-6")
	})
	for text, want := range map[string][]string{
		"type:top.refunded":               {"ev-7", "ev-6"},
		"type:top.* emitter:ledger":       {"ev-8", "ev-7"},
		"type:top.refunded channel:top-a": {"ev-6"},
	} {
		s.b.run(text, func(t *testing.T) {
			s.enter("jobs", text)
			require.Equal(t, want, s.listed())
		})
	}
}

func (s *searches) continues(t *testing.T) {
	// The events of one request have the same time, so pages end in the middle of an instant.
	var want []string
	for _, request := range []struct {
		channel string
		events  int
	}{{"orders", 25}, {"github", 10}, {"orders", 15}} {
		var events [][3]string
		for range request.events {
			want = append(want, fmt.Sprint("page-", len(want)))
			events = append(events, [3]string{want[len(want)-1], "paged", `{"note":"paging"}`})
		}
		s.post(t, request.channel, events...)
	}
	slices.Reverse(want)

	s.enter("jobs", "paging")
	got := s.listed()
	for strings.Contains(s.b.text(), "Continue") && len(got) <= len(want) {
		s.b.click("main", "Continue")
		got = append(got, s.listed()...)
	}
	require.Equal(t, want, got)
}

func (s *searches) syntax(t *testing.T) {
	s.put(t, "sales", `"order":"none","emitters":[]`)
	s.post(t, "sales",
		[3]string{"ann", "sale.paid", `{"order":4711,"cents":14133,"customer":{"name":"Ann Lee"},"items":[{"sku":"A-1"},{"sku":"B-2"}]}`},
		[3]string{"bob", "sale.paid", `{"order":4711,"cents":14995,"customer":{"name":"Bob \"B\" Ray"}}`},
		[3]string{"cy", "sale.refunded", `{"order":"4712","cents":"15000","customer":"unknown"}`})

	for text, want := range map[string][]string{
		`customer.name="Ann Lee"`:                  {"ann"},
		` customer.name = “Ann Lee” `:              {"ann"},
		`order=4711 cents=14133`:                   {"ann"},
		`cents>14990`:                              {"cy", "bob"},
		`type:sale.paid cents >= 14995`:            {"bob"},
		`order=4711 items.sku=B-2`:                 {"ann"},
		`order=4711 customer.name="Bob \"B\" Ray"`: {"bob"},
	} {
		s.b.run(text, func(t *testing.T) {
			s.enter("events?channel=sales", text)
			require.Equal(t, want, s.listed(), s.b.text())
			require.NotContains(t, s.b.text(), "could not be evaluated")
		})
	}

	for text, message := range map[string]string{
		`customer.name="Ann`:       "closing quote",
		`order=4711 or order=4712`: "must meet all conditions",
		`order:4711`:               `read as the text "order:4711"`,
	} {
		for _, page := range []string{"events?channel=sales", "jobs"} {
			s.b.run(text+" on "+page, func(t *testing.T) {
				s.enter(page, text)
				s.b.shows(message)
				require.Equal(t, text, eval[string](s.b, "search.value"))
			})
		}
	}
}

func (s *searches) follow(t *testing.T) {
	b := s.b
	destination := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Ce-Type") == "bad" {
			w.WriteHeader(http.StatusUnprocessableEntity)
		}
	}))
	t.Cleanup(destination.Close)

	for state, kind := range map[string]string{"dead": "bad", "delivered": "good"} {
		s.b.run(state, func(t *testing.T) {
			channel := "follow-" + state
			s.put(t, channel, `"order":"none","emitters":[{"name":"out","kind":"webhook","webhook":{"url":"`+destination.URL+`"}}]`)
			s.pause(t, channel, "out", true)
			s.post(t, channel, [3]string{"before", kind, `{}`})

			b.open(s.home + "events?tail=1&channel=" + channel + "&state=" + state)
			s.post(t, channel, [3]string{"is-bad", "bad", `{}`}, [3]string{"is-good", "good", `{}`})
			s.refreshTwice()
			require.Empty(t, s.listed())

			s.pause(t, channel, "out", false)
			s.awaitEmitter(t, channel, "out", func(e apitype.Emitter) bool { return e.Ledger.Pending == 0 })
			s.refreshTwice()
			require.ElementsMatch(t, []string{"before", "is-" + kind}, s.listed())
		})
	}
}

// refreshTwice returns once the page has applied a refresh that began after the call.
func (s *searches) refreshTwice() {
	eval[bool](s.b, `(async () => {
		for (let i = 0; i < 2; i++) {
			while (busy) await new Promise(requestAnimationFrame);
			await refresh();
		}
		return true;
	})()`)
}

func (s *searches) pause(t *testing.T, channel, emitter string, paused bool) {
	change := s.api.ResumeEmitter
	if paused {
		change = s.api.PauseEmitter
	}
	s.retry(t, "pause or resume", func() error { return change(t.Context(), channel, emitter, "a test") })
}

func (s *searches) auditFilters(t *testing.T) {
	b := s.b
	s.put(t, "growth.email", `"order":"none","emitters":[{"name":"send","kind":"webhook","webhook":{"url":"URL/evil"}}]`)
	s.post(t, "growth.email", [3]string{"mail-1", "mail", `{}`}, [3]string{"mail-2", "mail", `{}`})
	s.awaitEmitter(t, "growth.email", "send", func(e apitype.Emitter) bool { return e.Ledger.Dead == 2 })
	s.actOnLetters(t, "growth.email", "send")
	s.pause(t, "growth.email", "send", true)

	filter := func(field, text string) {
		b.open(s.home + "audit")
		b.fill("main [name="+field+"]", text)
		b.click("main", "Filter")
	}
	for _, c := range []struct {
		field, text string
		want        []string
	}{
		{"action", "pause", []string{"emitter.pause"}},
		{"action", "replay", []string{"dlq.replay", "job.start"}},
		{"action", "emitter.pause ", []string{"emitter.pause"}},
		{"target", "growth.email", []string{"dlq.replay", "dlq.discard", "job.start"}},
		{"target", "growth.*", []string{"channel.put", "emitter.pause"}},
		{"target", "growth.email / send", []string{"emitter.pause"}},
		{"target", "growth.email ", []string{"channel.put"}},
	} {
		s.b.run(c.field+" "+c.text, func(t *testing.T) {
			filter(c.field, c.text)
			require.Subset(t, eval[[]string](b, `[...document.querySelectorAll("td > code")].map(e => e.innerText)`), c.want)
		})
	}

	s.b.run("an unknown action", func(t *testing.T) {
		filter("action", "puase")
		b.shows("Audit trail", "emitter.pause", "dlq.replay")
		require.Equal(t, "puase", eval[string](b, `document.querySelector("[name=action]").value`))
		b.checkAccessibility("a mistyped action")
	})
	s.b.run("no match", func(t *testing.T) {
		filter("target", "nobody")
		b.shows("No record matches")
		require.NotContains(t, b.text(), "audit.jsonl")
	})
}

// actOnLetters replays one of two dead letters by its id, discards it by its id, and replays the other in a job.
func (s *searches) actOnLetters(t *testing.T, channel, emitter string) {
	selector := apitype.Selector{Channel: channel, Emitter: emitter}
	letters, err := s.api.DeadLetters(t.Context(), client.DeadLetterFilter{Selector: selector})
	require.NoError(t, err)

	request := apitype.ActionRequest{IDs: []string{letters[0].ID}, Reason: "a test"}
	_, err = s.api.Replay(t.Context(), request)
	require.NoError(t, err)
	_, err = s.api.Discard(t.Context(), request)
	require.NoError(t, err)
	_, err = s.api.StartJob(t.Context(), apitype.JobRequest{Kind: apitype.JobDeadLetters, Selector: selector})
	require.NoError(t, err)
}

func (s *searches) openTestEvent(channel string) {
	s.b.open(s.home + "events?channel=" + channel)
	s.b.press("main", "Send a test event…")
}

func (s *searches) stored(t *testing.T, channel string) []apitype.FoundEvent {
	page, err := s.api.Search(t.Context(), channel, client.SearchOptions{})
	require.NoError(t, err)
	return page.Events
}

func (s *searches) testEventChannel(t *testing.T) {
	s.openTestEvent("orders")
	s.b.shows("Send to orders")
	require.True(t, eval[bool](s.b, `document.querySelector("select[name=channel]").hasAttribute("data-submit")`))
}

func (s *searches) testEventOnce(t *testing.T) {
	b := s.b
	for _, semantics := range []string{"at-most-once", "at-least-once", "exactly-once"} {
		s.b.run(semantics, func(t *testing.T) {
			s.retry(t, "put", func() error {
				spec := `{"semantics":"` + semantics + `","order":"none","emitters":[]}`
				_, err := s.api.PutChannel(t.Context(), semantics, json.RawMessage(spec), client.PutOptions{})
				return err
			})

			// The browser may cancel the first request of a double click, so send that one separately.
			s.openTestEvent(semantics)
			eval[bool](b, `(form => fetch(form.action, {method: "POST", body: new URLSearchParams(new FormData(form))}))
				(document.querySelector("details form")).then(() => true)`)
			b.doubleClick("details form", "Send")

			events := s.stored(t, semantics)
			require.Len(t, events, 1)
			b.shows("has accepted the test event", events[0].ID)

			s.openTestEvent(semantics)
			b.click("details form", "Send")
			require.Len(t, s.stored(t, semantics), 2)
		})
	}
}

func (s *searches) testEventFits(t *testing.T) {
	b := s.b
	s.b.run("declared types and an order key", func(t *testing.T) {
		s.put(t, "typed", `"order":"key","types":["invoice.*"],"emitters":[]`)
		s.openTestEvent("typed")
		b.click("details form", "Send")
		b.shows("typed has accepted the test event")
	})

	s.b.run("poison", func(*testing.T) {
		s.openTestEvent("payments")
		b.fill("details [name=type]", "undeclared")
		b.fill("details [name=key]", "k")
		b.click("details form", "Send")
		b.shows("payments has stored the test event as poison")
	})

	s.b.run("ids from the data", func(t *testing.T) {
		s.put(t, "derived", `"order":"none","id_from":["/hello"],"emitters":[]`)
		for range 2 {
			s.openTestEvent("derived")
			b.click("details form", "Send")
		}
		b.shows("derived already has an event with this id", `"hello": "world"`)
	})

	s.b.run("inbound", func(t *testing.T) {
		s.put(t, "hooks", `"order":"none","accept_warnings":["missing-secrets"],"emitters":[],
			"inbound":{"scheme":"github","secrets":["${env:HOOK_SECRET}"]}`)
		b.open(s.home + "events?channel=hooks")
		require.False(t, eval[bool](b, `document.querySelector("form[action^=send]") !== null`))
		b.shows("signed webhooks")
	})

	s.b.run("as typed", func(t *testing.T) {
		const kind, key, data = "می\u200cخواهم", ` "k" 100%25 `, "{\n  \"a\": \"\u200c\"\n}"
		s.put(t, "persian", `"order":"none","emitters":[]`)
		s.openTestEvent("persian")
		b.fill("details [name=type]", kind)
		b.fill("details [name=key]", key)
		b.fill("details [name=data]", data)
		b.click("details form", "Send")

		e := s.stored(t, "persian")[0]
		require.Equal(t, []string{kind, key, data}, []string{e.Type, e.Key, e.Preview})
	})
}

func (s *searches) auditWithoutLeader(t *testing.T) {
	s.Nodes[1].Kill()
	s.Nodes[2].Kill()

	// The node may rely on its lease for a moment longer.
	wait.For(t, "the page notices the outage", func() error {
		s.b.open(s.home + "audit?action=channel.put")
		if page := s.b.text(); !strings.Contains(page, "leader") {
			return errors.New(page)
		}
		return nil
	})

	s.b.shows("channel.put", "This page may be out of date")
	require.NotContains(t, s.b.text(), "stale")
}
