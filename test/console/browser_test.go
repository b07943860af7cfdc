package console

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	cdpbrowser "github.com/chromedp/cdproto/browser"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/wait"
)

// browser is one tab of Chromium.
type browser struct {
	t         *testing.T // the running subtest
	ctx       context.Context
	downloads string

	mu         sync.Mutex
	complaints []string // errors of scripts, and violations of the policy
}

func startBrowser(t *testing.T) *browser {
	ctx, stop := chromedp.NewExecAllocator(context.Background(), append(chromedp.DefaultExecAllocatorOptions[:],
		chromedp.NoSandbox, chromedp.DisableGPU, chromedp.IgnoreCertErrors, chromedp.StartTimeout(patience), // the issuer has its own CA
		chromedp.Flag("no-proxy-server", true), chromedp.Flag("disable-lcd-text", true))...)
	t.Cleanup(stop)
	ctx, closeTab := chromedp.NewContext(ctx)
	t.Cleanup(closeTab)
	require.NoError(t, chromedp.Do(ctx), "start Chromium; run make console-deps")
	b := &browser{t: t, ctx: ctx, downloads: t.TempDir()}
	messages := chromedp.Console(ctx)
	go func() {
		for m, err := range messages {
			if err != nil {
				return
			}
			// The source "network" reports each status from 400, and each lost connection. Tests cause those on purpose.
			if m.Source != "network" && (m.Type == chromedp.ConsoleError || m.Type == chromedp.ConsoleException) {
				b.mu.Lock()
				b.complaints = append(b.complaints, m.Text)
				b.mu.Unlock()
			}
		}
	}()
	_, err := chromedp.CallBrowser(ctx, cdpbrowser.SetDownloadBehavior, cdpbrowser.SetDownloadBehaviorParams{
		Behavior:     cdpbrowser.SetDownloadBehaviorBehaviorAllow,
		DownloadPath: b.downloads,
	})
	require.NoError(t, err)
	b.resize(1400, 900)
	return b
}

// run runs a subtest, which fails if the browser has complained.
func (b *browser) run(name string, test func(t *testing.T)) {
	parent := b.t
	parent.Run(name, func(t *testing.T) {
		b.t = t
		defer func() { b.t = parent }()
		test(t)
		require.Empty(t, b.takeComplaints())
	})
}

func (b *browser) takeComplaints() (all []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	all, b.complaints = b.complaints, nil
	return all
}

func (b *browser) do(steps ...chromedp.Action[chromedp.Void]) {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.ctx, patience)
	defer cancel()
	require.NoError(b.t, chromedp.Do(ctx, steps...))
}

func try[T any](b *browser, script string) (T, error) {
	ctx, cancel := context.WithTimeout(b.ctx, patience)
	defer cancel()
	return chromedp.Run(ctx, chromedp.Evaluate[T](script, chromedp.EvalAwaitPromise))
}

func eval[T any](b *browser, script string) T {
	b.t.Helper()
	value, err := try[T](b, script)
	require.NoError(b.t, err, "%.200s", script)
	return value
}

func (b *browser) resize(width, height int64) { b.do(chromedp.EmulateViewport(width, height)) }

func (b *browser) theme(name string) {
	_, err := chromedp.Call(b.ctx, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{
		Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: name}},
	})
	require.NoError(b.t, err)
}

func (b *browser) scripts(on bool) {
	_, err := chromedp.Call(b.ctx, emulation.SetScriptExecutionDisabled, emulation.SetScriptExecutionDisabledParams{Value: !on})
	require.NoError(b.t, err)
}

func (b *browser) open(address string) {
	b.t.Helper()
	b.do(chromedp.Navigate(address))
}

func (b *browser) text() string { return eval[string](b, "document.body.innerText") }

// shows requires that the page has each text now.
func (b *browser) shows(texts ...string) {
	b.t.Helper()
	page := b.text()
	for _, text := range texts {
		require.Contains(b.t, page, text)
	}
}

