package compose

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

const channel = `channels:
  - name: orders
    semantics: at-least-once
    order: none
    emitters:
      - {name: files, kind: file, start: earliest, file: {directory: out}, accept_warnings: [local-files], batch: {events: 50, linger: 200ms}}
`

// Three healthy containers accept events. One is killed under load, and another is disconnected and reconnected.
// Afterwards every node has all acknowledged events in the same order. They are delivered, and the ledger balances. The
// disconnected node must have acknowledged nothing.
func TestComposeClusterKeepsAcknowledgedEvents(t *testing.T) {
	systems.Only(t)
	e, err := findEngine(t)
	if err != nil {
		t.Skipf("no containers were started, only the files were checked: %v", err)
	}
	p := newProject(t, e)
	p.step("image built")
	p.must(p.compose("up", "-d"))
	p.waitReady()
	p.step("ready")
	p.waitHealthy()
	p.step("healthy")
	require.Equal(t, "65532:65532 true", p.inspect("n1", "{{.Config.User}} {{.HostConfig.ReadonlyRootfs}}"))
	p.applyChannel()

	sent := &sent{p: p}
	for _, n := range nodes {
		sent.through(200, n)
	}
	p.step("events went in through each")
	p.killWhile(sent)
	p.step("the killed one is back")
	maybe := p.cutOff(sent)
	p.waitReady()
	sent.through(50)
	p.step("the one that was cut off is back")

	p.check(sent, maybe)
	p.step("checked")
}

// patience is the timeout for the cluster's background work, and makes no claim about speed. Each poll starts a
// process, which takes seconds on a busy machine.
const patience = 2 * time.Minute

// sent counts the acknowledged events. Event i carries i.
type sent struct {
	p    *project
	next int
}

// lines makes n events that were not sent before.
func (s *sent) lines(n int) string {
	var b strings.Builder
	for range n {
		fmt.Fprintf(&b, "{\"n\":%d}\n", s.next)
		s.next++
	}
	return b.String()
}

// through sends n events and returns once all are acknowledged.
func (s *sent) through(n int, at ...string) {
	s.p.t.Helper()
	s.p.must(s.p.run(s.lines(n), at, "send", "orders", "--token-file", s.p.token("producer")))
}

// waitHealthy waits until the engine reports that the file's health checks pass.
func (p *project) waitHealthy() {
	p.t.Helper()
	wait.For(p.t, "three healthy containers", func() error {
		for _, n := range nodes {
			if s := p.inspect(n, "{{.State.Health.Status}}"); s != "healthy" {
				return fmt.Errorf("%s is %s", n, s)
			}
		}
		return nil
	})
}

// applyChannel creates the channel with the admin's token. That shows that the nodes have the secret and require it.
func (p *project) applyChannel() {
	p.t.Helper()
	_, err := p.run(channel, nil, "channel", "apply", "-f", "-", "--token-file", p.token("producer"))
	require.Error(p.t, err, "a producer made a channel")
	p.must(p.run(channel, nil, "channel", "apply", "-f", "-"))
}

// leader is the node that leads, as the given ones see it.
func (p *project) leader(at ...string) string {
	p.t.Helper()
	var leader string
	wait.For(p.t, "a leader", func() error {
		out, err := p.run("", at, "cluster", "status", "--output", "json")
		if err != nil {
			return err
		}
		leader = decode[struct{ Leader string }](p, out).Leader
		if !slices.Contains(nodes, leader) {
			return fmt.Errorf("leader %q", leader)
		}
		return nil
	})
	return leader
}

func others(node string) []string {
	return slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return n == node })
}

// killWhile kills the leader's container during a send through all nodes, and then restarts it. Every event must be
// acknowledged.
func (p *project) killWhile(s *sent) {
	p.t.Helper()
	leader := p.leader()
	before := p.accepted()
	lines := s.lines(2000)
	done := make(chan error, 1)
	go func() {
		_, err := p.run(lines, nil, "send", "orders", "--batch-events", "10")
		done <- err
	}()
	wait.For(p.t, "the send is under way", func() error {
		if n := p.accepted(); n < before+50 {
			return fmt.Errorf("%d of %d accepted", n, before)
		}
		return nil
	})
	p.must(p.docker("kill", p.id(leader)))
	require.NoError(p.t, <-done, "the remaining nodes must acknowledge every event")
	require.Equal(p.t, "exited 137", p.inspect(leader, "{{.State.Status}} {{.State.ExitCode}}"), "the kill must have had an effect")
	s.through(50, others(leader)...)
	p.must(p.docker("start", p.id(leader)))
	p.waitReady()
}

