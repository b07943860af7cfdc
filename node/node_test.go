package node

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"penstock/cluster"
	"penstock/cluster/clock"
	"penstock/cluster/datadir"
	"penstock/cluster/gossip"
	"penstock/dlq"
	"penstock/emit/budget"
	"penstock/fsm"
	"penstock/internal/formats"
	"penstock/internal/spec"
	"penstock/internal/testkit/bubble"
	"penstock/internal/vnet"
	"penstock/node/config"
	"penstock/node/dispatch/owner"
	"penstock/node/dispatch/routing"
	"penstock/node/storage"
)

// Names in the data directory. Operators know them, so these tests do not take them from package storage.
const (
	logDir         = "wal"
	newLogDir      = "wal-new"
	damagedLogDir  = "wal-damaged-"
	checkpointName = "fsm.db"
	cleanStopName  = "clean-stop"
	reportPattern  = "recovered-*.json"
	auditDue       = ".audit-due"
)

// memberlist's Shutdown does not wait for a running probe, which ends at its timeout. Raft never completes a future that
// is pending at shutdown (hashicorp/raft#498).
func TestMain(m *testing.M) {
	goleak.VerifyTestMain(m, goleak.IgnoreAnyFunction("github.com/hashicorp/memberlist.(*Memberlist).triggerFunc"),
		goleak.IgnoreTopFunction("github.com/hashicorp/raft.(*deferError).Error"))
}

// single is the configuration of a cluster of one.
func single(t *testing.T) config.Config {
	c := config.Default()
	c.Node.ID, c.Node.DataDir, c.Node.Debug = "n1", t.TempDir(), ""
	c.Node.HTTP, c.Node.Raft, c.Node.Gossip = bubble.FreeAddr(t), bubble.FreeAddr(t), bubble.FreeAddr(t)
	c.WAL.Storage, c.WAL.SegmentBytes = config.StorageDisk, 1<<20
	c.Drain = spec.Duration(10 * time.Second)
	c.Backup.Warn = false
	return c
}

// quiet are the options of a node without output, on the test's network. Its clock follows package time, so it is
// virtual in a bubble.
func quiet(t *testing.T) Options {
	sinceBoot := func() time.Duration { return time.Since(time.Unix(0, 0)) }
	return Options{
		Logger:  slog.New(slog.DiscardHandler),
		Stdout:  io.Discard,
		Network: bubble.Network(t),
		Host:    storage.Host{Clock: clock.Source{Wall: time.Now, SinceBoot: sinceBoot, Boot: "test"}},
		Fatal:   func(code int, err error) { t.Errorf("fatal %d: %v", code, err) },
		Sizes:   Sizes{MovePageEvents: 3},
	}
}

// running is a node that runs in this process.
type running struct {
	t       *testing.T
	cfg     config.Config
	stop    context.CancelFunc
	hurry   chan struct{}
	ready   chan Info
	standby chan struct{} // closed when it has become one
	done    chan error
	token   string // of its requests
	stdout  bytes.Buffer
	log     sharedBuffer
}

// start runs a node and waits until it is ready.
func start(t *testing.T, cfg config.Config) *running { return runNode(t, cfg).awaitReady() }

func runNode(t *testing.T, cfg config.Config) *running { return runNodeWith(t, cfg, func(*Options) {}) }

func runNodeWith(t *testing.T, cfg config.Config, adjust func(*Options)) *running {
	ctx, cancel := context.WithCancel(context.Background())
	r := &running{
		t:       t,
		cfg:     cfg,
		stop:    cancel,
		hurry:   make(chan struct{}),
		ready:   make(chan Info, 1),
		standby: make(chan struct{}),
		done:    make(chan error, 1),
	}
	opts := quiet(t)
	opts.Logger, opts.Stdout, opts.Hurry = slog.New(slog.NewTextHandler(&r.log, nil)), &r.stdout, r.hurry
	opts.Ready, opts.Standby = func(i Info) { r.ready <- i }, func() { close(r.standby) }
	if machine, ok := machineClocks.Load(cfg.Node.DataDir); ok {
		opts.Host.Clock = machine.(*machineClock).source()
	}
	adjust(&opts)
	go func() { r.done <- Run(ctx, cfg, opts) }()
	return r
}

func (r *running) awaitReady() *running {
	t := r.t
	select {
	case info := <-r.ready:
		require.Equal(t, r.cfg.Node.ID, info.NodeID)
		require.Equal(t, r.cfg.Node.HTTP, info.HTTP)
		require.NotNil(t, info.Progress)
	case err := <-r.done:
		require.NoError(t, err, "the node ended before it was ready")
	case <-time.After(20 * time.Second):
		require.Fail(t, "not ready")
	}
	return r
}

