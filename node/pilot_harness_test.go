package node

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/certs"
	"penstock/internal/loop"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/simnet"
	"penstock/internal/testkit/sqsclient"
	"penstock/internal/vnet"
	"penstock/node/config"
	"penstock/wal/bucket"
)

const (
	shopToken    = "the-token-of-the-shop-with-its-orders"
	githubSecret = "the-secret-that-github-signs-with"
)

// pilot is a small production in virtual time, with default settings and tokens.
//
//	shop ──> orders ──> billing (a webhook over TLS), large (a filtered webhook), fulfil (a queue with a worker)
//	GitHub ─> github ──> archive (a webhook)
//	nobody ─> exports ─> exports (a queue without workers)
type pilot struct {
	t      *testing.T
	net    *simnet.Net
	client *http.Client
	dir    string
	nodes  []*pilotNode
	ca     *certs.Authority
	// logBucket is the store for wal.storage: s3.
	logBucket bucket.Store
	// backupBucket is the store for backup.s3.
	backupBucket *memoryBucket

	mu    sync.Mutex
	world world
	sent  atomic.Int64
}

// world is all that is outside Penstock. Its zero value is a healthy one.
type world struct {
	billing            http.HandlerFunc // nil accepts everything
	billingCertificate *tls.Certificate // nil is a valid one
	billingHasNoName   bool
	shopIsDown         bool
	shopSends          func(order int64) string // the data; nil is an order that the filter matches
	shopPath           string                   // "" is the right one
	shopReusesID       bool
	shopDistrustsTLS   bool
	shopHasNoToken     bool
	githubIsDown       bool
	githubSecret       string // "" is the right one
	workerIsDown       bool
	floodsExports      bool
}

type pilotNode struct {
	cfg     config.Config
	process *simnet.Process
	stop    func()
}

func (p *pilot) change(f func(*world)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f(&p.world)
}

func (p *pilot) now() world {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.world
}

var loopback = netip.MustParseAddr("127.0.0.1")

// withPilot runs the test once the traffic is steady.
func withPilot(t *testing.T, size int, tune func(*config.Config), test func(t *testing.T, p *pilot)) {
	bubble.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC))) // nodes take the year 2000 for a wrong clock
		p := &pilot{t: t, net: simnet.New(1), dir: t.TempDir(), backupBucket: newMemoryBucket()}
		outside := p.net.Start(loopback)
		defer outside.Kill()
		p.client = &http.Client{Transport: &http.Transport{DialContext: outside.DialContext, MaxIdleConnsPerHost: 8}, Timeout: 30 * time.Second}
		defer p.client.CloseIdleConnections()
		defer p.serveDestinations(outside)()
		p.configureNodes(size, tune)
		defer func() {
			for _, n := range p.nodes {
				n.stop()
			}
		}()
		for i := range p.nodes {
			p.startNode(i)
		}
		p.awaitReady(0)
		p.declareOrders(`data.cents > 1000`, "")
		p.must("PUT /v1/channels/github", `{"semantics":"at-least-once","order":"none","inbound":{"scheme":"github","secrets":["${file:`+
			p.write("secrets/github", githubSecret)+`}"]},"emitters":[{"name":"archive","kind":"webhook","webhook":{"url":"http://127.0.0.1:8080/"}}]}`)
		p.must("PUT /v1/channels/exports", `{"semantics":"at-least-once","order":"none","emitters":[{"name":"exports","kind":"queue"}]}`)

		ctx, cancel := context.WithCancel(t.Context())
		var actors sync.WaitGroup
		defer actors.Wait()
		defer cancel()
		for _, act := range []func(context.Context){p.runShop, p.runGitHub, p.runWorker, p.runExporter} {
			actors.Go(func() { act(ctx) })
		}
		time.Sleep(time.Minute)

		// A pin works only if it is there from the start, so it is the one trouble with which a pilot may begin.
		if !slices.ContainsFunc(p.nodes, func(n *pilotNode) bool { return n.cfg.Cluster.MaxFeatureLevel > 0 }) {
			require.Empty(t, p.status().Findings)
		}
		test(t, p)
	})
}

