package e2e

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/sqsclient"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// build is one binary of penstock.
type build struct {
	path  string
	level uint64 // the highest feature level that it knows
}

func inspectBuild(t *testing.T, path string) build {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), path, "version", "-o", "json").Output()
	require.NoError(t, err)

	var version struct {
		Level uint64 `json:"feature_level"`
	}
	require.NoError(t, json.Unmarshal(out, &version))
	return build{path: path, level: version.Level}
}

// upgrade is a cluster of three nodes on its way from the previous build to the next.
type upgrade struct {
	*group
	previous, next build
	c              *client.Client
	sqs            map[*process]string // the address of each node's SQS port
	destination    *upgradeDestination
	load           *writers // nil while there is none

	channelFiles string          // the directory with the declarations of all channels that have work
	paused       map[string]bool // the emitters that the test has paused, as CHANNEL/EMITTER
	finishers    []func()        // one for each piece of work that was left behind
	watched      []watched
	firstEpochs  map[string]uint64 // by channel, the epoch of its first emitter before any event was sent
	mayBePruned  map[string]bool   // by channel; see noteMoves

	isRestored bool
	rounds     int // of everyday requests
}

// startUpgrade starts a cluster of the last release, which is to be upgraded to the binary under test.
func startUpgrade(t *testing.T) *upgrade {
	t.Helper()
	previous := os.Getenv("PENSTOCK_PREVIOUS")
	if previous == "" {
		systems.RunsWith(t, "test-upgrade")
	}
	t.Parallel()
	return startUpgradeBetween(t, previous, binary)
}

func startUpgradeBetween(t *testing.T, previous, next string) *upgrade {
	t.Helper()
	u := &upgrade{
		group:        &group{t: t},
		previous:     inspectBuild(t, previous),
		next:         inspectBuild(t, next),
		destination:  startUpgradeDestination(t),
		channelFiles: t.TempDir(),
		paused:       map[string]bool{},
		firstEpochs:  map[string]uint64{},
		mayBePruned:  map[string]bool{},
	}
	u.layOutCluster()
	u.startAll(u.previous)
	u.awaitLevel(u.previous.level)
	return u
}

// layOutCluster replaces the nodes with three that have no data, and don't run yet.
func (u *upgrade) layOutCluster() {
	u.group = newGroup(u.t, options{})
	u.c = u.client()
	u.sqs = map[*process]string{}
	for _, p := range u.nodes {
		u.sqs[p] = launch.FreeAddr(u.t)
	}
}

// start starts a node with a build and further variables, without waiting until it is ready.
func (u *upgrade) start(p *process, b build, env ...string) {
	p.Binary = b.path
	p.Env = append([]string{"PENSTOCK_NODE_SQS=" + u.sqs[p]}, env...)
	p.Start()
}

func (u *upgrade) startAll(b build, env ...string) {
	for _, p := range u.nodes {
		u.start(p, b, env...)
	}
	u.awaitReady()
}

func (u *upgrade) awaitReady() {
	for _, p := range u.nodes {
		p.WaitReady()
	}
}

// restart is one step of a rolling upgrade. Under load, the node misses some events while it is away.
func (u *upgrade) restart(p *process, b build, env ...string) {
	u.noteMoves()
	require.Zero(u.t, p.Terminate())
	u.awaitTraffic()
	u.start(p, b, env...)
	u.awaitReady()
}

func (u *upgrade) stopAll() {
	u.noteMoves()
	for _, p := range u.nodes {
		p.Signal(syscall.SIGTERM)
	}

	// The last nodes have nobody to hand their work to, and may say so with their exit code.
	for _, p := range u.nodes {
		require.Contains(u.t, []int{0, exitDrainFailed}, p.WaitExit())
	}
}

func (u *upgrade) killAll() {
	u.noteMoves()
	for _, p := range u.nodes {
		p.Kill()
	}
}

func (u *upgrade) snapshot(p *process) {
	wait.For(u.t, "a snapshot on "+p.ID, func() error { return p.Client().Snapshot(u.t.Context()) })
}

func (u *upgrade) makeLeader(p *process) {
	u.t.Helper()
	wait.For(u.t, p.ID+" to lead", func() error {
		if u.leader() == p {
			return nil
		}
		return fmt.Errorf("another node leads, and the transfer returned %v", u.c.Transfer(u.t.Context(), p.ID))
	})
	u.awaitTraffic()
}

// output runs the command line of a build against one address or several, and returns what it prints.
func (u *upgrade) output(b build, addresses []string, args ...string) ([]byte, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(u.t.Context(), b.path, append([]string{"--addr", strings.Join(addresses, ",")}, args...)...)
	cmd.Stderr = &stderr

	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("penstock %s: %w: %s%s", strings.Join(args, " "), err, out, &stderr)
	}
	return out, nil
}

// mustRun repeats a command until it succeeds, so the command must be safe to repeat.
func (u *upgrade) mustRun(b build, args ...string) {
	u.t.Helper()
	wait.For(u.t, "a command to succeed", func() error { return errorOf(u.output(b, u.addresses(), args...)) })
}

// running returns the build of the first node.
func (u *upgrade) running() build {
	if u.nodes[0].Binary == u.previous.path {
		return u.previous
	}
	return u.next
}

