package e2e

import (
	"bytes"
	"context"
	le "encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/formats"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// abuse is a cluster with tokens, an honest producer and an attacker.
type abuse struct {
	*group
	k      *keys
	t      *testing.T
	tried  atomic.Int64 // events that the honest producer began to send
	honest atomic.Int64 // events acknowledged to it
	base   float64      // per second, without an attack; only the full form measures it
}

// attackFrom is the attacker's loopback address. It differs from the honest producer's.
var attackFrom = &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}

func (a *abuse) dial(addr string) (net.Conn, error) {
	return (&net.Dialer{LocalAddr: attackFrom, Timeout: 5 * time.Second}).Dial("tcp", addr)
}

const honestWriters = 4

// produce sends 100 events a second through all nodes until the test ends.
func (a *abuse) produce() {
	c, err := client.New(client.Config{Addresses: a.addresses(), Token: a.k.tokens["producer"]})
	require.NoError(a.t, err)
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	for w := range honestWriters {
		wg.Go(func() {
			tick := time.NewTicker(40 * time.Millisecond)
			defer tick.Stop()
			for i := 0; ; i++ {
				select {
				case <-tick.C:
				case <-ctx.Done():
					return
				}
				a.tried.Add(1)
				if _, err := c.Send(ctx, "orders", batch(fmt.Sprintf("honest-%d", w), i, 1), batchType, client.SendOptions{}); err == nil {
					a.honest.Add(1)
				}
			}
		})
	}
	a.t.Cleanup(func() { cancel(); wg.Wait(); c.Close() })
}

// rate measures the honest producer's events per second.
func (a *abuse) rate(d time.Duration) float64 {
	before, start := a.honest.Load(), time.Now()
	time.Sleep(d) // a rate is over time
	return float64(a.honest.Load()-before) / time.Since(start).Seconds()
}

// row runs one attack while the honest producer works. In the full form, the producer must keep half of its rate. In the
// short form, the attack lasts until the producer has had a number of events acknowledged.
func (a *abuse) row(name string, attack func(t *testing.T, stop <-chan struct{})) {
	a.t.Run(name, func(t *testing.T) {
		stop, over := make(chan struct{}), make(chan struct{})
		var rate float64
		var progressed bool
		go func() {
			defer close(stop)
			if systems.Full() {
				rate = a.rateUnder(10*time.Second, a.base/2, over)
			} else {
				progressed = a.awaitHonest(200)
			}
		}()
		attack(t, stop)
		close(over)
		<-stop

		if !systems.Full() {
			require.True(t, progressed, "the attack has locked the honest producer out")
			return
		}
		alone := a.base
		t.Logf("honest producer: %.0f events a second, %.0f alone", rate, alone)
		if rate < alone/2 {
			alone = min(alone, a.rate(2*time.Second))
		}
		require.GreaterOrEqual(t, rate, alone/2, "the honest producer lost too much of its rate to the attack (%.0f right after)", alone)
	})
}

// awaitHonest reports whether n more events of the honest producer are acknowledged before the wait counts as a hang.
func (a *abuse) awaitHonest(n int64) bool {
	want, deadline := a.honest.Load()+n, time.Now().Add(wait.Limit)
	for a.honest.Load() < want && time.Now().Before(deadline) {
		time.Sleep(20 * time.Millisecond)
	}
	return a.honest.Load() >= want
}

// rateUnder returns the best of up to three measurements during an attack. One good measurement is enough, because a
// busy machine slows only some of them and the attack slows all. It stops measuring when the attack ends.
func (a *abuse) rateUnder(d time.Duration, enough float64, over <-chan struct{}) (best float64) {
	for range 3 {
		best = max(best, a.rate(d))
		if best >= enough {
			return best
		}
		select {
		case <-over:
			return best
		default:
		}
	}
	return best
}

func until(stop <-chan struct{}, do func(i int)) {
	for i := 0; ; i++ {
		select {
		case <-stop:
			return
		default:
			do(i)
		}
	}
}