// offers requires that a button on the page copies a command that contains the text, and that the page does not print it.
func (b *browser) offers(command string) {
	b.t.Helper()
	copied := eval[string](b, `(() => {
		const all = [];
		navigator.clipboard.writeText = async text => { all.push(text) };
		document.querySelectorAll(".command button").forEach(button => button.click());
		return all.join("\n");
	})()`)
	require.Contains(b.t, copied, command)
	require.NotContains(b.t, b.text(), command)
}

// until waits for a condition in the page, which may be loading meanwhile.
func (b *browser) until(condition string) {
	b.t.Helper()
	wait.For(b.t, condition, func() error {
		if ok, err := try[bool](b, "Boolean("+condition+")"); ok || err != nil {
			return err
		}
		page, _ := try[string](b, "document.body.innerText")
		return errors.New(page)
	})
}

// refreshNow makes the page's script refresh at once, as it does when its tab comes to the front.
const refreshNow = `document.dispatchEvent(new Event("visibilitychange"))`

// comesToShow waits until the page has refreshed itself to show the text.
func (b *browser) comesToShow(text string) {
	b.t.Helper()
	b.until(fmt.Sprintf("document.body.innerText.includes(%q) || !%s", text, refreshNow))
}

// press clicks the first visible button or link whose text begins with the label, inside an element of the selector.
func (b *browser) press(within, label string) {
	b.t.Helper()
	x, y := b.locate(within, label)
	b.do(chromedp.MouseClickXY(x, y), chromedp.MouseEvent(input.DispatchMouseEventTypeMouseMoved, 0, 0))
}

// doubleClick is click for a person who clicks twice. The network is slow meanwhile, so that the first request has been sent, but
// has no response yet, when the second click comes.
func (b *browser) doubleClick(within, label string) {
	b.t.Helper()
	x, y := b.locate(within, label)

	const betweenClicks = 150 * time.Millisecond
	b.delayResponses(3 * betweenClicks)
	defer b.delayResponses(0)

	b.loads(func() {
		b.do(chromedp.MouseClickXY(x, y), chromedp.Sleep(betweenClicks), chromedp.MouseClickXY(x, y, chromedp.ClickCount(2)))
	})
}

func (b *browser) delayResponses(latency time.Duration) {
	const unlimited = -1
	_, err := chromedp.Call(b.ctx, network.EmulateNetworkConditionsByRule, network.EmulateNetworkConditionsByRuleParams{
		MatchedNetworkConditions: []*network.Conditions{
			{Latency: float64(latency.Milliseconds()), DownloadThroughput: unlimited, UploadThroughput: unlimited},
		},
	})
	require.NoError(b.t, err)
}

// locate scrolls to the element that press would click, and returns its centre.
func (b *browser) locate(within, label string) (x, y float64) {
	b.t.Helper()
	at := eval[[]float64](b, fmt.Sprintf(`(() => {
		const e = [...document.querySelectorAll(%q + " :is(a, button, summary, label)")].find(e => e.checkVisibility() && e.innerText.trim().startsWith(%q));
		if (!e) return [];
		e.focus({focusVisible: true}); // so that no refresh moves it
		e.scrollIntoView({block: "center"});
		const box = e.getClientRects()[0];
		return [box.x + box.width / 2, box.y + box.height / 2];
	})()`, within, label))
	require.Len(b.t, at, 2, "%s has no %q:\n%s", within, label, b.text())
	return at[0], at[1]
}

// click is press for an element that loads a page.
func (b *browser) click(within, label string) {
	b.t.Helper()
	b.loads(func() { b.press(within, label) })
}

// loads waits for a new page, for new content in the place of this one, or for the refusal of a form.
func (b *browser) loads(cause func()) {
	b.t.Helper()
	eval[bool](b, `document.querySelector("main").firstElementChild.former = true, document.querySelector("#refusal b")?.remove(), true`)
	cause()
	b.until(`document.readyState === "complete" && !document.querySelector(".sending") &&
		(!document.querySelector("main").firstElementChild.former || document.querySelector("#refusal b"))`)
}

// back presses the browser's Back button. It waits without the load event, which a page from the browser's memory lacks.
func (b *browser) back() {
	b.t.Helper()
	from := eval[string](b, "setTimeout(() => history.back()), location.href")
	b.until(fmt.Sprintf(`location.href !== %q && document.readyState === "complete"`, from))
}