// wait returns the result of Run.
func (r *running) wait() error {
	r.t.Helper()
	select {
	case err := <-r.done:
		return err
	case <-time.After(30 * time.Second):
		require.Fail(r.t, "the node does not stop")
		return nil
	}
}

func (r *running) request(method, path, contentType string, body io.Reader) (int, string) {
	r.t.Helper()
	req, err := http.NewRequest(method, "http://"+r.cfg.Node.HTTP+path, body)
	require.NoError(r.t, err)
	req.Header.Set("Content-Type", contentType)
	if r.token != "" {
		req.Header.Set("Authorization", "Bearer "+r.token)
	}
	resp, err := bubble.Client(r.t).Do(req)
	require.NoError(r.t, err)
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	require.NoError(r.t, err)
	return resp.StatusCode, string(b)
}

func (r *running) putChannel(name string) {
	r.t.Helper()
	code, body := r.request("PUT", "/v1/channels/"+name, "application/json",
		strings.NewReader(`{"semantics":"at-least-once","order":"none","emitters":[{"name":"out","kind":"stdout"}]}`))
	require.Contains(r.t, []int{200, 201}, code, body)
}

func (r *running) marker() bool {
	_, err := os.Stat(filepath.Join(r.cfg.Node.DataDir, cleanStopName))
	return err == nil
}

func TestCleanStopKeepsAcknowledgedEvents(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		cfg := single(t)
		r := start(t, cfg)
		require.False(t, r.marker(), "a running node has no marker")
		r.putChannel("orders")
		code, body := r.request("POST", "/v1/channels/orders/events", "application/x-ndjson", strings.NewReader("1\n2\n3\n"))
		require.Equal(t, 200, code, body)
		r.stop()
		require.NoError(t, r.wait())
		require.True(t, r.marker())
		require.Contains(t, r.log.String(), `msg="node started"`)
		require.Contains(t, r.log.String(), "fresh=true")
		require.NotContains(t, r.log.String(), "unclean=", "the first start follows no stop")

		r = start(t, cfg)
		require.False(t, r.marker(), "a crash from here on counts as unclean")
		code, body = r.request("GET", "/v1/channels/orders/ledger", "", nil)
		require.Equal(t, 200, code)
		var ledger struct {
			Accepted uint64
			Balanced bool
		}
		require.NoError(t, json.Unmarshal([]byte(body), &ledger))
		require.Equal(t, uint64(3), ledger.Accepted)
		require.True(t, ledger.Balanced)
		_, metrics := r.request("GET", "/metrics", "", nil)
		require.Contains(t, metrics, `penstock_fsm_ledger_balanced{channel="orders"} 1`)
		require.Contains(t, metrics, `penstock_fsm_accepted_events_total{channel="orders"} 3`)
		r.stop()
		require.NoError(t, r.wait())
		require.Contains(t, r.log.String(), "unclean=false")
		require.NotContains(t, r.log.String(), "fresh=")
	})
}

// A short drain must cut uploads off sooner instead of failing. The client of an endless upload gets a 503, and the
// node stops cleanly.
func TestAnUploadThatNeverEndsDoesNotFailADrain(t *testing.T) {
	for name, end := range map[string]struct {
		drain  time.Duration
		action func(*running)
	}{
		"short drain":   {time.Second, func(r *running) { r.stop() }},
		"second signal": {time.Minute, func(r *running) { r.stop(); close(r.hurry) }},
	} {
		bubble.Run(t, name, func(t *testing.T) {
			cfg := single(t)
			cfg.Drain = spec.Duration(end.drain)
			r := start(t, cfg)
			r.putChannel("orders")

			upload, w := io.Pipe()
			defer w.Close()
			type result struct {
				code int
				body string
			}
			got := make(chan result, 1)
			go func() {
				code, body := r.request("POST", "/v1/channels/orders/events", "application/x-ndjson", upload)
				got <- result{code, body}
			}()

			_, err := io.WriteString(w, "1\n") // returns once the request is on its way
			require.NoError(t, err)
			require.Eventually(t, func() bool {
				_, body := r.request("GET", "/metrics", "", nil)
				return strings.Contains(body, `penstock_node_in_flight_requests 1`)
			}, 5*time.Second, 5*time.Millisecond)

			begin := time.Now()
			end.action(r)
			response := <-got
			require.Equal(t, 503, response.code, response.body)
			require.Contains(t, response.body, `"committed":"no"`)

			require.NoError(t, r.wait())
			require.True(t, r.marker())
			require.Less(t, time.Since(begin), 10*time.Second)
		})
	}
}