func (p *pilot) write(name, text string) (path string) {
	path = filepath.Join(p.dir, name)
	require.NoError(p.t, os.MkdirAll(filepath.Dir(path), 0o700))
	require.NoError(p.t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// writeTokens writes the token file. shop is the entry of the shop, after its name.
func (p *pilot) writeTokens(shopHas string) string {
	tokens, err := sqsclient.WriteTokens(p.dir, nil)
	require.NoError(p.t, err)
	if shopHas != "" {
		text, err := os.ReadFile(filepath.Join(p.dir, "tokens.yaml"))
		require.NoError(p.t, err)
		p.write("tokens.yaml", fmt.Sprintf("%s  - {name: shop, hash: \"sha256:%x\", %s}\n", text, sha256.Sum256([]byte(shopToken)), shopHas))
	}
	return tokens
}

const shopsRights = `allow: ["producer:*"]`

func (p *pilot) configureNodes(size int, tune func(*config.Config)) {
	key, err := launch.WriteGossipKey(p.dir)
	require.NoError(p.t, err)
	address := func(node, port int) string { return fmt.Sprint("127.0.0.1:", 7070+10*node+port) }
	for i := range size {
		c := config.Default()
		c.Node.ID, c.Node.DataDir, c.Node.Debug = fmt.Sprint("n", i+1), p.t.TempDir(), ""
		c.Node.HTTP, c.Node.Raft, c.Node.Gossip, c.Node.SQS = address(i, 0), address(i, 1), address(i, 2), address(i, 4)
		c.WAL.SegmentBytes = 1 << 20
		c.Auth.Tokens = p.writeTokens(shopsRights)
		c.Emitters.SecretDirs = []string{filepath.Join(p.dir, "secrets")}
		if size == 1 {
			c.WAL.Storage = config.StorageDisk
		} else {
			c.Cluster.Seeds = []string{address(0, 2), address(1, 2), address(2, 2)}
			c.Cluster.GossipKeys = []string{"${file:" + key + "}"}
		}
		c.Backup.Warn = false
		if tune != nil {
			tune(&c)
		}
		p.nodes = append(p.nodes, &pilotNode{cfg: c, stop: func() {}})
	}
}

// withNames is a node's network, in which billing.example has an address unless the world says otherwise.
type withNames struct {
	vnet.Network
	p *pilot
}

func (n withNames) Dial(ctx context.Context, d *net.Dialer, addr string) (net.Conn, error) {
	if port, ok := strings.CutPrefix(addr, "billing.example"); ok {
		if n.p.now().billingHasNoName {
			return nil, &net.OpError{Op: "dial", Net: "tcp", Err: &net.DNSError{Err: "no such host", Name: "billing.example", IsNotFound: true}}
		}
		addr = "127.0.0.1" + port
	}
	return n.Network.Dial(ctx, d, addr)
}

func (p *pilot) startNode(i int) { p.start(p.nodes[i]) }

func (p *pilot) start(n *pilotNode) {
	n.process = p.net.Start(netip.MustParseAddrPort(n.cfg.Node.Raft).Addr())
	opts := quiet(p.t)
	opts.Network = withNames{n.process, p}
	opts.Host.Bucket = p.logBucket
	opts.Host.BackupBucket = p.backupBucket
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = Run(ctx, n.cfg, opts) // a node that was killed, or is the last one, cannot drain
	}()
	n.stop = func() {
		cancel()
		<-done
	}
}

// killNode cuts the node off first, so that the others see no clean stop.
func (p *pilot) killNode(i int) {
	p.nodes[i].process.Kill()
	go p.nodes[i].stop()
}

func (p *pilot) awaitReady(i int) {
	for range 120 {
		if code, _ := p.callAt(context.Background(), i, "GET /readyz", "", ""); code == http.StatusOK {
			return
		}
		time.Sleep(500 * time.Millisecond)
	}
	p.t.Fatalf("n%d does not become ready", i+1)
}

func (p *pilot) certificate(notAfter time.Time) *tls.Certificate {
	pair, err := p.ca.Issue(certs.Node, "billing", []string{"billing.example"}, notAfter)
	require.NoError(p.t, err)
	certificate, err := tls.X509KeyPair(pair.Cert, pair.Key)
	require.NoError(p.t, err)
	return &certificate
}

// serveDestinations serves billing on port 8443, and the other webhooks on 8080.
func (p *pilot) serveDestinations(outside *simnet.Process) (stop func()) {
	var err error
	year := time.Now().AddDate(1, 0, 0)
	p.ca, err = certs.NewAuthority("pilot", year)
	require.NoError(p.t, err)
	p.write("secrets/ca.pem", string(p.ca.Cert))
	valid := p.certificate(year)
	server := &http.Server{
		ErrorLog: log.New(io.Discard, "", 0),
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			r.Body = io.NopCloser(bytes.NewReader(body))
			switch world := p.now(); {
			case r.TLS == nil:
			case world.billingHasNoName || world.billingCertificate != nil:
				w.Header().Set("Connection", "close") // only a new connection meets these
			case world.billing != nil:
				world.billing(w, r)
			}
		}),
	}
	plain, err := outside.Listen(net.ListenConfig{}, "127.0.0.1:8080")
	require.NoError(p.t, err)
	secure, err := outside.Listen(net.ListenConfig{}, "127.0.0.1:8443")
	require.NoError(p.t, err)
	secure = tls.NewListener(secure, &tls.Config{
		SessionTicketsDisabled: true,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
			if c := p.now().billingCertificate; c != nil {
				return c, nil
			}
			return valid, nil
		},
	})
	go func() { _ = server.Serve(plain) }()
	go func() { _ = server.Serve(secure) }()
	return func() { _ = server.Close() }
}