// raw sends bytes on a new connection. It returns the first line of the response, or "" if the node closes without one.
func (a *abuse) raw(t *testing.T, addr string, send ...[]byte) string {
	t.Helper()
	c, err := a.dial(addr)
	require.NoError(t, err)
	defer c.Close()
	require.NoError(t, c.SetDeadline(time.Now().Add(time.Minute)))
	go func() {
		for _, b := range send {
			if _, err := c.Write(b); err != nil {
				return
			}
		}
	}()
	b := make([]byte, 4096)
	n, err := io.ReadAtLeast(c, b, 12)
	if ne, ok := err.(net.Error); ok && ne.Timeout() {
		t.Errorf("%s: no response and no end within a minute", addr)
	}
	line, _, _ := bytes.Cut(b[:n], []byte("\r\n"))
	return string(line)
}

// TestAbuse covers rows 1, 3, 7, 8, 9, 10, 14, 16, 17 and 18 of the vulnerabilities of our peers. An attacker tries
// each from another address while an honest producer works. bomb_test.go has more compression bombs.
func TestAbuse(t *testing.T) {
	systems.Only(t)
	g, k := startGuarded(t, options{Profiles: true}, oneOfEach)
	a := &abuse{group: g, k: k, t: t}
	_, err := g.client().PutChannel(context.Background(), "orders", channelSpec("orders", ""), client.PutOptions{})
	require.NoError(t, err)
	a.produce()
	if systems.Full() {
		a.rate(time.Second)
		a.base = a.rate(2 * time.Second)
		require.Greater(t, a.base, 10.0)
	}
	before, err := g.client().Cluster(context.Background())
	require.NoError(t, err)

	a.row("1 hostile names", a.hostileNames)
	a.row("3 bombs before authentication", a.bombsUnknown)
	a.row("7 protocol abuse", a.protocolAbuse)
	a.row("8 connections that say nothing", a.slowloris)
	a.row("8 bodies that trickle", a.slowBodies)
	a.row("9 deep JSON", a.deepJSON)
	a.row("10 nobody holds what is scarce", a.nobodyHolds)
	a.row("14 frames before the handshake", a.frames)
	a.row("16 wrong types", a.wrongTypes)
	a.row("17 labels", a.labels)
	a.row("18 bodies without bound", a.bigBodies)

	after, err := g.client().Cluster(context.Background())
	require.NoError(t, err)
	require.Equal(t, before.Term, after.Term, "no election")
	for _, p := range g.nodes {
		_, text := p.ask(k.tokens["viewer"], "GET", "/metrics", "")
		require.Contains(t, text, "\npenstock_node_panics_total 0\n", p.ID)
		a.linesAreJSON(p.Log)
	}
	ledger, err := g.client().Ledger(context.Background(), "orders")
	require.NoError(t, err)
	require.True(t, ledger.Balanced)
	require.GreaterOrEqual(t, ledger.Accepted, uint64(a.honest.Load()))
}

func (a *abuse) linesAreJSON(path string) {
	b, err := os.ReadFile(path)
	require.NoError(a.t, err)
	for line := range bytes.Lines(b) {
		require.True(a.t, json.Valid(line), "%s: %q", path, line)
	}
}

// Row 1: names that come with events never become file names, and never break a line of a dead letter or of the log.
func (a *abuse) hostileNames(t *testing.T, stop <-chan struct{}) {
	ctx, c := context.Background(), a.client()
	rejected := webhookEmitter("hook", "http://127.0.0.1:1/", `"retry":{"max_attempts":1}`)
	_, err := c.PutChannel(ctx, "hostile", channelSpec("hostile", "", fileEmitter("files", "out", ""), rejected), client.PutOptions{})
	require.NoError(t, err)
	names := []string{
		"../../../../evil", "/etc/evil", "evil\x00evil", "evil\nevil\r\n{\"level\":\"ERROR\"}", strings.Repeat("evil", 1000), "evil\u202eexe.evil", "..%2f..%2fevil",
		"evil;rm -rf /", "${file:/etc/passwd}evil", "CON.evil", "ｅvil／..／evil", "\ufeffevil", "-evil", ".evil",
	}
	accepted := 0
	for i, name := range names {
		body, err := json.Marshal([]map[string]any{{"specversion": "1.0", "id": name + fmt.Sprint(i), "source": name, "type": name, "subject": name, "partitionkey": name, "data": name}})
		require.NoError(t, err)
		status, response := a.nodes[i%3].post("/v1/channels/hostile/events", batchType, body)
		require.Contains(t, []int{200, 400}, status, response)
		if status == 200 {
			accepted++
		}
		req, err := http.NewRequest("GET", "http://"+a.nodes[0].HTTP+"/v1/channels/hostile/offsets", nil)
		require.NoError(t, err)
		req.URL.Path += "/" + name + "/" + name
		req.Header.Set("Authorization", "Bearer "+a.k.tokens["viewer"])
		status, response = roundTrip(t, req)
		require.Contains(t, []int{301, 307, 400, 404, 405}, status, "%q: %s", name, response)
	}
	require.Greater(t, accepted, 5)
	wait.For(t, "files are written, and some of the webhook's are dead", func() error {
		l, err := c.Ledger(ctx, "hostile")
		if err != nil {
			return err
		}
		for _, e := range l.Emitters {
			if (e.Emitter == "files" && e.Pending > 0) || (e.Emitter == "hook" && e.Dead < 3) {
				return fmt.Errorf("%+v", e)
			}
		}
		return nil
	})
	for _, p := range a.nodes {
		for _, dir := range []string{p.DataDir, p.DeadLetterDir} {
			require.NoError(t, filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
				if err == nil && strings.Contains(strings.TrimPrefix(path, a.cluster.Dir), "vil") {
					t.Errorf("a name became a file: %q", path)
				}
				if err == nil && strings.HasSuffix(path, ".jsonl") {
					a.linesAreJSON(path)
				}
				return err
			}))
		}
	}
	<-stop
}

