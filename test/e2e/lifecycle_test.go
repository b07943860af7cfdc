package e2e

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testcluster"
	"penstock/internal/testkit/wait"
)

// The test forces leader changes by transfer, pause and kill. It retries every non-2xx with the same ids. Each id is
// stored once, and every definite response proves true.
func TestRetriesOfAmbiguousOutcomesAreStoredOnce(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, options{})
	c := g.client()
	_, err := c.PutChannel(context.Background(), "keyed", channelSpec("keyed", "", fileEmitter("files", "out", "")), client.PutOptions{})
	require.NoError(t, err)
	w := startWriters(t, "keyed", g.addresses(), 6, 3)

	for i := range scale(t, 50, 6) {
		w.waitAcks(60)
		leader := g.leader()
		switch i % 3 {
		case 0:
			status, response := leader.post("/v1/cluster/transfer", "application/json", []byte(`{}`))
			require.Equal(t, 200, status, response)
		case 1:
			leader.Signal(syscall.SIGSTOP)
			time.Sleep(time.Duration(scale(t, 5000, 2000)) * time.Millisecond)
			leader.Signal(syscall.SIGCONT)
		case 2:
			leader.Kill()
			leader.Start()
			leader.WaitReady()
		}
	}

	w.waitAcks(60)
	acked := w.halt()
	waitDelivered(t, c, "keyed")

	stored := checkStored(t, g, "keyed", acked)
	for _, s := range stored {
		require.True(t, w.mu.sent[s.id], "%s was never sent", s.id)
	}
	t.Logf("%d acknowledged, %d stored, %d unknown outcomes", len(acked), len(stored), w.unknown.Load())
}

// The nodes lose power 200 ms apart. Any majority that returns must elect a leader with the newest log. The test
// repeats this in different orders.
func TestAnyTwoElectTheNewestLog(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, options{})
	c := g.client()
	_, err := c.PutChannel(context.Background(), "power", channelSpec("power", ""), client.PutOptions{})
	require.NoError(t, err)

	orders := [][]int{{0, 1, 2}, {1, 2, 0}, {2, 0, 1}, {2, 1, 0}, {1, 0, 2}, {0, 2, 1}}
	w := startWriters(t, "power", g.addresses(), 3, 3)
	for round := range scale(t, 20, 6) {
		w.waitAcks(30)
		before, err := c.Cluster(context.Background())
		require.NoError(t, err)

		for i, p := range g.nodes {
			if i == 1 {
				time.Sleep(200 * time.Millisecond)
			}
			p.Kill()
		}

		order := orders[round%len(orders)]
		acks := w.count()
		for _, i := range order[:2] {
			g.nodes[i].Start()
		}
		wait.For(t, "acks by two of three", func() error {
			if n := w.count() - acks; n < 30 {
				return fmt.Errorf("%d acks", n)
			}
			return nil
		})

		g.nodes[order[2]].Start()
		g.nodes[order[2]].WaitReady()
		after, err := c.Cluster(context.Background())
		require.NoError(t, err)
		require.LessOrEqual(t, after.Term, before.Term+5, "terms do not climb")
	}

	checkStored(t, g, "power", w.halt())
}

// Idle keep-alive clients, a slow upload and a hanging webhook do not keep the process alive. New connections are refused
// first, and the upload gets a definite response. A second signal speeds up the shutdown.
func TestShutdownEndsInTime(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, options{Drain: "8s"})
	c := g.client()
	hang := make(chan struct{})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := &http.Server{Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) { <-hang })}
	go server.Serve(l)
	t.Cleanup(func() { close(hang); server.Close() })
	_, err = c.PutChannel(context.Background(), "stop", channelSpec("stop", "", webhookEmitter("hang", "http://"+l.Addr().String(), "")), client.PutOptions{})
	require.NoError(t, err)
	w := startWriters(t, "stop", g.addresses(), 2, 2)
	w.waitAcks(50)

	stopUnderLoad(t, g, c, false)
	stopUnderLoad(t, g, c, true)

	// SIGTERM during start-up: a clean stop as well.
	p := g.follower()
	p.Kill()
	before, err := os.Stat(p.Log)
	require.NoError(t, err)
	p.Start()
	wait.For(t, "the start has begun", func() error {
		if now, err := os.Stat(p.Log); err != nil || now.Size() == before.Size() {
			return fmt.Errorf("no line yet (%v)", err)
		}
		return nil
	})
	require.Equal(t, 0, p.Terminate(), testcluster.Tail(p.Log, 3000))
	p.Start()
	p.WaitReady()
	checkStored(t, g, "stop", w.halt())
}

