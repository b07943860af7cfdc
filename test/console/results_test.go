package console

import (
	"encoding/json"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
)

func TestAButtonIsOfferedOnlyIfItWorksAndSaysWhatHasHappened(t *testing.T) {
	systems.Only(t)
	systems.OnlyInAll(t)
	d := openDesk(t, startCluster(t))

	d.b.run("an event that isn't due is scheduled, and its copy can be cancelled", d.scheduled)
	d.b.run("an event in a queue is queued", d.queued)
	d.b.run("a retry points to the dead letters that it doesn't send", d.retryOfDeadLetters)
	d.b.run("an event can't be sent early out of order or during a pause", d.sendNow)
	d.b.run("an event that is sent again waits for the end of a pause", d.resendWhilePaused)
	d.b.run("an at-most-once channel sends nothing again", d.atMostOnce)
	d.b.run("a job that is in the way has a link", d.jobInTheWay)
	d.b.run("one event is discarded from its page", d.discardOne)
	d.b.run("a range is counted and replayed", d.replayRange)
	d.b.run("a mistyped filter stays on its page", d.mistypedFilter)
	d.b.run("a discard keeps the filter, and selects no other group", d.afterDiscard)
	d.b.run("a page that was empty gains buttons", d.openedEmpty)
	d.b.run("an export is named after its group", d.exportName)
	d.b.run("a viewer is not offered the audit trail", d.viewerAndAudit)
}

func (d *desk) scheduled(t *testing.T) {
	b := d.b
	d.webhook(t, "remind", "none", `"delay":"1h",`)
	b.open(d.pageOf("remind", d.send(t, "remind", "reminder.due", "c-1", 1)))
	b.comesToShow("Cancel…")
	b.confirm("#deliveries", "Cancel…", "Cancel this event")

	b.press("#deliveries", "Send again…")
	b.click("details[open] form", "Send it to out")
	b.shows("The event is scheduled for", "Replay scheduled it for")
	require.NotContains(t, b.text(), "has accepted")
	require.Zero(t, d.received("remind"))

	b.click("#notice", "Open the copy")
	b.comesToShow("Cancel…")
	b.confirm("#deliveries", "Cancel…", "Cancel this event")
	b.shows("The event was cancelled")
	require.Zero(t, d.ledger(t, "remind").Pending)
}

func (d *desk) queued(t *testing.T) {
	b := d.b
	d.put(t, "graveyard", `"order":"none","emitters":[{"name":"out","kind":"queue","queue":{"name":"graveyard"}}]`)
	d.put(t, "chores", `"order":"none","types":["chore.old"],"on_invalid":"poison","emitters":[`+
		`{"name":"out","kind":"queue","retry":{"max_attempts":4},"queue":{"name":"chores","lease":"45s","redrive":"graveyard"}}]`)
	d.send(t, "chores", "chore.new", "c-1", 2)
	d.await(t, "chores", func(l apitype.LedgerRow) bool { return l.Poison == 2 })
	d.put(t, "chores", `"order":"none","emitters":[`+
		`{"name":"out","kind":"queue","retry":{"max_attempts":4},"queue":{"name":"chores","lease":"45s","redrive":"graveyard"}}]`)

	b.open(d.home + "dead-letters?channel=chores")
	b.click("#group", "Test with one")
	b.shows("The event is in the queue")
	require.NotContains(t, b.text(), "accepted it")

	b.click("#group", "Replay 1")
	b.comesToShow("The replay is done: 1 queued")

	b.open(d.emitterPage("chores"))
	require.Regexp(t, `(?s)Lease\s+45s.*Receive limit\s+4\s+Redrive\s+To the queue graveyard`, b.text())
}

func (d *desk) retryOfDeadLetters(t *testing.T) {
	b := d.b
	d.reject(t, "rejected", 21)

	b.open(d.emitterPage("rejected"))
	b.disabled("#actions", "Retry now", "No event is waiting for a retry")
	b.disabled("#actions", "Purge", "No event is pending")
	b.click("#actions", "Inspect and replay 21 dead letters")
	b.shows("Replay 21")
}

