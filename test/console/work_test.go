package console

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/systems"
)

func TestAFormActsOnceAndKeepsWhatWasTyped(t *testing.T) {
	systems.Only(t)
	d := openDesk(t, startCluster(t))

	d.b.run("a double click on Send again sends one event", d.doubleResend)
	d.b.run("a double click on Replay starts one job", d.doubleReplay)
	d.b.run("a double click on Apply shows the new version", d.doubleApply)
	d.b.run("a slow double click doesn't resume what it has paused", d.doubleAcrossPages)
	d.b.run("a second Enter does nothing while the first is under way", d.doubleEnter)
	d.b.run("Back and reload keep a preview's edits", d.backFromPreview)
	d.b.run("Back works after a failed login", d.backFromLogin)
	d.b.run("a restored edit doesn't undo a colleague's change", d.staleDraft)
	d.b.run("a refused form keeps its text", d.refusedForm)
	d.b.run("copied data with invisible characters is the same JSON", d.copyInvisible)
	d.b.run("dead letters are discarded with the keyboard alone", d.keyboard)
	d.b.run("pages and forms outlast an outage", d.outage)
}

func (d *desk) doubleResend(t *testing.T) {
	d.webhook(t, "again", "none", "")
	d.b.open(d.deliver(t, "again", 1))

	d.b.press("#deliveries", "Send again…")
	d.b.doubleClick("details[open] form", "Send it to out")
	d.b.shows("out has accepted the event")
	require.Equal(t, 1, d.jobsOf(t, "again"))
	require.Equal(t, 2, d.received("again"))
}

func (d *desk) doubleReplay(t *testing.T) {
	d.reject(t, "twice", 3)
	d.b.open(d.home + "dead-letters?channel=twice")

	d.b.doubleClick("#group", "Replay 3")
	d.b.shows("The replay has started")
	require.Equal(t, 1, d.jobsOf(t, "twice"))
}

// edit opens a new channel's spec, and adds a setting to its emitter. It returns the edited text.
func (d *desk) edit(t *testing.T, home, channel string) string {
	d.webhook(t, channel, "none", "")
	d.b.open(home + "channel?tab=spec&name=" + channel)

	edited := strings.Replace(d.b.value("#file"), "kind: webhook", "kind: webhook\n        concurrency: 7", 1)
	d.b.typeInto("#file", edited)
	return edited
}

func (d *desk) doubleApply(t *testing.T) {
	d.edit(t, d.home, "applied")
	d.b.click("main", "Preview changes")

	d.b.doubleClick("main", "Apply")
	d.b.shows("applied is now at version 2")
}

func (d *desk) doubleAcrossPages(t *testing.T) {
	b := d.b
	d.webhook(t, "toggled", "none", "")
	b.open(d.emitterPage("toggled"))
	b.click("#actions", "Pause")

	// The operating system counts this as the second click, although the page has changed since the first.
	b.comesToShow("Resume")
	x, y := b.locate("#actions", "Resume")
	eval[bool](b, `window.submitted = false, addEventListener("submit", () => { submitted = true }), true`)
	b.do(chromedp.MouseClickXY(x, y, chromedp.ClickCount(2)))

	require.True(t, eval[bool](b, "window.submitted === false"))
	require.True(t, d.ledger(t, "toggled").Paused)
}

func (d *desk) doubleEnter(t *testing.T) {
	b := d.b
	d.webhook(t, "tested", "none", "")
	b.open(d.emitterPage("tested"))
	b.locate("#actions", "Test")

	// The destination can't respond before both keys have been pressed.
	b.loads(func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		b.do(chromedp.KeyEvent(kb.Enter), chromedp.KeyEvent(kb.Enter))
		require.True(t, eval[bool](b, `document.querySelector("#actions form[action*='do=test'] button").disabled`))
	})
	b.shows("The destination accepted a test event")
	require.Equal(t, 1, d.received("tested"))
}

func (d *desk) backFromPreview(t *testing.T) {
	b := d.b
	edited := d.edit(t, d.home, "previewed")
	b.click("main", "Preview changes")
	b.click("nav", "Jobs")

	b.back()
	require.Equal(t, edited, b.value("#file"))
	b.do(chromedp.Reload())
	b.shows("Your unsaved edits have been restored")
	require.Equal(t, edited, b.value("#file"))

	b.click("main", "Discard the edits")
	require.NotContains(t, b.value("#file"), "concurrency")
}