// Row 3: the node rejects an unauthenticated caller before it decodes a byte of the body.
func (a *abuse) bombsUnknown(t *testing.T, stop <-chan struct{}) {
	bomb := gzipOf(t, 64<<20)
	before := a.nodes[0].allocated()
	var requests atomic.Int64
	until(stop, func(i int) {
		for _, token := range []string{"", "pst_wrong_wrong_wrong_wrong_wrong"} {
			status, response := a.bomb(t, a.nodes[0], token, "gzip", bomb)
			require.Equal(t, 401, status, response)
			requests.Add(1)
		}
	})

	// The node would decode up to limits.body_bytes of each bomb. The fixed part allows for the honest producer's events.
	require.Less(t, a.nodes[0].allocated()-before, 256<<20+requests.Load()*(1<<20))
}

// Row 7: unexpected HTTP/2, chunk extensions, endless headers, and tokens of a megabyte.
func (a *abuse) protocolAbuse(t *testing.T, stop <-chan struct{}) {
	p := a.nodes[0].HTTP
	before := a.nodes[0].memory()
	preface := []byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
	continuation := bytes.Repeat([]byte{0, 0, 1, 9, 0, 0, 0, 0, 1, 'x'}, 100_000) // CONTINUATION of a stream, without an end
	head := "POST /v1/channels/orders/events HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nAuthorization: Bearer " + a.k.tokens["producer"] + "\r\n"
	until(stop, func(i int) {
		require.NotContains(t, a.raw(t, p, preface, continuation), " 200 ")
		require.NotContains(t, a.raw(t, p, []byte("GET /healthz HTTP/1.1\r\nHost: x\r\nConnection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABkAAQAoAAAAAIAAAAA\r\n\r\n")), " 101 ")
		extensions := strings.Repeat("1;"+strings.Repeat("e", 4000)+"\r\n1\r\n", 500)
		require.NotContains(t, a.raw(t, p, []byte(head+"Transfer-Encoding: chunked\r\n\r\n"), []byte(extensions), []byte("0\r\n\r\n")), " 200 ")
		huge := bytes.Repeat([]byte("X-A: "+strings.Repeat("a", 1000)+"\r\n"), 64<<10)
		require.Contains(t, []string{"HTTP/1.1 431 Request Header Fields Too Large", ""}, a.raw(t, p, []byte("GET /healthz HTTP/1.1\r\nHost: x\r\n"), huge))
		dots := a.raw(t, p, []byte("GET /v1/cluster HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer "), bytes.Repeat([]byte("."), 1<<20), []byte("\r\n\r\n"))
		require.Contains(t, []string{"HTTP/1.1 431 Request Header Fields Too Large", ""}, dots)
		require.Contains(t, a.raw(t, p, []byte("GET /v1/cluster HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer "+strings.Repeat(".", 50_000)+"\r\n\r\n")), " 401 ")
	})
	require.Less(t, a.nodes[0].memory()-before, int64(96<<20))
}