// checkSameState requires equal state hashes at one index, for which the load pauses.
func (u *upgrade) checkSameState() {
	u.t.Helper()
	if u.load != nil {
		u.load.pause.Lock()
		defer u.load.pause.Unlock()
	}

	wait.For(u.t, "all nodes to be at the same index", func() error {
		hashes := map[uint64][]string{}
		for _, p := range u.nodes {
			status, err := p.Client().Cluster(u.t.Context())
			if err != nil {
				return err
			}
			hashes[status.StateHash.Index] = append(hashes[status.StateHash.Index], status.StateHash.Hash)
		}

		// Fail at once on a difference, because later entries might hide it.
		for index, atIndex := range hashes {
			require.Len(u.t, slices.Compact(slices.Clone(atIndex)), 1, "the states differ at index %d: %v", index, atIndex)
		}
		if len(hashes) > 1 {
			return fmt.Errorf("hashes by index: %v", hashes)
		}
		return nil
	})
}

// raisesLevel is false between a release and the first change that needs a new level.
func (u *upgrade) raisesLevel() bool { return u.next.level > u.previous.level }

func (u *upgrade) levelOn(p *process) uint64 { return uint64(p.metric("penstock_fsm_feature_level")) }

// checkLevelIsStill covers the whole time up to now, because a level never falls.
func (u *upgrade) checkLevelIsStill(level uint64) {
	u.t.Helper()
	for _, p := range u.nodes {
		require.Equal(u.t, level, u.levelOn(p), "the feature level on %s", p.ID)
	}
}

// awaitLevel waits until every node is at the level, and no longer warns that it is held back.
func (u *upgrade) awaitLevel(level uint64) {
	u.t.Helper()
	for _, p := range u.nodes {
		wait.For(u.t, fmt.Sprint("feature level ", level, " on ", p.ID), func() error {
			if got := u.levelOn(p); got != level {
				return fmt.Errorf("it is %d", got)
			}

			status, err := p.Client().Status(u.t.Context(), 1)
			if slices.ContainsFunc(status.Findings, func(f apitype.Finding) bool { return f.Kind == "feature-level-held" }) {
				return fmt.Errorf("findings: %+v", status.Findings)
			}
			return err
		})
	}
}

// awaitLevelWarning waits until the previous build's command line shows why the level is held back, if it asks that node.
func (u *upgrade) awaitLevelWarning(p *process, cause string) {
	u.t.Helper()
	if !u.raisesLevel() {
		return
	}

	wait.For(u.t, "the warning of the held level on "+p.ID, func() error {
		out, err := u.output(u.previous, []string{p.HTTP}, "status")
		if err != nil {
			return err
		}
		unwrapped := strings.Join(strings.Fields(string(out)), " ")
		return mustContain(unwrapped, cause)
	})
}

func mustContain(text, part string) error {
	if !strings.Contains(text, part) {
		return fmt.Errorf("%q is not in %q", part, text)
	}
	return nil
}

const (
	loadChannel = "load"
	loadHook    = loadChannel + "/hook"
)

// startLoad starts producers that keep sending to all nodes, each with an order key of its own.
func (u *upgrade) startLoad() {
	const producers, eventsPerRequest = 2, 5

	emitter := u.webhook(loadHook, `"batch":{"events":500,"linger":"50ms"}`)
	spec := declareChannel(loadChannel, `"semantics":"at-least-once","order":"key","key_from":["/writer"]`, emitter)
	wait.For(u.t, "the channel for the load", func() error {
		return errorOf(u.c.PutChannel(u.t.Context(), loadChannel, []byte(spec), client.PutOptions{}))
	})

	load := startWriters(u.t, loadChannel, u.addresses(), producers, eventsPerRequest)
	u.t.Cleanup(func() { load.halt() })
	u.load = load
	u.awaitTraffic()
}

// awaitTraffic waits until the cluster has accepted some more of the load, if there is any.
func (u *upgrade) awaitTraffic() {
	const events = 100
	if u.load != nil {
		u.load.waitAcks(events)
	}
}

// stopLoad checks that every acknowledged event is stored once, and was delivered in the order of its key.
func (u *upgrade) stopLoad() {
	u.awaitTraffic()
	acked := u.load.halt()
	u.load = nil

	waitDelivered(u.t, u.c, loadChannel)
	checkStored(u.t, u.group, loadChannel, acked)

	// An event may arrive again after a restart, but must never arrive before its predecessor.
	arrived := map[string]int{}
	for _, e := range u.destination.accepted(loadHook) {
		require.LessOrEqual(u.t, e.N, arrived[e.Writer], "an event of %s has overtaken another", e.Writer)
		arrived[e.Writer] = max(arrived[e.Writer], e.N+1)
		delete(acked, fmt.Sprint(e.Writer, "-", e.N))
	}
	require.Empty(u.t, acked, "acknowledged events were not delivered")
}

// queue returns a client for a queue. It calls the first node.
func (u *upgrade) queue(name string) sqsclient.Client {
	return sqsclient.Client{HTTP: http.DefaultClient, URL: "http://" + u.sqs[u.nodes[0]], Queue: name}
}
