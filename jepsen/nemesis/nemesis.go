//go:build linux

package nemesis

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"penstock/jepsen/control"
	"penstock/jepsen/history"
)

// Env holds the dependencies of faults.
type Env struct {
	Cluster *control.Cluster
	Clock   history.Clock
	Log     func(history.Fault)

	// Leader names the host of the present leader, "" when none is known.
	Leader func() string
	// Healthy returns when every node runs, is ready and has caught up, or with an error when ctx ends.
	Healthy func(ctx context.Context) error

	// Destination sets the mode of an emitter's destination. Failures counts its failed attempts so far.
	Destination func(ctx context.Context, emitter, mode string) error
	Failures    func(ctx context.Context, emitter string) (int, error)
	Emitters    []string // webhook emitters
	// Owner returns the host that owns an emitter. It does not ask the node named by not.
	Owner func(ctx context.Context, emitter, not string) (host string, err error)

	// Join and Remove change the membership; they are how a lost disk comes back under a new id.
	Join   func(ctx context.Context, id string) error
	Remove func(ctx context.Context, id string) error
	// Evict removes a node also when no voter is left to spare; Demote takes its vote likewise.
	Evict  func(ctx context.Context, id string) error
	Demote func(ctx context.Context, id string) error
	// HistoryShared returns when no member has history that all others lack, or with an error when ctx ends.
	HistoryShared func(ctx context.Context) error

	// Snapshot makes one node take a snapshot; Transfer hands the leadership to the node with this id.
	Snapshot func(ctx context.Context, host string) error
	Transfer func(ctx context.Context, id string) error
	// First is the lowest index in a node's log.
	First func(ctx context.Context, host string) (uint64, error)
	// Applied returns the highest index that any node has applied.
	Applied func() uint64

	// HoldWriters keeps the writers from starting new requests, or lets them go on.
	HoldWriters func(held bool)
	// Write sends one event to a node until the node acknowledges it or ctx ends. The history records it.
	Write func(ctx context.Context, host string) error

	// Progress returns once a node has acknowledged new events and the emitters have caught up with them, or with an error
	// when ctx ends. A degraded cluster gets ProgressTimeout for that.
	Progress        func(ctx context.Context, host string) error
	ProgressTimeout time.Duration

	// Date returns a node's wall clock, from its HTTP Date header.
	Date   func(ctx context.Context, host string) (time.Time, error)
	TmpDir string // for traces

	mu      sync.Mutex
	claimed map[string]bool
	failed  map[string]bool // emitters whose destinations fail by some action

	// member is held by the fault that is changing the membership. Changing two of three nodes at once would leave no
	// majority.
	member sync.Mutex
	// clockSteps counts the steps of the clocks so far.
	clockSteps atomic.Int64
}

// claim reserves nodes for one fault, so that no two act on the same process or volume. want is a preferred
// host.
func (e *Env) claim(r *rand.Rand, n int, want string) []*control.Node {
	e.mu.Lock()
	defer e.mu.Unlock()

	if e.claimed == nil {
		e.claimed = map[string]bool{}
	}

	var free []*control.Node
	for _, node := range e.Cluster.Nodes() {
		if !e.claimed[node.Host] {
			free = append(free, node)
		}
	}
	if len(free) < n {
		return nil
	}

	r.Shuffle(len(free), func(i, j int) { free[i], free[j] = free[j], free[i] })
	slices.SortStableFunc(free, func(a, b *control.Node) int { return rank(a.Host == want) - rank(b.Host == want) })
	for _, node := range free[:n] {
		e.claimed[node.Host] = true
	}
	return free[:n]
}

// seize reserves an emitter's destination for one action. It returns false if another action has it.
func (e *Env) seize(emitter string) bool {
	e.mu.Lock()
	defer e.mu.Unlock()

	if e.failed == nil {
		e.failed = map[string]bool{}
	}
	if e.failed[emitter] {
		return false
	}
	e.failed[emitter] = true
	return true
}

func (e *Env) failing(emitter string) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.failed[emitter]
}

func (e *Env) free(emitter string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.failed, emitter)
}

func rank(first bool) int {
	if first {
		return 0
	}
	return 1
}

func (e *Env) release(nodes []*control.Node) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, n := range nodes {
		delete(e.claimed, n.Host)
	}
}