// forgetSession deletes the cookies, as the browser does when they expire.
func (b *browser) forgetSession() {
	_, err := chromedp.Call(b.ctx, network.ClearBrowserCookies, struct{}{})
	require.NoError(b.t, err)
}

// tabTo presses Tab until the element whose text begins with the label has the focus.
func (b *browser) tabTo(label string) {
	b.t.Helper()
	const maxStops = 100

	for range maxStops {
		b.do(chromedp.KeyEvent(kb.Tab))
		if eval[bool](b, fmt.Sprintf("document.activeElement.innerText.trim().startsWith(%q)", label)) {
			return
		}
	}
	require.FailNow(b.t, "the keyboard does not reach "+label)
}

// typeInto replaces the text of a field, as a person would.
func (b *browser) typeInto(selector, value string) {
	b.t.Helper()
	eval[bool](b, fmt.Sprintf("document.querySelector(%[1]q).focus(), document.querySelector(%[1]q).select(), true", selector))
	_, err := chromedp.Call(b.ctx, input.InsertText, input.InsertTextParams{Text: value})
	require.NoError(b.t, err)
}

// value returns the text of a field.
func (b *browser) value(selector string) string {
	b.t.Helper()
	return eval[string](b, fmt.Sprintf("document.querySelector(%q).value", selector))
}

// disabled requires that a button is disabled, and that the page says why.
func (b *browser) disabled(within, label, reason string) {
	b.t.Helper()
	states := eval[[]bool](b, fmt.Sprintf(`[...document.querySelectorAll(%q + " :is(a, button, summary)")]
		.filter(e => e.checkVisibility() && e.innerText.trim().startsWith(%q)).map(e => e.disabled === true)`, within, label))
	require.Equal(b.t, []bool{true}, states, "%q is offered:\n%s", label, b.text())
	b.shows(reason)
}

func (b *browser) fill(selector, value string) {
	b.t.Helper()
	eval[string](b, fmt.Sprintf("document.querySelector(%q).value = %+q", selector, value))
}

// confirm opens the form behind a button, gives a reason, and presses the form's own button.
func (b *browser) confirm(within, label, button string) {
	b.t.Helper()
	b.press(within, label)
	b.fill("details[open] [name=reason]", "a reason from the browser")
	b.click("details[open] form", button)
}

func (b *browser) logIn(console, token string) {
	b.t.Helper()
	b.open(console + "login")
	b.fill("[name=token]", token)
	b.click("main", "Log in with a token")
}

// downloaded waits for a complete file, and returns its path.
func (b *browser) downloaded(suffix string) (path string) {
	b.t.Helper()
	wait.For(b.t, "a download of *"+suffix, func() error {
		found, err := filepath.Glob(filepath.Join(b.downloads, "*"+suffix))
		if len(found) == 0 {
			return errors.Join(err, errors.New(b.text()))
		}
		if info, err := os.Stat(found[0]); err != nil || info.Size() == 0 {
			return errors.New("it is empty")
		}
		path = found[0]
		return nil
	})
	return path
}

// violations returns the serious and critical findings of axe-core for the open page, in both themes.
func (b *browser) violations() (all []string) {
	b.t.Helper()
	axe, err := os.ReadFile(installed(b.t, "axe-core/node_modules/axe-core/axe.min.js"))
	require.NoError(b.t, err)
	eval[bool](b, string(axe)+";true")
	for _, run := range [][2]string{{"dark", `runOnly: ["color-contrast"]`}, {"light", ""}} {
		b.theme(run[0])
		all = append(all, eval[[]string](b, `axe.run({preload: false, resultTypes: ["violations"], `+run[1]+`}).then(r => r.violations
			.filter(v => v.impact === "serious" || v.impact === "critical").map(v => v.id + ": " + v.nodes[0].html + " " + v.nodes[0].failureSummary))`)...)
	}
	return all
}

func (b *browser) checkAccessibility(page string) {
	b.t.Helper()
	if all := b.violations(); len(all) > 0 {
		b.t.Errorf("%s:\n%s", page, strings.Join(all, "\n"))
	}
}