func (d *desk) sendNow(t *testing.T) {
	b := d.b
	d.webhook(t, "ordered", "key", `"delay":"1h",`)
	b.open(d.pageOf("ordered", d.send(t, "ordered", "reminder.due", "c-1", 1)))
	b.comesToShow("Send now")
	b.disabled("#deliveries", "Send now", "It would overtake earlier events")

	d.webhook(t, "paused", "none", `"delay":"1h",`)
	page := d.pageOf("paused", d.send(t, "paused", "reminder.due", "c-1", 1))
	d.pause(t, "paused")
	b.open(page)
	b.disabled("#deliveries", "Send now", "The emitter is paused")
	b.open(d.emitterPage("paused"))
	b.disabled("#actions", "Retry now", "The emitter is paused")
}

func (d *desk) resendWhilePaused(t *testing.T) {
	d.webhook(t, "resting", "none", "")
	page := d.deliver(t, "resting", 1)
	d.pause(t, "resting")

	d.b.open(page)
	d.b.press("#deliveries", "Send again…")
	d.b.click("details[open] form", "Send it to out")
	d.b.shows("has not been delivered to out yet", "because emitter out is paused")
}

func (d *desk) atMostOnce(t *testing.T) {
	spec := `{"semantics":"at-most-once","order":"none","emitters":[{"name":"out","kind":"webhook","webhook":{"url":"` + d.url + `/once"}}]}`
	_, err := d.api.PutChannel(t.Context(), "once", json.RawMessage(spec), client.PutOptions{})
	require.NoError(t, err)

	d.b.open(d.deliver(t, "once", 1))
	d.b.disabled("#deliveries", "Send again", "An at-most-once channel never sends an event twice")
}

func (d *desk) jobInTheWay(t *testing.T) {
	b := d.b
	letter := d.reject(t, "busy", 3)
	b.open(d.deliver(t, "busy", 1))
	b.press("#deliveries", "Send again…")

	// A colleague starts a job while the form is open. It fails to send anything, and is then paused.
	d.respond("busy", http.StatusServiceUnavailable)
	job, err := d.api.StartJob(t.Context(), apitype.JobRequest{
		Kind:     apitype.JobDeadLetters,
		Selector: apitype.Selector{Channel: "busy", Emitter: "out"},
		Rate:     "1/h",
	})
	require.NoError(t, err)
	_, err = d.api.ControlJob(t.Context(), job.ID, "pause", "")
	require.NoError(t, err)

	b.click("details[open] form", "Send it to out")
	require.Contains(t, eval[string](b, `document.querySelector("#refusal a")?.href ?? ""`), "job?id="+job.ID)

	b.open(letter)
	b.disabled("#deliveries", "Replay to out", "already has a job that is paused")
	b.open(d.home + "dead-letters?channel=busy")
	b.disabled("#group", "Replay 3", "already has a job that is paused")
	b.click("#group", "Open the job")
	b.shows("The replay is paused")
}

func (d *desk) discardOne(t *testing.T) {
	b := d.b
	b.open(d.reject(t, "single", 2))
	b.confirm("#deliveries", "Discard…", "Discard this event")
	b.shows("The event was discarded")
	require.EqualValues(t, 1, d.ledger(t, "single").Dead)

	d.webhook(t, "keyed", "key", "")
	d.respond("keyed", http.StatusUnprocessableEntity)
	parked := d.pageOf("keyed", d.send(t, "keyed", "order.paid", "c-1", 1))
	waiting := d.pageOf("keyed", d.send(t, "keyed", "order.paid", "c-1", 1))
	d.send(t, "keyed", "order.paid", "c-1", 1)
	d.await(t, "keyed", func(l apitype.LedgerRow) bool { return l.Parked == 1 })

	b.open(waiting)
	b.disabled("#deliveries", "Discard", "pause the emitter first")
	b.click("#deliveries", "Pause out")
	b.confirm("#deliveries", "Discard…", "Discard this event")
	b.shows("The event was discarded")
	b.click("#notice", "Open out")
	b.click("#actions", "Resume")

	d.respond("keyed", 0)
	b.open(parked)
	b.confirm("#deliveries", "Discard…", "Discard this event")
	b.shows("The event was discarded")
	d.await(t, "keyed", func(l apitype.LedgerRow) bool { return l.Discarded == 2 && l.Delivered == 1 })
}