// stopUnderLoad stops the owner of the hanging emitter while it has idle clients and a slow upload. With hurry it sends
// a second signal. It then restarts the node.
func stopUnderLoad(t *testing.T, g *group, c *client.Client, hurry bool) {
	t.Helper()
	waitOwned(t, c, "stop")
	ledger, err := c.Ledger(context.Background(), "stop")
	require.NoError(t, err)
	owner := g.byID(ledger.Emitters[0].Owner)
	owner.WaitReady()
	for range 20 {
		conn, err := net.Dial("tcp", owner.HTTP)
		require.NoError(t, err)
		defer conn.Close()
		fmt.Fprintf(conn, "GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n")
	}
	upload, err := net.Dial("tcp", owner.HTTP)
	require.NoError(t, err)
	defer upload.Close()
	fmt.Fprintf(upload, "POST /v1/channels/stop/events HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: 100000\r\n\r\n{\"slow\":")
	time.Sleep(200 * time.Millisecond)

	shortened := func() int { return strings.Count(testcluster.Tail(owner.Log, 1<<30), "shortening the drain") }
	want := shortened()
	owner.Signal(syscall.SIGTERM)
	wait.For(t, "connections are refused before the end", func() error {
		conn, err := net.Dial("tcp", owner.HTTP)
		if errors.Is(err, syscall.ECONNREFUSED) {
			return nil
		}
		if err != nil {
			return err
		}
		conn.Close()
		return errors.New("it still takes them")
	})
	select {
	case <-owner.Process().Done():
		require.Fail(t, "the process had ended when it first refused a connection")
	default:
	}
	if hurry {
		want++
		owner.Signal(syscall.SIGTERM)
	}
	require.Equal(t, 0, owner.WaitExit(), "%s", testcluster.Tail(owner.Log, 3000))
	require.Equal(t, want, shortened(), "only a second signal shortens the drain")
	response := make([]byte, 4096)
	upload.SetReadDeadline(time.Now().Add(time.Minute))
	n, _ := upload.Read(response)
	require.Contains(t, string(response[:n]), " 503 ", "the upload got a definite response")
	owner.Start()
	owner.WaitReady()
}

// The node exits, and the error names the setting and its allowed values. The failed start leaves nothing
// that blocks the next one.
func TestBadSettingsEndTheStartWithOneLine(t *testing.T) {
	t.Parallel()
	g := newGroup(t, options{})
	p := g.nodes[0]

	good, err := os.ReadFile(p.Config)
	require.NoError(t, err)
	replace := func(old, new string) string {
		require.Contains(t, string(good), old)
		return strings.Replace(string(good), old, new, 1)
	}

	taken, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer taken.Close()
	advertise := func(a string) string { return replace("debug: \"\"", `debug: "", advertise: "`+a+`"`) }

	for name, v := range map[string]struct {
		config string
		says   []string // the key, the value, what is allowed
	}{
		"advertise 0.0.0.0": {advertise("0.0.0.0:7071"), []string{"node.advertise", `"0.0.0.0:7071"`, "want a name or address"}},
		"advertise [::]":    {advertise("[::]:7071"), []string{"node.advertise", `"[::]:7071"`, "want a name or address"}},
		"advertise empty":   {advertise(""), []string{"node.advertise", `""`, "want host:port"}},
		"advertise no host": {advertise(":7071"), []string{"node.advertise", `":7071"`, "want a name or address"}},
		"advertise unknown": {advertise("no-such-host.invalid:7071"), []string{"node.advertise", `"no-such-host.invalid:7071"`, "want a name that resolves"}},
		"bare number":       {replace("drain: 10s", "drain: 30"), []string{"drain", `"30"`, "unit"}},
		"unknown unit":      {replace("drain: 10s", "drain: 5seconds"), []string{"drain", `"5seconds"`, "units d, h, m, s"}},
		"negative":          {replace("drain: 10s", "drain: -1s"), []string{"drain", `"-1s"`, "negative"}},
		"zero":              {replace("drain: 10s", "drain: 0"), []string{"drain", `"0"`, "1s to 1h"}},
		"unknown key":       {replace("drain: 10s", "drian: 10s"), []string{"drian", "drain"}},
		"port in use":       {strings.Replace(string(good), p.HTTP, taken.Addr().String(), 1), []string{"node.http", taken.Addr().String(), "in use"}},
		"unknown storage":   {replace("storage: clustered", "storage: tape"), []string{"wal.storage", `"tape"`, "want clustered, disk or s3"}},
	} {
		t.Run(name, func(t *testing.T) {
			require.NoError(t, os.WriteFile(p.Config, []byte(v.config), 0o600))
			require.NoError(t, os.WriteFile(p.Log, nil, 0o600))
			p.Start()
			require.NotZero(t, p.WaitExit())

			_, said, found := strings.Cut("\n"+testcluster.Tail(p.Log, 4000), "\npenstock: ")
			require.True(t, found, testcluster.Tail(p.Log, 4000))
			require.Equal(t, 1, strings.Count(said, "\n"), "one line: %s", said)
			for _, part := range v.says {
				require.Contains(t, said, part)
			}
		})
	}

	require.NoError(t, os.WriteFile(p.Config, good, 0o600))
	for _, n := range g.nodes {
		n.Start()
	}
	for _, n := range g.nodes {
		n.WaitReady()
	}
}

// After SIGKILL the lock is free, even if another process has the old pid. A second live process on the same directory
// exits with code 12.
func TestLeftOverLockDoesNotBlock(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{Size: 1, Single: true})
	p := g.nodes[0]

	second := command("server", "--config", p.Config)
	out, _ := second.CombinedOutput()
	require.Equal(t, exitInUse, second.ProcessState.ExitCode(), "%s", out)
	require.NoError(t, p.Client().Ready(context.Background()), "the first process is undisturbed")

	p.Kill()
	// This very process takes over the pid that a lock file might name.
	for _, f := range []string{"lock", "LOCK", "penstock.lock"} {
		if _, err := os.Stat(p.DataDir + "/" + f); err == nil {
			require.NoError(t, os.WriteFile(p.DataDir+"/"+f, fmt.Appendf(nil, "%d\n", os.Getpid()), 0o600))
		}
	}

	p.Start()
	p.WaitReady()
}
