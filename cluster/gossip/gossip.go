package gossip

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
)

// Config configures gossip. All fields except Changed and Confirmed are required.
type Config struct {
	Self    Meta
	Label   string // streams and packets under another label are dropped; at most 255 bytes
	Keys    *Keyring
	Packets net.PacketConn // UDP on the gossip port; Close closes it
	Dial    func(ctx context.Context, addr string) (net.Conn, error)

	// Advertise returns the address that other nodes send to.
	Advertise func() (netip.AddrPort, error)

	// Allow returns an error to reject another node's metadata.
	Allow func(Meta) error

	// Confirmed reports whether this incarnation of the node has sent a hello. Forged nodes cannot crowd such a node out.
	Confirmed func(Meta) bool

	// Changed is called when a node joins, leaves or changes. It must not block.
	Changed func()
	Logger  *slog.Logger
}

// State is a node's health according to gossip.
type State string

// The states of a node. Left means that it announced its shutdown.
const (
	Alive State = "alive"
	Dead  State = "dead"
	Left  State = "left"
)

// Node is one node as gossip sees it.
type Node struct {
	Meta
	Addr  string // host:port of its gossip port
	State State
	Since time.Time // when the state began
}

// forgetAfter is how long a node that died or left is shown.
const forgetAfter = 24 * time.Hour

// maxNodes limits the known nodes. A packet needs no certificate, so anyone with the key can invent nodes.
const maxNodes = 256

// Gossip is this node's memberlist instance. It is safe for concurrent use.
type Gossip struct {
	cfg   Config
	trans *transport
	list  *memberlist.Memberlist

	leaving atomic.Bool

	mu     sync.Mutex
	byName map[string]Node
}

// Start starts gossip without contacting any node. The caller must call Close.
func Start(cfg Config) (*Gossip, error) {
	g := &Gossip{cfg: cfg, byName: map[string]Node{}, trans: newTransport(cfg)}

	mc := memberlist.DefaultLANConfig()
	mc.Name = cfg.Self.name()
	mc.Label = cfg.Label
	mc.Transport = g.trans
	mc.Keyring = cfg.Keys.ring
	mc.Delegate = (*delegate)(g)
	mc.Events = (*delegate)(g)
	mc.Alive = (*delegate)(g)
	mc.Conflict = (*delegate)(g)
	mc.TCPTimeout = 5 * time.Second
	mc.EnableCompression = false // messages are short and mostly random
	mc.Logger = log.New(logWriter{cfg.Logger}, "", 0)

	var err error
	if g.list, err = memberlist.Create(mc); err != nil {
		g.trans.Shutdown()
		return nil, fmt.Errorf("start gossip: %w", err)
	}
	return g, nil
}

// Serve passes an incoming stream to memberlist, and returns when memberlist has finished with it.
func (g *Gossip) Serve(conn net.Conn) { g.trans.serve(conn) }

// Join exchanges the full state with the nodes at the addresses (IP:port).
func (g *Gossip) Join(addrs []string) error {
	if len(addrs) == 0 {
		return nil
	}
	_, err := g.list.Join(addrs)
	return err
}

// Nodes returns the newest incarnation of every known node, including this one, sorted by id.
func (g *Gossip) Nodes() []Node {
	g.mu.Lock()
	defer g.mu.Unlock()

	best := map[string]Node{}
	for name, n := range g.byName {
		if n.State != Alive && time.Since(n.Since) > forgetAfter {
			delete(g.byName, name)
			continue
		}
		if old, ok := best[n.ID]; !ok || newer(n, old) {
			best[n.ID] = n
		}
	}

	out := make([]Node, 0, len(best))
	for _, n := range best {
		out = append(out, n)
	}
	slices.SortFunc(out, func(a, b Node) int { return cmp.Compare(a.ID, b.ID) })
	return out
}

func newer(a, b Node) bool {
	if a.Incarnation != b.Incarnation {
		return a.Incarnation > b.Incarnation
	}
	return a.Since.After(b.Since)
}

// Node returns the node with the id, and reports whether it is known.
func (g *Gossip) Node(id string) (Node, bool) {
	for _, n := range g.Nodes() {
		if n.ID == id {
			return n, true
		}
	}
	return Node{}, false
}

// leaveTimeout limits each of the two broadcasts in Close.
const leaveTimeout = 500 * time.Millisecond