func TestAHangingDestinationDoesNotHoldAStopBeyondTheDrain(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		attempted := make(chan struct{}, 1)
		destination := bubble.Server(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body) // Only then does the server notice that the client has left.
			attempted <- struct{}{}
			<-r.Context().Done()
		}))

		const drain = 8 * time.Second
		cfg := single(t)
		cfg.Drain = spec.Duration(drain)
		r := start(t, cfg)
		channel := fmt.Sprintf(`{"semantics":"at-least-once","order":"none",
			"emitters":[{"name":"hook","kind":"webhook","webhook":{"url":%q,"timeout":"1m"}}]}`, destination.URL)
		code, body := r.request("PUT", "/v1/channels/orders", "application/json", strings.NewReader(channel))
		require.Less(t, code, 300, body)
		code, body = r.request("POST", "/v1/channels/orders/events", "application/json", strings.NewReader("{}"))
		require.Equal(t, http.StatusOK, code, body)
		<-attempted

		stopped := time.Now()
		r.stop()
		require.NoError(t, r.wait())
		require.LessOrEqual(t, time.Since(stopped), drain)
	})
}

func TestEmittersOnASmallNodeShareASmallerBudgetAndATurnstile(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var emitters owner.Deps
		n := runNodeWith(t, single(t), func(o *Options) {
			o.Host.MemoryBytes = 896 << 20
			o.interceptDispatch = func(_ *Node, deps *owner.Deps, _ *routing.Deps) { emitters = *deps }
		}).awaitReady()
		n.stop()
		require.NoError(t, n.wait())

		require.Equal(t, budget.New(128<<20).Attempts.Limit(), emitters.Budget.Attempts.Limit())
		require.NotNil(t, emitters.Turnstile)
		require.Contains(t, n.log.String(), `delivery_memory="128 MiB"`)
	})
}

func TestNonMemberSaysHowToJoin(t *testing.T) {
	s := cluster.Status{NodeID: "n9", Outside: true}
	require.EqualError(t, notReadyReason(s, false), "n9 is not a member yet: penstock cluster join n9")
	s.Outside = false
	require.EqualError(t, notReadyReason(s, false), "no leader is known")
	s.Leader, s.Ready = "n1", true
	require.NoError(t, notReadyReason(s, true))
}

func TestADirectoryInUseIsRejected(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		cfg := single(t)
		r := start(t, cfg)
		second := cfg
		second.Node.HTTP, second.Node.Raft, second.Node.Gossip = bubble.FreeAddr(t), bubble.FreeAddr(t), bubble.FreeAddr(t)
		err := Run(context.Background(), second, quiet(t))
		require.Equal(t, datadir.ExitInUse, ExitCode(err), "%v", err)
		r.stop()
		require.NoError(t, r.wait())
	})
}

func TestPortInUseFailsTheStartAndReleasesEverything(t *testing.T) {
	cfg := single(t)
	cfg.Node.Debug = bubble.FreeAddr(t)

	for key, addr := range map[string]string{
		"node.http": cfg.Node.HTTP, "node.raft": cfg.Node.Raft, "node.gossip": cfg.Node.Gossip, "node.debug": cfg.Node.Debug,
	} {
		l, err := net.Listen("tcp", addr)
		require.NoError(t, err)
		err = Run(context.Background(), cfg, quiet(t))
		require.EqualError(t, err, key+": "+addr+" is in use by another process")
		require.Equal(t, 1, ExitCode(err))
		require.NoError(t, l.Close())
	}

	r := start(t, cfg) // the lock, the ports and the files are free
	r.stop()
	require.NoError(t, r.wait())
}

// opened is a node whose parts are open and that serves nothing.
func opened(t *testing.T, cfg config.Config) *Node {
	n, err := open(t.Context(), cfg, quiet(t).withDefaults(cfg))
	require.NoError(t, err)
	return n
}

// A failed listener stops the node, but accepted requests still finish.
func TestAFailedListenerIsDrainedLikeASignal(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		cfg := single(t)
		broken := errors.New("too many open files, for good")
		err := runNodeWith(t, cfg, func(o *Options) { o.Network = failingPort{o.Network, cfg.Node.HTTP, broken} }).wait()
		require.ErrorIs(t, err, broken)
		require.Equal(t, 1, ExitCode(err))
		require.FileExists(t, filepath.Join(cfg.Node.DataDir, cleanStopName), "nothing was left undone")
	})
}

// failingPort is a network whose listener at one address accepts nothing.
type failingPort struct {
	vnet.Network
	address string
	err     error
}