// Row 8: thousands of idle or very slow connections to the client port and the Raft port.
func (a *abuse) slowloris(t *testing.T, stop <-chan struct{}) {
	p := a.nodes[0]
	leader := a.leader()
	var held []net.Conn
	defer func() {
		for _, c := range held {
			c.Close()
		}
	}()
	for i := range 1500 {
		for _, addr := range []string{p.HTTP, leader.Raft, leader.Gossip} {
			c, err := a.dial(addr)
			if err != nil {
				continue // it does not take any more of them
			}
			held = append(held, c)
			if addr == p.HTTP {
				fmt.Fprintf(c, "POST /v1/channels/orders/events HTTP/1.1\r\nHost: x%d\r\nX-", i)
			}
		}
	}
	<-stop
	// Honest clients still get new connections, and the health check responds.
	status, response := p.ask("", "GET", "/healthz", "")
	require.Equal(t, 200, status, response)
	// A header that does not come is given up.
	c, err := net.Dial("tcp", p.HTTP)
	require.NoError(t, err)
	defer c.Close()
	fmt.Fprint(c, "GET /healthz HTTP/1.1\r\n")
	require.NoError(t, c.SetReadDeadline(time.Now().Add(time.Minute)))
	_, err = io.ReadAll(c)
	require.False(t, os.IsTimeout(err), "closed within a minute")
}

// Row 8 with a producer's token: 64 very slow uploads on each node, with a large or unknown length.
func (a *abuse) slowBodies(t *testing.T, stop <-chan struct{}) {
	head := "POST /v1/channels/orders/events HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nAuthorization: Bearer " + a.k.tokens["producer"] + "\r\n"
	var wg sync.WaitGroup
	for _, p := range a.nodes {
		for i := range 64 {
			begin, more := head+"Content-Length: 4194304\r\n\r\n\"", "x"
			if i%2 == 0 {
				begin, more = head+"Transfer-Encoding: chunked\r\n\r\n1\r\n\"\r\n", "1\r\nx\r\n"
			}
			wg.Go(func() {
				until(stop, func(int) { a.trickle(p.HTTP, begin, more, stop) })
			})
		}
	}
	wg.Wait()
}

// trickle sends a byte every half second until the node closes the connection or the test ends.
func (a *abuse) trickle(addr, begin, more string, stop <-chan struct{}) {
	c, err := a.dial(addr)
	if err != nil {
		return
	}
	defer c.Close()
	for {
		if _, err := io.WriteString(c, begin); err != nil {
			return
		}
		begin = more
		select {
		case <-time.After(500 * time.Millisecond):
		case <-stop:
			return
		}
	}
}

// Row 9: nested JSON and very many keys, on every route that reads JSON.
func (a *abuse) deepJSON(t *testing.T, stop <-chan struct{}) {
	deep := func(n int, open, shut string) string { return strings.Repeat(open, n) + strings.Repeat(shut, n) }
	keys := func(n int) string {
		var b strings.Builder
		for i := range n {
			fmt.Fprintf(&b, `"k%d":1,`, i)
		}
		return "{" + b.String() + `"z":1}`
	}
	root := a.k.tokens["root"]
	until(stop, func(i int) {
		p := a.nodes[i%3]
		for _, body := range []string{deep(500_000, "[", "]"), deep(150_000, `{"a":`, "}"), deep(1_000_000, "[", "")} {
			status, response := p.ask(root, "POST", "/v1/channels/orders/events", body)
			require.Equal(t, 400, status, response)
		}
		for _, route := range []string{"PUT /v1/channels/deep", "POST /v1/cluster/members", "POST /v1/dlq/replay", "POST /v1/emitters/a/b/pause"} {
			method, path, _ := strings.Cut(route, " ")
			for _, body := range []string{deep(30_000, "[", "]"), deep(10_000, `{"a":`, "}"), `{"name":` + deep(20_000, "[", "]") + "}", keys(4000)} {
				status, response := p.ask(root, method, path, body)
				require.Contains(t, []int{400, 404, 413}, status, "%s %.40s: %s", route, body, response)
			}
		}
	})
}

