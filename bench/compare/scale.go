package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"penstock/client"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/wait"
)

// measureScale shows how cost grows with what is stored or declared. It measures this build alone, and each step once on
// a new cluster, because most figures are counts.
func measureScale(ctx context.Context, o options) (string, error) {
	var table strings.Builder
	table.WriteString("| work | measured |\n|---|---:|\n")
	for _, step := range []struct {
		name    string
		measure func(*scaled, context.Context) error
	}{
		{"load", (*scaled).steadyLoads},
		{"entries", (*scaled).entriesPerEvent},
		{"placement", (*scaled).placement},
		{"neighbour", (*scaled).quietChannels},
		{"width", (*scaled).manyEmitters},
		{"depth", (*scaled).largeLog},
	} {
		if !strings.Contains(step.name, o.only) {
			continue
		}

		s := &scaled{
			penstock: &penstock{binary: o.binary, env: []string{"PENSTOCK_WAL_MAX_BYTES=32GiB"}},
			table:    &table,
			arrived:  map[string]time.Time{},
		}
		s.receiver = httptest.NewServer(s)

		err := withCluster(o, s.penstock, func() error {
			if err := s.connect(ctx); err != nil {
				return err
			}
			defer s.api.Close()
			return step.measure(s, ctx)
		})
		s.receiver.Close()
		if err != nil {
			return "", fmt.Errorf("%s: %w", step.name, err)
		}
	}
	return table.String(), nil
}

// scaled is the cluster of one step, with the receiver of its webhooks.
type scaled struct {
	*penstock
	api      *client.Client // of all nodes, the leader first
	leader   int            // in nodes, when the step began
	receiver *httptest.Server
	table    *strings.Builder

	mu      sync.Mutex
	arrived map[string]time.Time // by path: when the first event with markAwaited did
}

// The receiver looks for these in a body.
const (
	markFailing = "always fails"
	markAwaited = "awaited"
)

func (s *scaled) connect(ctx context.Context) error {
	leader, _, err := s.roles(ctx)
	if err != nil {
		return err
	}

	s.leader = slices.Index(s.http, leader.HTTP)
	s.api, err = client.New(client.Config{Addresses: slices.Concat(s.http[s.leader:], s.http[:s.leader])})
	return err
}

func (s *scaled) follower() int { return (s.leader + 1) % len(s.nodes) }

func (s *scaled) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	if bytes.Contains(body, []byte(markFailing)) {
		w.WriteHeader(http.StatusServiceUnavailable)
	}

	if bytes.Contains(body, []byte(markAwaited)) {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.arrived[r.URL.Path].IsZero() {
			s.arrived[r.URL.Path] = time.Now()
		}
	}
}

// note adds a row to the table, and shows it at once.
func (s *scaled) note(work, format string, values ...any) {
	fmt.Fprintf(io.MultiWriter(s.table, os.Stderr), "| %s | %s |\n", work, fmt.Sprintf(format, values...))
}

// declare puts a channel with a webhook for each filter, which may be "".
func (s *scaled) declare(ctx context.Context, channel string, filters ...string) error {
	var emitters []string
	for i, filter := range filters {
		emitters = append(emitters, fmt.Sprintf(`{"name":"e%d","kind":"webhook","filter":%q,"webhook":{"url":"%s/%s"}}`, i, filter, s.receiver.URL, channel))
	}
	return putChannel(ctx, s.api, channel, `{"semantics":"at-least-once","order":"none","emitters":[`+strings.Join(emitters, ",")+`]}`)
}

func channelName(i int) string { return fmt.Sprint("c", i) }

// declareMany puts the channels from first to before end, with one webhook each, and waits until all have owners.
func (s *scaled) declareMany(ctx context.Context, first, end int) error {
	if err := forEach(first, end, func(i int) error { return s.declare(ctx, channelName(i), "") }); err != nil {
		return err
	}

	return wait.Poll(time.Minute, "an owner for the last emitter", func() error {
		_, err := s.owners(ctx, channelName(end-1))
		return err
	})
}