// declareOrders applies the channel orders. more has further keys of the channel, each with a comma behind it.
func (p *pilot) declareOrders(filter, more string) { p.declareOrdersWith(filter, more, "") }

// declareOrdersWith adds keys to the webhook of billing.
func (p *pilot) declareOrdersWith(filter, more, billing string) {
	p.must("PUT /v1/channels/orders", fmt.Sprintf(`{%s"semantics":"at-least-once","order":"none","emitters":[
		{"name":"billing","kind":"webhook","webhook":{"url":"https://billing.example:8443/","tls":{"ca":"${file:%s}"}%s}},
		{"name":"large","kind":"webhook","filter":%q,"webhook":{"url":"http://127.0.0.1:8080/"}},
		{"name":"fulfil","kind":"queue"}]}`, more, filepath.Join(p.dir, "secrets/ca.pem"), billing, filter))
}

// callAt returns the status 0 if there was no response. headers has names and values in turn.
func (p *pilot) callAt(ctx context.Context, node int, route, token, body string, headers ...string) (int, string) {
	return p.callNode(ctx, p.nodes[node], route, token, body, headers...)
}

func (p *pilot) callNode(ctx context.Context, n *pilotNode, route, token, body string, headers ...string) (int, string) {
	method, path, _ := strings.Cut(route, " ")
	r, _ := http.NewRequestWithContext(ctx, method, "http://"+n.cfg.Node.HTTP+path, strings.NewReader(body))
	r.Header.Set("Content-Type", "application/json")
	if token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	response, err := p.client.Do(r)
	if err != nil {
		return 0, err.Error()
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(response.Body)
	return response.StatusCode, string(text)
}

// call is a load balancer: it begins at another node each time, and passes over those that are down or not ready.
func (p *pilot) call(ctx context.Context, route, token, body string, headers ...string) (code int, text string) {
	first := int(p.sent.Load())
	for i := range p.nodes {
		code, text = p.callAt(ctx, (first+i)%len(p.nodes), route, token, body, headers...)
		if code != 0 && code != http.StatusServiceUnavailable {
			break
		}
	}
	return code, text
}

func (p *pilot) must(route, body string) string {
	p.t.Helper()
	code, text := p.call(context.Background(), route, sqsclient.Token, body)
	require.True(p.t, code >= 200 && code < 300, "%s: %d %s", route, code, text)
	return text
}

func (p *pilot) status() (s apitype.Status) {
	p.t.Helper()
	require.NoError(p.t, json.Unmarshal([]byte(p.must("GET /v1/status", "")), &s))
	return s
}

// sendOrders sends one request.
func (p *pilot) sendOrders(ctx context.Context, n int) {
	w, token, path := p.now(), shopToken, "/v1/channels/orders/events"
	if w.shopHasNoToken {
		token = ""
	}
	if w.shopPath != "" {
		path = w.shopPath
	}
	if w.shopDistrustsTLS {
		p.failHandshake(ctx)
		return
	}
	var events []string
	for range n {
		order, data := p.sent.Add(1), `{"cents":5000}`
		if w.shopSends != nil {
			data = w.shopSends(order)
		}
		if w.shopReusesID {
			data = fmt.Sprintf(`{"cents":5000,"order":%d}`, order)
			order = 0
		}
		events = append(events, fmt.Sprintf(`{"specversion":"1.0","id":"o-%d","source":"/shop","type":"order.paid","data":%s}`, order, data))
	}
	p.call(ctx, "POST "+path, token, "["+strings.Join(events, ",")+"]", "Content-Type", "application/cloudevents-batch+json")
}

// failHandshake connects to the first node, and trusts no certificate.
func (p *pilot) failHandshake(ctx context.Context) {
	conn, err := p.client.Transport.(*http.Transport).DialContext(ctx, "tcp", p.nodes[0].cfg.Node.HTTP)
	if err == nil {
		_ = tls.Client(conn, &tls.Config{ServerName: "127.0.0.1", RootCAs: x509.NewCertPool()}).HandshakeContext(ctx)
		conn.Close()
	}
}

// acceptTLS restarts the first node with a certificate. It still takes plaintext.
func (p *pilot) acceptTLS() {
	pair, err := p.ca.Issue(certs.Node, "n1", []string{"127.0.0.1"}, time.Now().AddDate(0, 6, 0))
	require.NoError(p.t, err)
	p.nodes[0].stop()
	p.nodes[0].cfg.TLS = config.TLS{
		Cert:   p.write("n1.pem", string(pair.Cert)),
		Key:    p.write("n1.key", string(pair.Key)),
		HTTP:   certs.Accept,
		Raft:   certs.Off,
		Gossip: certs.Off,
	}
	p.startNode(0)
	p.awaitReady(0)
}

// runShop sends about three orders a second.
func (p *pilot) runShop(ctx context.Context) {
	for range loop.Ticks(ctx, 3*time.Second) {
		if !p.now().shopIsDown {
			p.sendOrders(ctx, 10)
		}
	}
}

func (p *pilot) sendWebhook(ctx context.Context, secret string) {
	body := `{"zen":"` + rand.Text() + `"}`
	mac := hmac.New(sha256.New, []byte(secret))
	mac.Write([]byte(body))
	p.call(ctx, "POST /v1/channels/github/inbound", "", body,
		"X-Hub-Signature-256", fmt.Sprintf("sha256=%x", mac.Sum(nil)), "X-GitHub-Event", "push", "X-GitHub-Delivery", rand.Text())
}

func (p *pilot) runGitHub(ctx context.Context) {
	for range loop.Ticks(ctx, 7*time.Second) {
		switch w := p.now(); {
		case w.githubIsDown:
		case w.githubSecret != "":
			p.sendWebhook(ctx, w.githubSecret)
		default:
			p.sendWebhook(ctx, githubSecret)
		}
	}
}

func (p *pilot) queue(node int, name string) sqsclient.Client {
	return sqsclient.Client{HTTP: p.client, URL: "http://" + p.nodes[node].cfg.Node.SQS, Queue: name, Key: sqsclient.AllRoles}
}

func (p *pilot) runWorker(ctx context.Context) {
	for node := 0; ctx.Err() == nil; {
		if p.now().workerIsDown {
			loop.Sleep(ctx, time.Second)
			continue
		}
		q := p.queue(node%len(p.nodes), "fulfil")
		out, err := q.Call(ctx, "ReceiveMessage", sqsclient.In{"MaxNumberOfMessages": 10, "WaitTimeSeconds": 20})
		if err == nil && len(out.Messages) > 0 {
			err = q.Delete(ctx, out.Messages...)
		}
		if err != nil {
			node++
			loop.Sleep(ctx, time.Second)
		}
	}
}

// runExporter sends events that do not compress.
func (p *pilot) runExporter(ctx context.Context) {
	noise := make([]byte, 600<<10)
	for range loop.Ticks(ctx, time.Second) {
		if p.now().floodsExports {
			_, _ = rand.Read(noise)
			p.call(ctx, "POST /v1/channels/exports/events", shopToken, `{"file":"`+base64.StdEncoding.EncodeToString(noise)+`"}`)
		}
	}
}
