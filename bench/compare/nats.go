package main

import (
	"context"
	"fmt"
	"net/url"
	"path/filepath"
	"time"

	natsserver "github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/wait"
	"penstock/internal/tool/load"
)

const (
	natsAlways  = "NATS JetStream R3, sync_interval: always"
	natsDefault = "NATS JetStream R3, default sync (not durable)"

	stream, subject = "BENCH", "bench"

	// connectionEach is the mode of a row whose callers share no connection, as separate processes can't.
	connectionEach = "a connection each"
)

// natsSystem is NATS with one stream of three replicas, file storage.
type natsSystem struct {
	always  bool
	clients []string
	nodes   []*launch.Process

	// callers are connections to the leader. They outlast a load, so that opening them does not count as its CPU time.
	callers []jetstream.JetStream
}

func (n *natsSystem) name() string {
	if n.always {
		return natsAlways
	}
	return natsDefault
}

func (n *natsSystem) rows() []row {
	rows := append(messageRows(), messageRow(1000, load.Random))
	for _, mode := range []string{fastBatches, atomicBatches} {
		rows = append(rows, batchRow(mode, load.JSON), batchRow(mode, load.Random))
	}
	return rows
}

func messageRows() []row {
	return []row{messageRow(1, load.JSON), messageRow(64, load.JSON), messageRow(1000, load.JSON)}
}

// messageRow sends messages that are acknowledged one by one.
func messageRow(inFlight int, payload string) row {
	return row{name: fmt.Sprintf("%d × 1 message, %s", inFlight, payload), inFlight: inFlight, batch: 1, payload: payload}
}

func (n *natsSystem) start(dir string) error {
	addresses, err := launch.FreeAddrs(6)
	if err != nil {
		return err
	}
	n.clients = addresses[:3]

	for i := range 3 {
		p, err := startPeer(dir, fmt.Sprintf("nats%d", i), append([]string{"nats", fmt.Sprint(i), filepath.Join(dir, fmt.Sprintf("nats%d", i)),
			fmt.Sprint(n.always)}, addresses...)...)
		if err != nil {
			return err
		}
		n.nodes = append(n.nodes, p)
	}

	return wait.Poll(time.Minute, "a stream of three replicas", func() error {
		nc, err := nats.Connect("nats://" + n.clients[0])
		if err != nil {
			return err
		}
		defer nc.Close()

		js, err := jetstream.New(nc)
		if err != nil {
			return err
		}
		_, err = js.CreateStream(context.Background(), jetstream.StreamConfig{
			Name:               stream,
			Subjects:           []string{subject},
			Replicas:           3,
			Storage:            jetstream.FileStorage,
			MaxBytes:           8 << 30,
			Discard:            jetstream.DiscardOld,
			AllowAtomicPublish: true,
			AllowBatchPublish:  true,
		})
		return err
	})
}

func (n *natsSystem) processes() []*launch.Process { return n.nodes }

func (n *natsSystem) stop() {
	for _, js := range n.callers {
		js.Conn().Close()
	}
	for _, p := range n.nodes {
		p.Kill()
	}
	n.nodes, n.callers = nil, nil
}

// load publishes to the stream's leader. Unless the row's mode is connectionEach, it does so asynchronously from one
// connection, as the documentation of NATS advises.
func (n *natsSystem) load(ctx context.Context, r row, d time.Duration) (sent, error) {
	if r.mode == connectionEach {
		return n.loadFromOwnConnections(ctx, r, d)
	}

	nc, js, err := n.leader(r.inFlight)
	if err != nil {
		return sent{}, err
	}
	defer nc.Close()

	switch r.mode {
	case fastBatches:
		return publishFast(ctx, js, r, d)
	case atomicBatches:
		return publishAtomic(ctx, js, r, d)
	}

	next := r.payloads()
	return window(ctx, r, d, func() (func() error, error) {
		f, err := js.PublishAsync(subject, next())
		if err != nil {
			return nil, err
		}
		return func() error {
			select {
			case <-f.Ok():
				return nil
			case err := <-f.Err():
				return err
			}
		}, nil
	})
}

// loadFromOwnConnections gives each caller a connection, on which it waits for one message at a time. That is how
// Penstock's single requests are sent.
func (n *natsSystem) loadFromOwnConnections(ctx context.Context, r row, d time.Duration) (sent, error) {
	for len(n.callers) < r.inFlight {
		_, js, err := n.leader(1)
		if err != nil {
			return sent{}, err
		}
		n.callers = append(n.callers, js)
	}

	return fromCallers(r, d, func(caller int, data []byte) error {
		_, err := n.callers[caller].Publish(ctx, subject, data)
		return err
	})
}

// leader connects to the server that leads the stream. The caller closes the connection.
func (n *natsSystem) leader(inFlight int) (*nats.Conn, jetstream.JetStream, error) {
	nc, err := nats.Connect("nats://" + n.clients[0])
	if err != nil {
		return nil, nil, err
	}
	defer nc.Close()

	js, err := nc.JetStream()
	if err != nil {
		return nil, nil, err
	}
	info, err := js.StreamInfo(stream)
	if err != nil {
		return nil, nil, err
	}

	// The servers are named n0 to n2, so the second character is an index.
	if info.Cluster == nil || len(info.Cluster.Leader) != 2 {
		return nil, nil, fmt.Errorf("the stream has no leader: %+v", info.Cluster)
	}

	to, err := nats.Connect("nats://"+n.clients[info.Cluster.Leader[1]-'0'], nats.DontRandomize())
	if err != nil {
		return nil, nil, err
	}
	out, err := jetstream.New(to, jetstream.WithPublishAsyncMaxPending(inFlight+1), jetstream.WithDefaultTimeout(natsTimeout))
	if err != nil {
		to.Close()
		return nil, nil, err
	}
	return to, out, nil
}

// runNATS runs one server until it shuts down. The first three addresses are for clients, and the other three for routes.
func runNATS(i int, dir string, always bool, addresses []string) error {
	var routes []*url.URL
	for _, a := range addresses[3:] {
		routes = append(routes, &url.URL{Scheme: "nats", Host: a})
	}

	s, err := natsserver.NewServer(&natsserver.Options{
		ServerName:         fmt.Sprintf("n%d", i),
		Host:               "127.0.0.1",
		Port:               port(addresses[i]),
		JetStream:          true,
		StoreDir:           dir,
		SyncAlways:         always,
		Cluster:            natsserver.ClusterOpts{Name: "bench", Host: "127.0.0.1", Port: port(addresses[3+i])},
		Routes:             routes,
		NoSigs:             true,
		JetStreamMaxStore:  64 << 30,
		JetStreamMaxMemory: 1 << 30,
	})
	if err != nil {
		return err
	}

	s.ConfigureLogger()
	s.Start()
	s.WaitForShutdown()
	return nil
}