// Action is one activation of one kind.
type Action struct {
	*Env
	ID     int
	Kind   string
	Window int
	Nodes  []*control.Node // claimed
	Rand   *rand.Rand
	Hold   time.Duration // the time between begin and end, which the plan decides
	undo   []func(context.Context) error

	withdraw []func() // withdraws the exit codes that the action allowed
}

func (a *Action) log(phase, format string, args ...any) {
	var targets []string
	for _, n := range a.Nodes {
		targets = append(targets, n.Host)
	}

	a.Env.Log(history.Fault{
		T:       a.Clock.Now(),
		Phase:   phase,
		ID:      a.ID,
		Kind:    a.Kind,
		Window:  a.Window,
		Targets: targets,
		Detail:  fmt.Sprintf(format, args...),
	})
}

func (a *Action) confirm(format string, args ...any) { a.log(history.Confirmed, format, args...) }

// allow lets a node's process end by itself with these exit codes until the action is over and, where it did
// damage, healed.
func (a *Action) allow(n *control.Node, codes ...int) {
	a.withdraw = append(a.withdraw, n.Allow(codes...))
}

// later registers a function that undoes a step. These functions run in reverse order.
func (a *Action) later(f func(context.Context) error) { a.undo = append(a.undo, f) }

// Fault describes one kind of fault.
type Fault struct {
	Name string
	// What it does and how it is confirmed, for `jepsen list` and the README.
	What, Confirmed string

	// Nodes is the number of nodes to claim, or -1 for all, -2 for a minority and -3 for a majority.
	Nodes int
	// Leader prefers the leader as target in about half of the activations.
	Leader bool

	// Alone means that no other fault runs in the same window. Damage also waits for a healthy cluster before and after.
	Alone, Damage bool
	// Degrades means that it begins on a healthy cluster, and lasts until that has made progress. Every node must work again
	// afterwards. The group "mixed" excludes it.
	Degrades bool
	// Clocks means that it needs per-node wall clocks, so mixes exclude it.
	Clocks bool
	// Idle means that it holds the writers, so the group "mixed" excludes it.
	Idle bool

	// Long means that it lasts for most of a window, and Repeat that it may run several times in one.
	Long, Repeat bool

	// Bound overrides beginTimeout as the time limit for begin.
	Bound time.Duration

	begin func(ctx context.Context, a *Action) error
	end   func(ctx context.Context, a *Action) error // before the undo steps; may be nil
}

// Kinds lists every fault, by the order of the README.
func Kinds() []Fault {
	return slices.Concat(processFaults(), powerFaults(), networkFaults(), diskFaults(), damageFaults(), destinationFaults(), ownerFaults(), memberFaults(), clockFaults(), degradedFaults())
}

// Find returns the fault of a name.
func Find(name string) (Fault, bool) {
	i := slices.IndexFunc(Kinds(), func(f Fault) bool { return f.Name == name })
	if i < 0 {
		return Fault{}, false
	}
	return Kinds()[i], true
}

// Groups are names for several kinds.
func Groups() map[string][]string {
	groups := map[string][]string{"all": nil, "crash": nil, "network": nil, "disk": nil, "damage": nil}
	for _, f := range Kinds() {
		groups["all"] = append(groups["all"], f.Name)
		if !f.Damage && !f.Clocks && !f.Idle && !f.Degrades {
			groups["mixed"] = append(groups["mixed"], f.Name)
		}
	}

	for group, kinds := range map[string][]Fault{
		"crash":    slices.Concat(processFaults(), powerFaults()),
		"network":  networkFaults(),
		"disk":     diskFaults(),
		"damage":   damageFaults(),
		"degraded": degradedFaults(),
	} {
		for _, f := range kinds {
			groups[group] = append(groups[group], f.Name)
		}
	}
	return groups
}

// Expand turns a list of kinds and groups into kinds, without duplicates.
func Expand(names []string) ([]string, error) {
	var kinds []string
	for _, name := range names {
		members, ok := Groups()[name]
		if _, isKind := Find(name); isKind {
			members, ok = []string{name}, true
		}
		if !ok && name != "none" && name != "" {
			return nil, fmt.Errorf("no nemesis is named %q; `jepsen list` shows them", name)
		}

		for _, m := range members {
			if !slices.Contains(kinds, m) {
				kinds = append(kinds, m)
			}
		}
	}
	return kinds, nil
}