func forEach(first, end int, do func(i int) error) error {
	var all errgroup.Group
	all.SetLimit(32)
	for i := first; i < end; i++ {
		all.Go(func() error { return do(i) })
	}
	return all.Wait()
}

// owners counts the emitters of a channel by node. It fails if one has no owner.
func (s *scaled) owners(ctx context.Context, channel string) (map[string]int, error) {
	ledger, err := s.api.Ledger(ctx, channel)
	counts := map[string]int{}
	for _, e := range ledger.Emitters {
		if e.Owner == "" {
			return nil, errors.New("an emitter has no owner")
		}
		counts[e.Owner]++
	}
	return counts, err
}

// post sends lines of JSON as events without ids.
func (s *scaled) post(ctx context.Context, channel, lines string) error {
	_, err := s.api.Send(ctx, channel, []byte(lines), "application/x-ndjson", client.SendOptions{})
	return err
}

// atRate calls do for the given time, without waiting for earlier calls. It returns their number.
func atRate(perSecond float64, d time.Duration, do func(i int) error) (int, error) {
	var all errgroup.Group
	all.SetLimit(256)

	began := time.Now()
	calls := int(perSecond * d.Seconds())
	for i := range calls {
		time.Sleep(time.Until(began.Add(time.Duration(float64(i) / perSecond * float64(time.Second)))))
		all.Go(func() error { return do(i) })
	}
	return calls, all.Wait()
}

// restart ends a node with a signal, and waits until it is ready again.
func (s *scaled) restart(ctx context.Context, node int, signal syscall.Signal) (took time.Duration, err error) {
	if err := s.nodes[node].Signal(signal); err != nil {
		return 0, err
	}
	<-s.nodes[node].Done()

	// Give its emitters time to move to the other nodes.
	time.Sleep(3 * time.Second)
	began := time.Now()
	if s.nodes[node], err = s.layout[node].Start(s.binary); err != nil {
		return 0, err
	}

	own, err := client.New(client.Config{Addresses: s.http[node : node+1]})
	if err != nil {
		return 0, err
	}
	defer own.Close()
	err = wait.Poll(5*time.Minute, "the node is ready", func() error { return own.Ready(ctx) })
	return time.Since(began), err
}

// cost is what the cluster has used during some work.
type cost struct {
	cpu        float64 // seconds, of all nodes
	read       float64 // bytes from files and sockets, for each node
	entries    float64
	logBytes   float64 // of one node
	peakMemory float64 // MiB, of the largest node
}

// costOf returns what the cluster uses while do runs. It reads the metrics outside that time, because that has a cost too.
func (s *scaled) costOf(ctx context.Context, do func() error) (c cost, err error) {
	// The counters are read with the sign -1 before the work and +1 after it, which leaves their differences.
	readLog := func(sign float64) {
		entries, err1 := s.api.Metric(ctx, "penstock_fsm_applied_index")
		logBytes, err2 := s.api.Metric(ctx, "penstock_wal_appended_bytes_total")
		c.entries += sign * entries
		c.logBytes += sign * logBytes
		err = errors.Join(err, err1, err2)
	}

	readProcesses := func(sign float64) {
		used, usageErr := usageOf(s.nodes)
		c.cpu += sign * used.cpu
		c.peakMemory = float64(used.peak) / (1 << 20)
		err = errors.Join(err, usageErr)
		for _, node := range s.nodes {
			read, readErr := bytesRead(node)
			c.read += sign * read / float64(len(s.nodes))
			err = errors.Join(err, readErr)
		}
	}

	readLog(-1)
	resetPeak(s.nodes)
	readProcesses(-1)
	err = errors.Join(err, do())
	readProcesses(1)
	readLog(1)
	return c, err
}

func bytesRead(p *launch.Process) (float64, error) {
	n, err := procField(fmt.Sprintf("/proc/%d/io", p.Pid()), "rchar:")
	return float64(n), err
}
