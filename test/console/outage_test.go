package console

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/certs"
	"penstock/internal/loop"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testcluster"
	"penstock/internal/testkit/wait"
)

// outage is a cluster that replaces n1 with n4, and then loses all of its nodes. n2 is the last to go.
type outage struct {
	*shop
	b    *browser
	home string
}

func TestThePagesStayTrueWhileNodesComeAndGo(t *testing.T) {
	systems.Only(t)
	systems.OnlyInAll(t)

	// A finding about handshakes takes a minute to appear, so the browser causes them while the other steps run.
	checkHandshakes := meetCertificateWarnings(t)

	c := startCluster(t)
	o := &outage{shop: openShop(t, c), b: startBrowser(t), home: consoleOf(c.Node("n2"))}
	c.startOutsider()
	o.b.logIn(o.home, rootToken)

	o.b.run("a node that has not joined does not blame the session", o.outsider)
	o.addFourthVoter(t)
	o.b.run("a node that removes itself says where to go on", o.removeServingNode)
	o.b.run("a removed node that has exited cannot be joined", o.joinExitedNode)

	o.loseMajority(t)
	o.b.run("the Cluster page works at once, and offers no change", o.clusterPage)
	o.b.run("the page of a source works", o.sourcePage)
	o.b.run("no page gives advice for the API", o.advice)
	o.b.run("what is unknown is neither zero nor none", o.unknownFigures)
	o.b.run("the chart has no more events than were sent", o.ratesAfterwards)

	o.b.run("certificate warnings are no finding", func(t *testing.T) { checkHandshakes(t, o.b) })
}

func (o *outage) outsider(t *testing.T) {
	n4 := o.Node("n4")
	wait.For(t, "n4 responds", func() error {
		_, err := n4.Client().Cluster(t.Context())
		return err
	})

	o.b.open(consoleOf(n4))
	require.NotContains(t, o.b.text(), "Your session has ended")
	o.b.shows("has not joined its cluster yet")
}

// addFourthVoter gives the cluster a fourth voter, so that it can do without n1.
func (o *outage) addFourthVoter(t *testing.T) {
	o.retry(t, "make n4 a voter", func() error { return o.api.SetMember(t.Context(), "n4", "voter") })
	o.Node("n4").WaitReady()
}

func (o *outage) removeServingNode(t *testing.T) {
	b := o.b
	b.open(consoleOf(o.Node("n1")) + "cluster")
	b.until(`document.querySelector("#member-n4")?.innerText.match(/Follower|Leader/) || !` + refreshNow)

	b.press("#member-n1", "Remove…")
	b.fill("details[open] [name=reason]", "replaced by n4")
	b.press("details[open] form", "Remove n1")
	b.until(`!document.querySelector("details[open]")`)
	b.shows("n1 was removed", "Continue on another node")
	b.checkAccessibility("removed")

	b.click("#others", "Open n2")
	b.shows("Connected to n2")
}

func (o *outage) joinExitedNode(t *testing.T) {
	b := o.b
	o.Node("n1").WaitExit()
	b.open(o.home + "cluster")
	b.until(`!document.querySelector("#member-n1") || !` + refreshNow)
	assert.NotContains(t, b.text(), "Join n1")

	// A page that is older than the exit still has the button.
	require.Equal(t, 409, eval[int](b, `fetch("cluster?do=join&id=n1", {method: "POST"}).then(r => r.status)`))
}

func (o *outage) loseMajority(t *testing.T) {
	o.ciIsDown.Store(true)
	o.send(t, "github", "push", "main", 400)
	o.b.open(o.home + "emitter?channel=github&name=ci")
	o.b.comesToShow("400")

	o.Node("n3").Kill()
	o.Node("n4").Kill()
}

func (o *outage) clusterPage(t *testing.T) {
	b := o.b
	b.open(o.home + "cluster")
	b.shows("Add a member", "Recent changes")

	b.comesToShow("This page may be out of date")
	require.Empty(t, eval[[]string](b, `[...document.querySelectorAll("main form[method=post]")].map(form => form.action)`))
}

func (o *outage) sourcePage(*testing.T) {
	o.b.open(o.home + "source?channel=payments&name=bank")
	o.b.shows("Source payments / bank", "Last commit", "knows no leader")
}

func (o *outage) advice(t *testing.T) {
	o.b.open(o.home + "audit")
	require.NotContains(t, o.b.text(), "stale=1")
}

func (o *outage) unknownFigures(t *testing.T) {
	b := o.b
	b.open(o.home)
	b.until(`document.querySelector("#stats").innerText.match(/Unknown|no pending events/) || !` + refreshNow)
	assert.NotContains(t, b.text(), "no pending events")
	assert.NotContains(t, b.text(), "no recent deliveries")
	assert.NotContains(t, eval[string](b, `document.querySelector("#flow").textContent`), "0/s")

	b.open(o.home + "channels")
	assert.NotRegexp(t, `\bOK\b`, b.text())
	b.shows("Unknown")

	b.open(o.home + "emitters")
	assert.NotRegexp(t, `\bOK\b`, b.text())
}