// Close announces the shutdown, waits at most a second for that, and stops gossip.
func (g *Gossip) Close() error {
	g.leaving.Store(true)
	if err := errors.Join(g.list.UpdateNode(leaveTimeout), g.list.Leave(leaveTimeout)); err != nil {
		g.cfg.Logger.Debug("gossip: could not announce the shutdown", "error", err)
	}
	return g.list.Shutdown()
}

func (g *Gossip) set(n *memberlist.Node, state State) {
	m, err := decodeMeta(n.Meta)
	if err != nil {
		return // NotifyAlive has already rejected it
	}

	g.mu.Lock()
	g.byName[n.Name] = Node{Meta: m, Addr: n.Address(), State: state, Since: time.Now()}
	g.mu.Unlock()

	if g.cfg.Changed != nil {
		g.cfg.Changed()
	}
}

// freeSpace forgets the node that stopped first, if a new name would exceed maxNodes. It fails if all are alive.
func (g *Gossip) freeSpace(name string) error {
	g.mu.Lock()
	defer g.mu.Unlock()

	if _, known := g.byName[name]; known || len(g.byName) < maxNodes {
		return nil
	}

	oldest := ""
	for other, n := range g.byName {
		if n.State != Alive && (oldest == "" || n.Since.Before(g.byName[oldest].Since)) {
			oldest = other
		}
	}
	if oldest == "" {
		return fmt.Errorf("gossip already knows %d live nodes", maxNodes)
	}

	delete(g.byName, oldest)
	return nil
}

// delegate receives memberlist's callbacks. It never calls memberlist, because some run under its lock.
type delegate Gossip

// NodeMeta implements memberlist.Delegate.
func (d *delegate) NodeMeta(int) []byte {
	self := d.cfg.Self
	self.Leaving = d.leaving.Load()
	return self.encode()
}

// NotifyMsg implements memberlist.Delegate; nodes send no messages this way.
func (d *delegate) NotifyMsg([]byte) {}

// GetBroadcasts implements memberlist.Delegate.
func (d *delegate) GetBroadcasts(int, int) [][]byte { return nil }

// LocalState implements memberlist.Delegate.
func (d *delegate) LocalState(bool) []byte { return nil }

// MergeRemoteState implements memberlist.Delegate.
func (d *delegate) MergeRemoteState([]byte, bool) {}

// NotifyAlive implements memberlist.AliveDelegate.
func (d *delegate) NotifyAlive(n *memberlist.Node) error {
	m, err := decodeMeta(n.Meta)
	if err != nil {
		return err
	}
	if n.Name != m.name() {
		return errors.New("the node's name does not match its metadata")
	}

	if n.Name == d.cfg.Self.name() && m.Directory == d.cfg.Self.Directory {
		return nil
	}
	if err := d.cfg.Allow(m); err != nil {
		return err
	}

	err = (*Gossip)(d).freeSpace(n.Name)
	if err != nil && d.cfg.Confirmed != nil && d.cfg.Confirmed(m) {
		return nil
	}
	return err
}

// NotifyJoin implements memberlist.EventDelegate.
func (d *delegate) NotifyJoin(n *memberlist.Node) { (*Gossip)(d).set(n, Alive) }

// NotifyUpdate implements memberlist.EventDelegate.
func (d *delegate) NotifyUpdate(n *memberlist.Node) { (*Gossip)(d).set(n, Alive) }

// NotifyLeave implements memberlist.EventDelegate.
func (d *delegate) NotifyLeave(n *memberlist.Node) {
	state := Dead
	if m, err := decodeMeta(n.Meta); err == nil && m.Leaving {
		state = Left
	}
	(*Gossip)(d).set(n, state)
}

// NotifyConflict implements memberlist.ConflictDelegate. Two processes on copies of one data directory cause
// a conflict. Allow counts it.
func (d *delegate) NotifyConflict(existing, other *memberlist.Node) {
	d.cfg.Logger.Error("gossip: the same node runs at two addresses; its data directory may have been copied",
		"peer", existing.Name, "address", existing.Address(), "other", other.Address())
}

// logWriter logs memberlist's lines at debug level. Package cluster logs the events that operators need.
type logWriter struct{ logger *slog.Logger }

// Write implements io.Writer.
func (w logWriter) Write(p []byte) (int, error) {
	w.logger.Debug(strings.TrimSpace(string(p)))
	return len(p), nil
}