func (f failingPort) Listen(config net.ListenConfig, address string) (net.Listener, error) {
	l, err := f.Network.Listen(config, address)
	if err != nil || address != f.address {
		return l, err
	}
	return &failing{Listener: l, err: f.err}, nil
}

type failing struct {
	net.Listener
	err error
}

func (f *failing) Accept() (net.Conn, error) { return nil, f.err }

func TestADrainThatCannotCommitOutcomesFailsWithoutAMarker(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		cfg := single(t)
		cfg.Drain = spec.Duration(50 * time.Millisecond)
		n := opened(t, cfg)

		never := make(chan struct{})
		err := n.drain(nil, func() {}, never)
		require.Equal(t, datadir.ExitDrainFailed, ExitCode(err))
		require.ErrorContains(t, err, "commit known outcomes")
		require.NoFileExists(t, filepath.Join(cfg.Node.DataDir, cleanStopName))

		lock, err := datadir.On(nil, cfg.Node.DataDir).Lock()
		require.NoError(t, err, "the directory is still unlocked")
		require.NoError(t, lock.Unlock())
	})
}

func TestADrainBeforeTheNodeIsReadyIsClean(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		cfg := single(t)
		cfg.WAL.Storage, cfg.Cluster.Seeds = config.StorageClustered, []string{cfg.Node.Gossip, bubble.FreeAddr(t)} // a peer that never comes

		ctx, cancel := context.WithCancel(context.Background())
		done := make(chan error, 1)
		opts := quiet(t)
		opts.GossipKeys = [][]byte{gossip.NewKey()}
		go func() { done <- Run(ctx, cfg, opts) }()

		require.Eventually(t, func() bool {
			resp, err := bubble.Client(t).Get("http://" + cfg.Node.HTTP + "/readyz")
			if err != nil {
				return false
			}
			defer resp.Body.Close()
			return resp.StatusCode == 503
		}, 10*time.Second, 10*time.Millisecond)

		cancel()
		select {
		case err := <-done:
			require.NoError(t, err)
		case <-time.After(20 * time.Second):
			require.Fail(t, "the node did not stop")
		}

		require.FileExists(t, filepath.Join(cfg.Node.DataDir, cleanStopName))
	})
}

// The marker says that no work is left, so the node writes it after closing everything. The node must still hold the
// directory then, because the next process removes the marker when it takes the lock.
func TestMarkerIsWrittenBeforeTheDirectoryIsUnlocked(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		cfg := single(t)
		n := opened(t, cfg)

		require.NoError(t, n.closeParts())
		_, err := datadir.On(nil, cfg.Node.DataDir).Lock()
		require.Error(t, err, "closed, and still locked")
		require.NoFileExists(t, filepath.Join(cfg.Node.DataDir, cleanStopName))

		require.NoError(t, n.leave(nil, nil))
		next := storage.New(cfg, storage.Host{}, n.log, nil)
		require.NoError(t, next.Claim())
		require.True(t, next.CleanStart)
		require.NoError(t, next.Unlock())
	})
}

func TestExitCodesIdentifyTheCause(t *testing.T) {
	for _, c := range []struct {
		err  error
		code int
	}{
		{nil, 0},
		{errors.New("x"), 1},
		{datadir.ExitDuring(datadir.ExitDrainFailed, "drain failed", errors.New("x")), 14},
		{fmt.Errorf("wrapped: %w", &datadir.ExitError{Code: datadir.ExitDisk, Err: errors.New("x")}), 10},
		{startError("data directory", &datadir.ExitError{Code: datadir.ExitInUse, Err: datadir.ErrInUse}), 12},
		{startError("cluster", fmt.Errorf("x: %w", &datadir.ExitError{Code: datadir.ExitForeign, Err: datadir.ErrWiped})), 11},
		{startError("log", fmt.Errorf("x: %w", formats.ErrOtherVersion)), 13},
		{startError("state", errors.New("x")), 1},
		{startError("state", fmt.Errorf("x: %w", &fsm.ErrTooNew{Version: 9})), 13},
		{startError("state", &os.PathError{Op: "read", Path: "fsm.db", Err: syscall.EIO}), 10},
		{startError("log", &os.PathError{Op: "open", Path: "wal", Err: syscall.EROFS}), 10},
		{startError("dead letters", fmt.Errorf("x: %w", dlq.ErrForeign)), 11},
		{errors.Join(errors.New("serve HTTP"), datadir.ExitDuring(datadir.ExitDrainFailed, "drain failed", errors.New("x"))), 14},
	} {
		require.Equal(t, c.code, ExitCode(c.err), "%v", c.err)
	}
}

// sharedBuffer can be read while a node writes to it.
type sharedBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *sharedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *sharedBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}