// Row 10: unauthenticated callers flood the routes with a concurrency limit. Authorized callers still get responses.
func (a *abuse) nobodyHolds(t *testing.T, stop <-chan struct{}) {
	p := a.nodes[1]
	paths := []string{
		"GET /v1/events/none", "GET /v1/channels/orders/events?wait=60s", "POST /v1/dlq/replay", "POST /v1/cluster/transfer",
		"POST /v1/cluster/snapshot", "DELETE /v1/cluster/members/n1", "GET /v1/dlq/export", "POST /v1/channels/orders/events",
	}
	var wg sync.WaitGroup
	for w := range 16 {
		wg.Go(func() {
			until(stop, func(i int) {
				method, path, _ := strings.Cut(paths[(w+i)%len(paths)], " ")
				// A body that never comes to its end.
				line := a.raw(t, p.HTTP, fmt.Appendf(nil, "%s %s HTTP/1.1\r\nHost: x\r\nContent-Length: 1000000\r\n\r\n{", method, path))
				if !strings.Contains(line, " 401 ") {
					t.Errorf("%s %s: %q", method, path, line)
				}
				time.Sleep(50 * time.Millisecond) // the flood is of those at once, not of the machine
			})
		})
	}
	until(stop, func(int) {
		status, response := p.ask(a.k.tokens["viewer"], "GET", "/v1/events/none", "")
		require.Equal(t, 404, status, response)
		status, response = p.ask(a.k.tokens["operator"], "POST", "/v1/dlq/replay", `{"ids":["none"]}`)
		require.Equal(t, 200, status, response)
	})
	wg.Wait()
}

// peerHeader is the header of a connection between nodes, docs/internals/format/cluster.md.
func peerHeader(kind byte, cluster []byte, from, to string) []byte {
	return intruder{cluster: cluster, from: from}.header(formats.Version, kind, to)
}

// Row 14: a node port ignores all input until a header names this cluster and node.
func (a *abuse) frames(t *testing.T, stop <-chan struct{}) {
	random := rand.New(rand.NewPCG(1, 2))
	leader := a.leader()
	accepted := func() uint64 {
		l, err := a.client().Ledger(context.Background(), "orders")
		require.NoError(t, err)
		return l.Accepted
	}
	tried, from := a.tried.Load(), accepted()
	request := func(method, body string) []byte {
		b := le.LittleEndian.AppendUint32(nil, uint32(16+len(method)+len(body)))
		b = append(b, 1, 1, 0, 0, 0, 0, 0, 0, 0, 0x10, 0x27, 0, 0, byte(len(method)), 0, 0)
		return append(append(b, method...), body...)
	}
	until(stop, func(i int) {
		junk := make([]byte, 1+random.IntN(8192))
		for j := range junk {
			junk[j] = byte(random.Uint32())
		}
		for _, send := range [][]byte{
			junk, append([]byte("PSTK"), junk...), []byte("GET / HTTP/1.1\r\n\r\n"), request("cluster.propose", "x"),
			append(peerHeader(2, bytes.Repeat([]byte{7}, 16), "n2", leader.ID), chunk(request("cluster.propose", "x"))...),
			append(peerHeader(1, make([]byte, 16), "n2", leader.ID), junk...),
			append(peerHeader(2, make([]byte, 16), "", leader.ID), chunk(request("cluster.member", `{"op":"remove","id":"n2"}`))...),
			append(peerHeader(9, make([]byte, 16), "n2", leader.ID), junk...),
		} {
			for _, addr := range []string{leader.Raft, leader.Gossip} {
				c, err := a.dial(addr)
				if err != nil {
					continue
				}
				_ = c.SetDeadline(time.Now().Add(time.Minute))
				_, _ = c.Write(send)
				_ = c.(*net.TCPConn).CloseWrite()
				_, err = io.Copy(io.Discard, c)
				if ne, ok := err.(net.Error); ok && ne.Timeout() {
					t.Errorf("%s keeps the connection open after %.40q", addr, send)
				}
				c.Close()
			}
		}
	})
	require.Len(t, mustCluster(t, a.group).Members, 3)
	require.LessOrEqual(t, accepted()-from, uint64(a.tried.Load()-tried+honestWriters), "nothing but the honest producer's events came in")
}

func mustCluster(t *testing.T, g *group) apitype.Cluster {
	s, err := g.client().Cluster(context.Background())
	require.NoError(t, err)
	return s
}