func (d *desk) replayRange(t *testing.T) {
	b := d.b
	d.webhook(t, "ranged", "none", "")
	d.deliver(t, "ranged", 5)

	b.open(d.emitterPage("ranged"))
	b.click("#actions", "Replay a range…")
	b.typeInto("[name=since]", "yesterday")
	b.click("#range", "Count the events")
	b.shows("want a duration such as 2h")
	require.Equal(t, "yesterday", b.value("[name=since]"))

	b.typeInto("[name=since]", " 1h ")
	b.click("#range", "Count the events")
	b.shows("Replay 5 events", "deduplicates by event id")
	b.offers("penstock replay ranged/out --since ")
	require.Equal(t, 5, d.received("ranged"), "a dry run sends nothing")

	// This event arrives after the count, so the button doesn't cover it.
	d.deliver(t, "ranged", 1)
	b.click("#dry-run", "Replay 5 events")
	b.comesToShow("The replay is done: 5 delivered")
	require.Equal(t, 11, d.received("ranged"))

	b.open(d.home + "range?channel=ranged&emitter=out&since=1h")
	b.typeInto("[name=type]", "order.refunded")
	require.NotContains(t, b.text(), "Replay 6 events", "the count is that of the earlier values")
	b.click("#range", "Count the events")
	b.disabled("#dry-run", "Replay 0 events", "no event that can be sent")
}

func (d *desk) mistypedFilter(t *testing.T) {
	b := d.b
	d.reject(t, "filtered", 2)

	for _, mistake := range [][3]string{{"error", "422, 5xx", "want a status"}, {"since", "2 hours", "want a duration"}, {"channel", "filterd", "filterd"}} {
		field, typed, message := "[name="+mistake[0]+"]", mistake[1], mistake[2]
		b.open(d.home + "dead-letters")
		b.press("main", "Filter…")
		b.typeInto(field, typed)
		b.click("details form", "Filter")

		b.shows("This filter can’t be used", message)
		require.Equal(t, typed, b.value(field))
	}

	b.typeInto("[name=channel]", "filtered ")
	b.typeInto("[name=since]", "2020-01-01")
	b.click("details form", "Filter")
	b.shows("2 dead letters, 1 cause")
}

func (d *desk) afterDiscard(t *testing.T) {
	b := d.b
	d.reject(t, "other", 1)
	d.reject(t, "emptied", 2)

	b.open(d.home + "dead-letters?channel=emptied")
	b.confirm("#group", "Discard…", "Discard 2 events")
	b.shows("Discarded 2 events", "No dead letters match")

	d.reject(t, "largest", 30)
	b.open(d.home + "dead-letters")
	b.confirm("#group", "Discard…", "Discard 30 events")
	b.shows("The selected group no longer has any events")
	require.NotContains(t, b.text(), "Discard…")
}

func (d *desk) openedEmpty(t *testing.T) {
	b := d.b
	d.webhook(t, "quiet", "none", "")
	b.open(d.home + "dead-letters?channel=quiet")

	d.reject(t, "quiet", 1)
	b.comesToShow("Replay 1")
	b.click("#group", "Replay 1")
	b.comesToShow("The replay is done: 1 delivered")
}

func (d *desk) exportName(t *testing.T) {
	d.reject(t, "exported", 1)
	d.b.open(d.home + "dead-letters?channel=exported")
	d.b.press("#group", "Export")

	name := filepath.Base(d.b.downloaded(".ndjson"))
	require.True(t, strings.HasPrefix(name, "exported-out-dead-"), name)
}

func (d *desk) viewerAndAudit(t *testing.T) {
	d.b.logIn(d.home, viewerToken)
	defer d.b.logIn(d.home, rootToken)

	sections := fmt.Sprint(eval[[]string](d.b, `[...document.querySelectorAll(".sections a")].map(a => a.innerText)`))
	require.Contains(t, sections, "Cluster")
	require.NotContains(t, sections, "Audit")
}