// highestRate is a script that reads the highest point of the first curve off a chart, or 0 if the chart has none.
const highestRate = `(() => {
	const chart = document.querySelector(".chart");
	if (!chart) return 0;
	const top = Number([...chart.querySelectorAll("text[dy]")].at(-1).textContent.replaceAll(",", ""));
	const heights = [...chart.querySelector(".curve").getAttribute("d").matchAll(/,(\d+)/g)].map(match => 100 - match[1]);
	return top * Math.max(0, ...heights) / 100;
})()`

func (o *outage) ratesAfterwards(t *testing.T) {
	const (
		burst = 600
		step  = 15 * time.Minute // of the chart for a day
		lag   = 6 * time.Second  // of the chart behind the clock
	)

	o.Node("n2").Kill()
	members := o.Nodes[1:]
	for _, n := range members {
		n.Start()
	}
	for _, n := range members {
		n.WaitReady()
	}

	wait.For(t, "the nodes measure again", func() error {
		h, err := o.api.History(t.Context(), "", "", "15m")
		if err == nil && len(h.Points) == 0 {
			return fmt.Errorf("no points in %+v", h)
		}
		return err
	})
	o.send(t, "orders", "order.paid", "c-1", burst)

	chart := o.home + "channel?name=orders&last=24h"
	o.b.open(chart)
	o.b.until(highestRate + " > 0 || !" + refreshNow)

	// The point stands for at least this time.
	now := time.Now()
	covered := now.Sub(now.Truncate(step)) - lag

	// The margin is for reading the point's height off the chart.
	o.b.open(chart)
	require.LessOrEqual(t, eval[float64](o.b, highestRate)*covered.Seconds(), 1.1*burst)
}

// meetCertificateWarnings starts a node with TLS that has had an event from this machine, and a browser that doesn't trust
// its certificate and keeps opening its console. check looks at the node's overview once a finding would be due.
func meetCertificateWarnings(t *testing.T) (check func(*testing.T, *browser)) {
	const (
		findingDue = 65 * time.Second
		reload     = 3 * time.Second
	)

	node := startNodeWithTLS(t)
	home := "https://" + node.HTTP + "/console/"
	_, err := node.Client().PutChannel(t.Context(), "orders", []byte(plainChannel), client.PutOptions{})
	require.NoError(t, err)
	_, err = node.Client().Send(t.Context(), "orders", []byte("{}"), "application/json", client.SendOptions{})
	require.NoError(t, err)

	ctx, stop := chromedp.NewExecAllocator(context.Background(), append(chromedp.DefaultExecAllocatorOptions[:],
		chromedp.NoSandbox, chromedp.DisableGPU, chromedp.StartTimeout(patience), chromedp.Flag("no-proxy-server", true))...)
	t.Cleanup(stop)
	ctx, closeTab := chromedp.NewContext(ctx)
	var reloading sync.WaitGroup
	t.Cleanup(reloading.Wait)
	t.Cleanup(closeTab)

	require.ErrorContains(t, chromedp.Do(ctx, chromedp.Navigate(home)), "ERR_CERT_AUTHORITY_INVALID")
	due := time.After(findingDue)
	reloading.Go(func() {
		for loop.Sleep(ctx, reload) {
			_ = chromedp.Do(ctx, chromedp.Navigate(home)) // fails like the first
		}
	})

	return func(t *testing.T, b *browser) {
		<-due
		b.open(home)
		b.shows("Ledger")
		require.NotContains(t, b.text(), "TLS handshakes are failing")
	}
}

const plainChannel = `{"semantics":"at-least-once","order":"none","emitters":[{"name":"work","kind":"queue"}]}`

func startNodeWithTLS(t *testing.T) *testcluster.Node {
	dir := certs.Directory(filepath.Join(t.TempDir(), "tls"))
	runPenstock(t, "tls", "init", "--dir", string(dir), "--cluster", "test", "n1")
	trust, err := certs.ClientConfig(dir.Cert("ca"), "", "")
	require.NoError(t, err)

	return testcluster.Start(t, testcluster.Options{
		Size:     1,
		Single:   true,
		Settings: fmt.Sprintf("tls: {cert: %q, key: %q, ca: %q}\n", dir.Cert("n1"), dir.Key("n1"), dir.Cert("ca")),
		TLS:      trust,
	}).Nodes[0]
}

func runPenstock(t *testing.T, args ...string) {
	binary, err := launch.Binary()
	require.NoError(t, err)
	out, err := exec.Command(binary, args...).CombinedOutput()
	require.NoError(t, err, "%s", out)
}