// cutOff disconnects the leader's container while the others continue, and reconnects it under its name. It returns the
// event sent to that node meanwhile. The event was not acknowledged, and may or may not be stored.
func (p *project) cutOff(s *sent) (maybe int) {
	p.t.Helper()
	leader, network := p.leader(), p.name+"_penstock"
	rest, id := others(leader), p.id(leader)
	p.must(p.docker("network", "disconnect", network, id))
	require.Equal(p.t, "0", p.inspect(leader, "{{len .NetworkSettings.Networks}}"), "the disconnection must have had an effect")
	s.through(200, rest...)
	wait.For(p.t, "the others have elected", func() error {
		if p.leader(rest...) == leader {
			return fmt.Errorf("%s still leads", leader)
		}
		return nil
	})

	maybe = s.next
	token, err := os.ReadFile(p.token("producer"))
	require.NoError(p.t, err)
	out, err := p.feed(s.lines(1), "docker", "exec", "-i", "-e", "PENSTOCK_TOKEN="+strings.TrimSpace(string(token)), id, "penstock", "send", "orders", "--retry-for", "1s", "--timeout", "2s")
	require.Error(p.t, err, "a node without a majority acknowledged: %s", out)
	require.NotContains(p.t, err.Error(), "no valid token", "it must not be the token that was rejected")
	_, err = p.output("docker", "exec", id, "penstock", "health", "--ready")
	require.Error(p.t, err, "a node without a majority is not ready")

	p.must(p.docker("network", "connect", "--alias", leader, network, id))
	return maybe
}

type ledger struct {
	Channel  string
	Accepted int
	Balanced bool
	Emitters []struct {
		Accepted, Delivered, Dead, Poison, Discarded, Lost, Pending int
	}
}

func (p *project) ledger() (ledger, error) {
	out, err := p.run("", nil, "ledger", "orders", "--output", "json")
	if err != nil {
		return ledger{}, err
	}
	return decode[struct{ Ledgers []ledger }](p, out).Ledgers[0], nil
}

// accepted returns the ledger's current count. It retries, because no node responds for the cluster during an election.
func (p *project) accepted() int {
	p.t.Helper()
	var l ledger
	wait.For(p.t, "the ledger", func() (err error) {
		l, err = p.ledger()
		return err
	})
	return l.Accepted
}

// check requires every acknowledged event exactly once, the same events on all nodes, and a balanced ledger.
func (p *project) check(s *sent, maybe int) {
	p.t.Helper()
	var first []int
	wait.For(p.t, "all nodes show the same", func() error {
		first = p.tail(nodes[0]) // again, since the event without a response may still have been on its way
		for _, node := range nodes[1:] {
			if got := p.tail(node); !slices.Equal(first, got) {
				return fmt.Errorf("%s shows %d events, %s %d", nodes[0], len(first), node, len(got))
			}
		}
		return nil
	})
	seen := map[int]bool{}
	for _, n := range first {
		require.False(p.t, seen[n], "event %d is there twice", n)
		seen[n] = true
	}
	for n := range s.next {
		require.True(p.t, seen[n] || n == maybe, "event %d was acknowledged and is not there", n)
	}
	wait.For(p.t, "everything is delivered", func() error {
		l, err := p.ledger()
		if err != nil {
			return err
		}
		if e := l.Emitters[0]; !l.Balanced || l.Accepted != len(first) || e.Delivered != l.Accepted || e.Pending != 0 {
			return fmt.Errorf("%d stored, ledger %+v", len(first), l)
		}
		return nil
	})
}

// tail returns one node's events of the channel in order, after the node has caught up.
func (p *project) tail(node string) []int {
	p.t.Helper()
	var list []int
	want := p.accepted()
	wait.For(p.t, node+" shows everything", func() error {
		out, err := p.run("", []string{node}, "tail", "orders", "--output", "json")
		if err != nil {
			return err
		}
		list = nil
		for line := range strings.Lines(out) {
			list = append(list, decode[struct{ Data struct{ N int } }](p, line).Data.N)
		}
		if len(list) != want {
			return fmt.Errorf("%d of %d", len(list), want)
		}
		return nil
	})
	return list
}