func (d *desk) backFromLogin(*testing.T) {
	b := d.b
	b.logIn(d.home, "wrong")
	b.fill("[name=token]", rootToken)
	b.click("main", "Log in with a token")

	b.back()
	b.shows("Log in with a token")
}

func (d *desk) staleDraft(t *testing.T) {
	b := d.b
	edited := d.edit(t, d.home, "shared")
	d.webhook(t, "shared", "none", `"rate":"5/s",`)

	b.do(chromedp.Reload())
	require.Equal(t, edited, b.value("#file"))
	b.click("main", "Preview changes")
	b.shows("shared was changed while you were editing")
}

func (d *desk) refusedForm(t *testing.T) {
	b := d.b
	d.put(t, "errands", `"order":"none","emitters":[{"name":"out","kind":"queue","queue":{"name":"errands"}}]`)
	d.send(t, "errands", "errand.created", "c-1", 2)

	b.open(d.emitterPage("errands"))
	b.press("#actions", "Move…")
	b.typeInto("details[open] [name=to]", "nowhere")
	b.typeInto("details[open] [name=reason]", "Ann's story")
	b.offers(`penstock emitter move errands/out --to 'nowhere' --reason 'Ann'\''s story'`)
	b.click("details[open] form", "Move")

	b.shows("nowhere")
	require.Equal(t, "Ann's story", eval[string](b, `document.querySelector("details[open] [name=reason]")?.value ?? ""`))
	b.checkAccessibility("a refusal")
}

func (d *desk) copyInvisible(t *testing.T) {
	const flagOfEngland = "🏴\U000e0067\U000e0062\U000e0065\U000e006e\U000e0067\U000e007f"
	data := fmt.Sprintf(`{"team": "%s", "word": "می%sخواهم"}`, flagOfEngland, "\u200c")
	d.webhook(t, "flags", "none", "")
	sent, err := d.api.Send(t.Context(), "flags", []byte(data), "application/json", client.SendOptions{Detail: true})
	require.NoError(t, err)

	b := d.b
	b.open(d.pageOf("flags", sent.Events[0]))
	eval[bool](b, `navigator.clipboard.writeText = async text => { window.copied = text }, true`)
	b.press("main .card:has(#data)", "Copy")

	copied := eval[string](b, "copied")
	require.True(t, json.Valid([]byte(copied)), copied)
	require.JSONEq(t, data, copied)
}

func (d *desk) keyboard(t *testing.T) {
	b := d.b
	d.reject(t, "typed", 2)
	b.open(d.emitterPage("typed"))

	b.tabTo("Inspect and replay")
	b.loads(func() { b.do(chromedp.KeyEvent(kb.Enter)) })
	b.tabTo("Discard…")
	b.do(chromedp.KeyEvent(kb.Enter), chromedp.KeyEvent(kb.Tab), chromedp.KeyEvent("not wanted"))
	b.loads(func() { b.do(chromedp.KeyEvent(kb.Enter)) })

	b.until(`document.activeElement.id === "notice"`)
	b.shows("Discarded 2 events")
}

// outage comes last, because it leaves no node running.
func (d *desk) outage(t *testing.T) {
	b := d.b
	letter := d.reject(t, "stranded", 2)
	edited := d.edit(t, d.home, "unlucky")
	d.Nodes[1].Kill()
	d.Nodes[2].Kill()

	b.click("main", "Preview changes")
	b.shows("The cluster has no leader right now")
	require.Equal(t, edited, b.value("#file"))

	for page, text := range map[string]string{
		d.home + "dead-letters?channel=stranded": "2 dead letters, 1 cause",
		d.home + "jobs":                          "twice / out",
		d.home + "events?channel=stranded":       "order.paid",
		d.emitterPage("stranded"):                "2 dead, 0 poison",
		letter:                                   "Became a dead letter",
	} {
		b.open(page)
		b.comesToShow("This page may be out of date")
		b.shows(text)
		require.NotContains(t, b.text(), "stale=1")
	}

	b.open(letter)
	b.disabled("#deliveries", "Replay to out", "Requires a leader")

	b.open(d.home + "channel?tab=spec&name=unlucky")
	d.Nodes[0].Kill()
	b.click("main", "Preview changes")
	b.shows("The node did not respond")
	require.Equal(t, edited, b.value("#file"))
}