// Row 16: every field of every administrator's request with a value of another type.
func (a *abuse) wrongTypes(t *testing.T, stop <-chan struct{}) {
	values := []string{`null`, `true`, `-1`, `1e999`, `18446744073709551616`, `""`, `"` + strings.Repeat("x", 5000) + `"`, `[]`, `[[]]`, `[null]`, `{}`, `{"":{}}`, `"\ud800"`, `"\u0000"`}
	routes := map[string][]string{
		"PUT /v1/channels/typed":      {"name", "semantics", "order", "dedup", "retention", "emitters", "types"},
		"POST /v1/cluster/members":    {"id", "suffrage"},
		"POST /v1/cluster/transfer":   {"to"},
		"PUT /v1/cluster/dedup":       {"bound"},
		"POST /v1/dlq/replay":         {"ids", "reason", "force", "dry_run"},
		"POST /v1/jobs":               {"kind", "channel", "type", "since", "from_index", "rate", "dry_run"},
		"POST /v1/dlq/discard":        {"ids", "reason"},
		"POST /v1/emitters/a/b/pause": {"reason"},
	}
	root := a.k.tokens["root"]
	until(stop, func(int) {
		for route, fields := range routes {
			method, path, _ := strings.Cut(route, " ")
			for _, f := range append(fields, "unknown") {
				for i, v := range values {
					if f == "to" && strings.HasSuffix(path, "transfer") && (v == `null` || v == `""`) {
						continue // that means: to anybody
					}
					status, response := a.nodes[i%3].ask(root, method, path, fmt.Sprintf(`{%q:%s}`, f, v))
					require.True(t, status < 500 || status == 503 || status == 504, "%s {%q:%.40s}: %d %s", route, f, v, status, response)
				}
			}
			for _, body := range append(values, "", "{", "\x00", "[1", "nul") {
				if strings.HasSuffix(path, "transfer") && (body == "" || body == "{}" || body == "null") {
					continue
				}
				status, response := a.nodes[0].ask(root, method, path, body)
				require.True(t, status < 500 || status == 503 || status == 504, "%s %.40s: %d %s", route, body, status, response)
			}
		}
	})
}

// Row 17: nothing that a request carries becomes a label.
func (a *abuse) labels(t *testing.T, stop <-chan struct{}) {
	p := a.nodes[2]
	count := func() int {
		_, text := p.ask(a.k.tokens["viewer"], "GET", "/metrics", "")
		n := 0
		for line := range strings.SplitSeq(text, "\n") {
			if line != "" && line[0] != '#' {
				n++
			}
		}
		return n
	}
	a.raw(t, p.HTTP, []byte("M GET HTTP/1.1\r\n\r\n"))
	before := count()
	until(stop, func(i int) {
		p.ask("", fmt.Sprintf("M%d", i), fmt.Sprintf("/path/%d", i), "")
		p.ask(fmt.Sprintf("pst_%040d", i), "GET", fmt.Sprintf("/v1/channels/c%d/events", i), "")
		p.ask(a.k.tokens["root"], "GET", fmt.Sprintf("/v1/channels/c%d/ledger?stale=%d", i, i%2), "")
		p.ask(a.k.tokens["viewer"], "POST", fmt.Sprintf("/v1/channels/c%d/events", i), "{}")
	})
	require.Less(t, count()-before, 200, "series follow routes and status codes only")
}

// Row 18: a body of 17 MiB, which exceeds the highest limit, to every route, with and without a token.
func (a *abuse) bigBodies(t *testing.T, stop <-chan struct{}) {
	p := a.nodes[0]
	before := p.memory()
	body := strings.Repeat(" ", 17<<20)
	routes := matrix(t)
	until(stop, func(int) {
		for route := range routes {
			method, path, _ := strings.Cut(route, " ")
			path = strings.NewReplacer("{channel}", "big", "{source}", "s", "{partition}", "p", "{id...}", "none", "{id}", "none", "{emitter}", "none").Replace(path)
			if method == http.MethodDelete || strings.HasSuffix(path, "snapshot") {
				continue // no body is read
			}
			for _, token := range []string{"", a.k.tokens["root"]} {
				head := fmt.Sprintf("%s %s HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nContent-Length: %d\r\n", method, path, len(body))
				if token != "" {
					head += "Authorization: Bearer " + token + "\r\n"
				}
				line := a.raw(t, p.HTTP, []byte(head+"\r\n"), []byte(body))
				if method != http.MethodGet && line != "" {
					want := map[bool]string{true: " 401 ", false: " 4"}[token == ""]
					if strings.HasSuffix(path, "/inbound") { // it takes no token, and this channel has no such route
						want = " 404 "
					}
					require.Contains(t, line, want, "%s", route)
				}
			}
			select {
			case <-stop:
				return
			default:
			}
		}
	})
	require.Less(t, p.memory()-before, int64(128<<20))
}
