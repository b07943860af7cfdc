package console

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/testcluster"
	"penstock/internal/testkit/wait"
)

func (s *story) controlJob(*testing.T) {
	b := s.b
	b.open(s.home + "jobs?state=done")
	b.shows("No jobs")
	b.fill("[name=state]", "running")
	b.click("main", "Filter")
	b.click("#list", "orders / billing")
	for _, step := range [][2]string{{"Pause", "paused"}, {"Resume", "running"}, {"Cancel", "cancelled"}} {
		b.click("#actions", step[0])
		b.shows("The replay is " + step[1])
		b.offers("penstock job " + strings.ToLower(step[0]) + " " + s.job)
	}
}

func (s *story) deadLetters(t *testing.T) {
	b := s.b
	b.open(s.home + "emitter?channel=orders&name=billing")
	b.click("#findings", "Inspect and replay")
	b.shows("15 dead letters, 2 causes", "Replay 12")
	b.offers("penstock dlq replay orders/billing")
	b.click("#group", "Test with one")
	b.shows("the attempt failed")

	billing, err := s.api.Emitter(t.Context(), "orders", "billing")
	require.NoError(t, err)
	other := s.Nodes[slices.IndexFunc(s.Nodes, func(n *testcluster.Node) bool { return n.ID != billing.Ledger.Owner })]
	b.open(consoleOf(other) + "dead-letters?type=order.refunded") // the session holds at every node
	b.press("#group", "Export")
	records, err := os.ReadFile(b.downloaded(".ndjson"))
	require.NoError(t, err)
	require.Equal(t, 12, strings.Count(string(records), "\n"), "a node that has none of the records exports them all")
	require.Contains(t, string(records), "order.refunded")

	s.billingRejects.Store(false)
	b.click("#group", "Test with one")
	b.shows("the destination accepted it", "Replay 11")
	s.billingRejects.Store(true)
	s.send(t, "orders", "order.refunded", "c-late", 1)
	s.awaitEmitter(t, "orders", "billing", func(e apitype.Emitter) bool { return e.Ledger.Dead == 15 })
	s.billingRejects.Store(false)
	b.comesToShow("12 dead letters")
	b.click("#group", "Replay 11")
	b.comesToShow("The replay is done: 11 delivered")

	b.open(s.home + "dead-letters?emitter=billing")
	b.shows("4 dead letters, 2 causes") // the late one is untouched
	b.confirm("#group", "Discard…", "Discard 3 events")
	b.shows("Discarded 3 events")
	b.press("main", "Filter…")
	b.fill("[name=emitter]", "billing")
	b.click("details form", "Filter")
	b.shows("1 dead letter, 1 cause")
	b.click("#groups", "422")
	b.click("#group", "ord-")
	b.shows("Attempt returned 422", "currency is required", "Became a dead letter", "c-late")
	b.click("#deliveries", "Replay to billing")
	b.shows("the destination accepted it")
}

func (s *story) oneEvent(t *testing.T) {
	b := s.b
	sent := s.send(t, "orders", "order.created", "c-'again'", 1)
	b.open(s.home + "event?channel=orders&position=" + sent.Position.String())
	wait.For(t, "the event is delivered", func() error {
		if b.open(s.home + "event?channel=orders&position=" + sent.Position.String()); !strings.Contains(b.text(), "Send again…") {
			return fmt.Errorf("the page says: %s", b.text())
		}
		return nil
	})
	b.shows("Attempt returned 200", "It took", s.url)
	eval[bool](b, `navigator.clipboard.writeText = async text => { window.copied = text }, true`)
	b.press("main .card:has(#data)", "Copy")
	require.Contains(t, eval[string](b, "copied"), `"customer": "c-'again'"`)
	b.press("main", "Copy as curl")
	require.Contains(t, eval[string](b, "copied"), "ce-id: "+sent.ID)
	require.NotContains(t, eval[string](b, "copied"), webhookKey)

	b.press("#deliveries", "Send again…")
	b.click("details[open] form", "Send it to warehouse")
	b.comesToShow("Replay returned 200")
	b.open(s.home + "emitter?channel=orders&name=warehouse")
	b.shows("Recent attempts", "Replay", "order.created", sent.ID)
	b.click("#attempts", "Failed")
	b.shows("No recent failures")
}

