package main

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"time"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/sqsclient"
	"penstock/internal/tool/load"
)

// penstock is the system under test, as a user runs it: defaults, dedup on.
type penstock struct {
	binary   string
	tlsDir   string      // certificates from "penstock tls init"; empty for no TLS
	tls      *tls.Config // trusts them
	env      []string    // further variables of the nodes
	handicap handicap
	sqs      []string // the nodes' SQS ports, if they have any; they then want the credentials of package sqsclient

	proxies   []net.Listener
	http      []string
	layout    []launch.Node
	nodes     []*launch.Process
	producers *client.Client // of the rows byProducer
}

func (p *penstock) name() string { return "Penstock" }

// These rows appear in ratios.
var (
	oneRequest    = row{name: "1 request of 1 event", inFlight: 1, batch: 1, payload: load.JSON}
	manyRequests  = row{name: "64 requests of 1 event", inFlight: 64, batch: 1, payload: load.JSON}
	jsonBatches   = row{name: "10 requests of 100 events, json", inFlight: 10, batch: 100, payload: load.JSON}
	randomBatches = row{name: "10 requests of 100 events, random", inFlight: 10, batch: 100, payload: load.Random}
)

func (p *penstock) rows() []row {
	return []row{
		oneRequest, manyRequests, jsonBatches, randomBatches,
		{name: "8 requests of 256 KiB, json", inFlight: 8, batch: 256, payload: load.JSON},
	}
}

func (p *penstock) start(dir string) error {
	nodes, err := launch.LayOut(dir, "bench", 3, p.tlsSection)
	if err != nil {
		return err
	}
	server, err := p.handicap.wrap(dir, p.binary)
	if err != nil {
		return err
	}

	p.http, p.layout = nil, nil
	for i, n := range nodes {
		n.Env = p.env
		if p.sqs != nil {
			n.Env = append([]string{"PENSTOCK_NODE_SQS=" + p.sqs[i]}, p.env...)
		}

		if p.handicap.roundTrip > 0 {
			proxy, err := delayTo(n.Raft, p.handicap.roundTrip)
			if err != nil {
				return err
			}
			p.proxies = append(p.proxies, proxy)
			n.Raft = proxy.Addr().String()
		}

		started, err := n.Start(server, "--advertise", n.Raft)
		if err != nil {
			return err
		}
		p.layout = append(p.layout, n)
		p.nodes = append(p.nodes, started)
		p.http = append(p.http, n.HTTP)
	}

	if err := p.awaitReady(context.Background()); err != nil {
		return err
	}
	return p.runJSON(context.Background(), new(load.Result), "bench", "ingest", "--events", "1") // creates the channel bench
}

func (p *penstock) awaitReady(ctx context.Context) error {
	if out, err := p.command(ctx, "health", "--ready", "--wait", "1m").CombinedOutput(); err != nil {
		return fmt.Errorf("wait for the nodes: %w: %s", err, out)
	}
	return nil
}

// command returns a penstock command that talks to the cluster.
func (p *penstock) command(ctx context.Context, args ...string) *exec.Cmd {
	flags := []string{"--addr", strings.Join(p.http, ","), "--output", "json"}
	if p.tlsDir != "" {
		flags = append(flags, "--ca", p.caFile())
	}

	cmd := exec.CommandContext(ctx, p.binary, append(flags, args...)...)
	cmd.Env = append(os.Environ(), "PENSTOCK_TOKEN="+p.token())
	return cmd
}

func (p *penstock) token() string {
	if p.sqs == nil {
		return ""
	}
	return sqsclient.Token
}

func (p *penstock) processes() []*launch.Process { return p.nodes }

func (p *penstock) stop() {
	if p.producers != nil {
		p.producers.Close()
	}
	for _, n := range p.nodes {
		n.Kill()
	}
	for _, proxy := range p.proxies {
		proxy.Close()
	}
	p.nodes, p.proxies, p.producers = nil, nil, nil
}

// The modes of a row. Without one, the load generator sends to the leader.
const (
	throughFollower = "through a follower"
	byProducer      = "by the producer"
)

func (p *penstock) load(ctx context.Context, r row, d time.Duration) (sent, error) {
	if r.mode == byProducer {
		return p.produce(ctx, r, d)
	}
	return p.ingest(ctx, r, d, "bench")
}

// ingest runs the generator of "penstock bench ingest" in this process, like the clients of the other systems. The
// command would also read the nodes' metrics, which would count as the CPU of the events.
func (p *penstock) ingest(ctx context.Context, r row, d time.Duration, channel string) (sent, error) {
	to, follower, err := p.roles(ctx)
	if err != nil {
		return sent{}, err
	}
	if r.mode == throughFollower {
		to = follower
	}

	out, err := load.Run(ctx, load.Config{
		Addresses:   []string{to.HTTP},
		TLS:         p.tls,
		Token:       p.token(),
		Channel:     channel,
		Events:      1e9,
		Duration:    d,
		Timeout:     15 * time.Second,
		Connections: r.inFlight,
		Batch:       r.batch,
		Rate:        r.perSecond,
		Size:        eventBytes,
		Payload:     r.payload,
		Seed:        payloadSeed,
	})
	if err != nil {
		return sent{}, err
	}

	rejected := out.Events - out.Accepted
	if rejected*maxRejectedOneIn > out.Events {
		return sent{}, fmt.Errorf("too many events were rejected: %+v", out)
	}
	if rejected > 0 {
		fmt.Fprintf(os.Stderr, "%d of %d events were not accepted: %v\n", rejected, out.Events, out.Faults)
	}

	return sent{
		events:    out.Accepted,
		seconds:   out.Seconds,
		p50:       out.Latency.P50,
		p99:       out.Latency.P99,
		clientCPU: out.ClientCPU,
	}, nil
}

// maxRejectedOneIn allows for a change of leader during a row, which a busy machine can cause.
const maxRejectedOneIn = 50

// runJSON runs a penstock command and decodes its JSON output. A failed command counts if it printed a result.
func (p *penstock) runJSON(ctx context.Context, out any, args ...string) error {
	b, err := p.command(ctx, args...).Output()
	if err != nil && json.Unmarshal(b, out) != nil {
		var exit *exec.ExitError
		if errors.As(err, &exit) {
			return fmt.Errorf("penstock %s: %w: %s%s", strings.Join(args, " "), err, exit.Stderr, b)
		}
		return err
	}
	return json.Unmarshal(b, out)
}

func (p *penstock) client() (*client.Client, error) {
	return client.New(client.Config{Addresses: p.http, TLS: p.tls, Token: p.token()})
}

func clientOf(m apitype.Member) (*client.Client, error) {
	return client.New(client.Config{Addresses: []string{m.HTTP}})
}

// roles returns the leader and one follower.
func (p *penstock) roles(ctx context.Context) (leader, follower apitype.Member, err error) {
	c, err := p.client()
	if err != nil {
		return leader, follower, err
	}
	defer c.Close()

	status, err := c.Cluster(ctx)
	if err != nil {
		return leader, follower, err
	}

	for i, m := range status.Members {
		if m.Leader {
			return m, status.Members[(i+1)%len(status.Members)], nil
		}
	}
	return leader, follower, fmt.Errorf("no leader among %d members", len(status.Members))
}