func (s *story) moveQueue(t *testing.T) {
	s.put(t, "tasks", `"order":"none","emitters":[{"name":"stuck","kind":"queue"},{"name":"fresh","kind":"queue","types":["none"]}]`)
	s.send(t, "tasks", "task.created", "ann", 3)
	b := s.b
	b.open(s.home + "emitter?channel=tasks&name=stuck")
	b.press("#actions", "Move…")
	b.fill("details[open] [name=to]", "fresh")
	b.fill("details[open] [name=reason]", "a reason from the browser")
	b.click("details[open] form", "Move all waiting events (3 so far)")
	b.comesToShow("The move is done: 3 of 3 events moved")
	b.shows("sent to fresh")
	b.open(s.home + "emitter?channel=tasks&name=fresh")
	b.confirm("#actions", "Purge…", "Discard 3 events of tasks/fresh")
	b.shows("Discarded 3 events")
}

func (s *story) emitter(t *testing.T) {
	b := s.b
	b.open(s.home + "emitter?channel=github&name=ci")
	b.click("#actions", "Test")
	b.shows("The test failed", "no healthy upstream")
	b.offers("penstock emitter test github/ci")
	s.ciIsDown.Store(false)
	b.click("#actions", "Test")
	b.shows("The destination accepted a test event")
	b.click("#actions", "Retry now")
	b.comesToShow("github / ci is working")
	b.click("#actions", "Pause")
	b.comesToShow("github / ci is paused")
	b.click("#actions", "Resume")
	b.shows("Resumed github / ci")
	b.confirm("#actions", "Drain…", "Drain this emitter")
	b.shows("github / ci is draining")
	b.open(s.home + "audit?action=channel.put&target=github")
	b.shows("a reason from the browser", "ada")

	b.open(s.home + "dead-letters?state=parked")
	s.shippingRejects.Store(false)
	b.shows("The later events of these keys follow")
	b.click("#group", "Replay")
	b.comesToShow("The replay is done")
	s.awaitEmitter(t, "payments", "shipping", func(e apitype.Emitter) bool { return e.Ledger.Delivered == 4 })
	b.open(s.home + "dead-letters?state=poison")
	b.press("#group", "Force…")
	b.click("details[open] form", "Send 2 events")
	b.comesToShow("The replay is done: 2 delivered")
}

func (s *story) source(*testing.T) {
	b := s.b
	b.open(s.home + "channel?name=archive")
	b.click("main", "bank")
	b.shows("has stopped at a gap", "the records 100 to 180 are deleted")
	b.click("#actions", "Test")
	b.shows("The test passed")
	b.click("#actions", "Retry now")
	b.offers("penstock source retry archive/bank")
	b.comesToShow("Skip the gap…")
	b.confirm("#actions", "Skip the gap…", "Accept the loss")
	b.comesToShow("archive / bank is running")
	b.click("#actions", "Pause")
	b.comesToShow("archive / bank is paused")
	b.click("#actions", "Resume")
	b.shows("Resumed archive / bank")
}

func (s *story) searchAndTail(t *testing.T) {
	b := s.b
	b.open(s.home + "events?channel=orders")
	b.press("main", "Send a test event…")
	b.fill("details [name=data]", `{"greeting": "from the browser"}`)
	b.click("details form", "Send")
	b.shows("orders has accepted the test event", "penstock.test", `"greeting": "from the browser"`)

	b.open(s.home + "events?channel=orders")
	require.Equal(t, 1, eval[int](b, `[...document.querySelectorAll("main input")].filter(e => e.checkVisibility()).length`))
	b.press("#filters", "Filters")
	b.fill("[name=filter]", "data.customer ==")
	b.click("#filters", "Search")
	b.shows("This search is invalid")
	b.fill("[name=filter]", `has(data.customer) && data.customer == "c-tail"`)
	b.click("#filters", "Search")
	b.shows("No event matches")
	b.click("main", "Follow live")
	var sent apitype.SentEvent
	for range 2 {
		s.send(t, "orders", "order.created", "c-other", 1)
		sent = s.send(t, "orders", "order.created", "c-tail", 1)
		b.comesToShow(sent.ID)
	}
	require.Equal(t, 2, eval[int](b, `document.querySelector("#found").rows.length`))

	b.fill("#search", sent.ID)
	b.loads(func() { b.do(chromedp.Focus(chromedp.CSS("#search")), chromedp.KeyEvent(kb.Enter)) })
	require.Equal(t, 1, eval[int](b, `document.querySelectorAll("#found a").length`))
	b.click("#filters", "Search all channels")
	b.until(`location.pathname.endsWith("/event") && document.readyState == "complete"`) // a slow search has a page in between
	b.shows("order.created "+sent.ID, "KB-220")
}

func (s *story) editSpec(t *testing.T) {
	b := s.b
	edit := func(from, to string) {
		file := eval[string](b, "file.value")
		require.Contains(t, file, from)
		b.fill("#file", strings.Replace(file, from, to, 1))
		b.click("main", "Preview changes")
	}
	b.open(s.home + "channel?name=orders&tab=spec")
	require.NotContains(t, eval[string](b, "file.value"), webhookKey)
	edit("order: none", "order: sideways")
	line := eval[int](b, `file.value.split("\n").findIndex(l => l.includes("sideways")) + 1`)
	b.shows(fmt.Sprint("Line ", line))
	b.checkAccessibility("mistakes")
	edit("order: sideways", "order: none")
	edit("/warehouse", "/elsewhere")
	b.shows("differs from the stored URL")
	edit("/elsewhere", "/warehouse")
	edit("kind: webhook", "kind: webhook\n        concurrency: 7")
	b.shows("1 change to orders", "emitters[warehouse].concurrency", "+ 7")
	b.checkAccessibility("difference")
	b.click("main", "Apply")
	b.shows("orders is now at version 2")
	s.lastKey.Store("")
	s.send(t, "orders", "order.created", "c-1", 1)
	wait.For(t, "the edit has kept the value that it could not see", func() error {
		if key := s.lastKey.Load(); key != webhookKey {
			return fmt.Errorf("the destination got the key %q", key)
		}
		return nil
	})

	b.open(s.home + "channel?name=orders&tab=spec")
	edit("concurrency: 7", "concurrency: 7\n        transform: '{\"shown\": event.type.upperAscii()}'")
	b.shows("What the emitters would send", `"ORDER.CREATED"`)
	b.checkAccessibility("outputs")
	b.fill("[name=sample]", "{}")
	b.click("main", "Preview changes")
	b.shows("the sample", `"PENSTOCK.TEST"`)
	b.click("main", "Apply")
	b.open(s.home + "event?channel=orders&position=" + s.send(t, "orders", "order.paid", "c-1", 1).Position.String())
	b.click("#outputs", "Show")
	b.shows("What the emitters would send", `"ORDER.PAID"`)
	b.checkAccessibility("outputs of an event")

	b.open(s.home + "channel")
	edit("name: events", "name: evil")
	edit("name: billing", "name: evil")
	b.click("main", "Apply")
	b.shows("/v1/channels/evil/events", "Rejected requests")
	b.click(".tabs", "Spec")
	edit("kind: webhook", "kind: webhook\n        concurrency: 2")
	s.put(t, "evil", `"order":"none","emitters":[{"name":"print","kind":"stdout"},{"name":"evil","kind":"webhook","webhook":{"url":"URL/evil"}}]`)
	b.click("main", "Apply")
	b.shows("evil was changed while you were editing")
}

func (s *story) members(t *testing.T) {
	b := s.b
	_, followers := s.roles(t)
	b.open(s.home + "cluster")
	b.shows("The cluster can lose 1 node")
	b.press("#member-"+followers[0].ID, "Remove…")
	b.shows("has 2 voters and needs 2 for a majority. It then cannot lose a node.")
	b.click("#member-"+followers[0].ID, "Make leader")
	b.shows("Leadership has moved to " + followers[0].ID)
	b.until(fmt.Sprintf(`document.querySelector("#member-%s").innerText.includes("Leader") || !%s`, followers[0].ID, refreshNow))

	b.click("#joiners", "Join n4")
	b.shows("n4 has joined")
	wait.For(t, "n4 has caught up, and gets a vote", func() error {
		b.open(s.home + "cluster")
		b.comesToShow("Promote to voter")
		if b.click("#member-n4", "Promote to voter"); !strings.Contains(b.text(), "n4 is a voter") {
			return fmt.Errorf("the page says: %s", b.text())
		}
		return nil
	})
	b.confirm("#member-n4", "Remove…", "Remove n4")
	b.shows("n4 was removed")

	b.press("main", "Take a backup…")
	b.fill("details[open] [name=reason]", "before the upgrade")
	b.press("details[open] form", "Download the backup")
	binary, err := launch.Binary()
	require.NoError(t, err)
	out, err := exec.Command(binary, "backup", "verify", b.downloaded(".backup")).CombinedOutput()
	require.NoError(t, err, "%s", out)
}
