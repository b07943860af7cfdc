package main

import (
	"context"
	"fmt"
	"io"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"penstock/cluster/clock"
	"penstock/internal/spec"
	"penstock/internal/testkit/simnet"
	"penstock/internal/vfs/errfs"
	"penstock/internal/vfs/memfs"
	"penstock/jepsen/client"
	"penstock/jepsen/history"
	"penstock/node"
	"penstock/node/config"
	"penstock/node/storage"
	"penstock/node/storage/backup/chain"
	"penstock/node/storage/retention"
)

// The directories of a machine. They share one volume, but a lost disk takes only dataDir.
const (
	dataDir   = "/data"
	deadDir   = "/dead-letters"
	filesDir  = "/files"
	diskBytes = 1 << 30
	// maxOpen is dead_letter.max_open in a plan with a flood. In other plans a busy channel could reach it by itself.
	maxOpen = 12000
)

// host is one machine, with a supervisor that starts its node again a second after each exit. An exit is a violation
// unless a step allows its code. A real supervisor gives up after the codes 11, 13 and 15, so only a step in which an operator
// replaces or rejoins the node may allow those.
//
// Goroutines cannot be killed. So a crash cuts the process off from the network, and hands a copy of its disk to the
// next one. The old process is told to stop, and nothing that it does from then on has an effect.
type host struct {
	run  *run
	name string
	ip   netip.Addr

	wallOffset  atomic.Int64
	everDamaged atomic.Bool // a step has damaged the checkpoint of one of its processes
	everWiped   atomic.Bool // a step has emptied its data directory
	diskFaults

	mu       sync.Mutex // never held while waiting
	id       string     // of the node; it changes with a new disk
	disk     *memfs.FS
	flipped  []int // offsets of the bytes that steps changed in segments, since the last wipe
	capacity int64
	process  *process // nil while the node is down
	holds    int      // faults that keep it down
	booted   time.Time
	allowed  map[int]int // exit codes that faults explain
}

// process is one run of a node.
type process struct {
	host    *host
	network *simnet.Process
	stop    context.CancelFunc // SIGTERM
	hurry   chan struct{}
	life    context.Context // ends with the process
	end     context.CancelFunc

	damaged     atomic.Bool // a step has damaged its checkpoint
	knowsDamage atomic.Bool // a snapshot has met that damage, and the finding is due

	pinned    bool       // it has cluster.max_feature_level
	encryptTo []string   // its backup.encrypt_to
	clone     *cloneView // set if it runs on a copy of a disk, and has no host
}

func newHost(r *run, i int) *host {
	name := fmt.Sprint("n", i+1)
	return &host{
		run:      r,
		name:     name,
		id:       name,
		ip:       nodeIP(i),
		disk:     memfs.New(),
		capacity: diskBytes,
		booted:   time.Now(),
		allowed:  map[int]int{},
	}
}

// nodeIP is on loopback, from where a node without tokens takes an operator's requests.
func nodeIP(i int) netip.Addr { return netip.AddrFrom4([4]byte{127, 0, 0, byte(11 + i)}) }

func (h *host) config() config.Config {
	p := h.run.plan

	c := config.Default()
	c.Node.ID, c.Node.DataDir = h.id, dataDir
	c.Node.HTTP = h.ip.String() + ":7070"
	c.Node.Raft = h.ip.String() + ":7071"
	c.Node.Gossip = h.ip.String() + ":7072"
	c.Node.SQS = h.ip.String() + ":" + client.PortSQS
	c.Auth.AllowAnonymous = true

	c.WAL.SegmentBytes = 1 << 20
	c.WAL.MaxBytes = 512 << 20
	if p.MaxAge > 0 {
		c.WAL.MaxAge = spec.Duration(p.MaxAge)
	}
	c.WAL.Scrub = spec.Duration(p.stretched(20 * time.Second))

	c.Cluster.SnapshotBytes = 2 << 20
	c.DeadLetter.Directory = deadDir + "/" + h.id
	c.DeadLetter.MaxBytes = 256 << 20
	c.DeadLetter.Scan = spec.Duration(p.Scan)
	h.run.backups.configure(&c.Backup)

	if newDice(p.Seed + 2).oneIn(2) {
		c.Limits.DeliveryMemory = 16 << 20 // the least allowed, so that emitters compete for it
	}
	if h.run.pinned() {
		c.Cluster.MaxFeatureLevel = pinnedLevel
	}
	if p.Flood {
		c.DeadLetter.MaxOpen = maxOpen
	}
	if p.Tight {
		c.WAL.MaxBytes = 12 << 20
	}

	switch {
	case p.Bucket:
		c.WAL.Storage, c.WAL.S3.Bucket = config.StorageS3, "sim"
	case p.Nodes == 1:
		c.WAL.Storage = config.StorageDisk
	default:
		for i := range p.Nodes {
			c.Cluster.Seeds = append(c.Cluster.Seeds, nodeIP(i).String()+":7072")
		}
	}
	return c
}

// sizes are small in three seeds of four, because a run has too little data to fill a real part, page or carry command.
func (h *host) sizes() node.Sizes {
	if newDice(h.run.plan.Seed + 1).oneIn(4) {
		return node.Sizes{}
	}
	return node.Sizes{
		Backup: chain.Sizes{
			PartBytes: 64 << 10,
			LogBytes:  96 << 10,
		},
		Carry: retention.CarrySizes{
			List:   8,
			Events: 16,
		},
		MovePageEvents: 3,
	}
}

// memory returns 0 for a machine that has plenty.
func (h *host) memory() int64 {
	if h.run.plan.overtakes() {
		return scantMemory
	}
	return 0
}

func (h *host) clock() clock.Source {
	booted := h.booted
	return clock.Source{
		Wall:      func() time.Time { return time.Now().Add(time.Duration(h.wallOffset.Load())) },
		SinceBoot: func() time.Duration { return time.Since(booted) },
		Boot:      fmt.Sprint(h.name, booted.UnixNano()),
	}
}

// start runs the node in a new simulated process. It does nothing if the node is already running, or a fault keeps it down.
func (h *host) start() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.process != nil || h.holds > 0 {
		return
	}

	ctx, stop := context.WithCancel(context.Background())
	p := &process{host: h, network: h.run.net.Start(h.ip), stop: stop, hurry: make(chan struct{})}
	p.life, p.end = context.WithCancel(context.Background())
	h.process = p
	h.disk.SetCapacity(h.capacity)

	cfg := h.config()
	opts := node.Options{
		Logger:     h.run.logs.of(h.name, p.life),
		Stdout:     io.Discard,
		Hurry:      p.hurry,
		GossipKeys: [][]byte{make([]byte, 32)},
		Fatal:      p.exit,
		Host: storage.Host{
			FS:           errfs.Wrap(h.disk, p.beforeDisk),
			Clock:        h.clock(),
			Bucket:       bucketClient{h.run.bucket, p},
			BackupBucket: bucketClient{h.run.backups.store, p},
			MemoryBytes:  h.memory(),
		},
		Network: p.network,
		Plugins: p.startPlugin,
		Sizes:   h.sizes(),

		OmitProcessMetrics: true,
	}

	p.pinned = cfg.Cluster.MaxFeatureLevel != 0
	p.encryptTo = cfg.Backup.EncryptTo
	h.run.note(history.Fault{Phase: history.Started, Targets: []string{h.name}, Wall: time.Now().UnixNano()})

	go func() {
		err := node.Run(ctx, cfg, opts)
		p.exit(node.ExitCode(err), err)
	}()
}

// exit is called when the node ends by itself.
func (p *process) exit(code int, err error) {
	h := p.host
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.process != p {
		return
	}

	h.kill(fmt.Sprintf("exit code %d: %v", code, err))
	h.run.reach(exitStates[code])
	if h.allowed[code] == 0 {
		h.run.violation(h.name, "it ended by itself with exit code %d: %v", code, err)
	}

	time.AfterFunc(time.Second, h.start)
}

// kill simulates SIGKILL. The caller holds mu.
func (h *host) kill(why string) {
	if p := h.process; p != nil {
		p.network.Kill()
		h.abandon(p, why)
		h.disk = h.disk.Fork()
	}
}

// cutPower simulates a power failure, which ends the node's process. Each unsynced sector survives with probability keep.
// The caller holds mu.
func (h *host) cutPower(seed uint64, keep float64) {
	if p := h.process; p != nil {
		p.network.PowerOff()
		h.abandon(p, "power cut")
	}

	h.disk = h.disk.CrashClone(seed, keep)
	h.booted = time.Now()
}

func (h *host) abandon(p *process, why string) {
	h.process = nil
	p.end()

	// Stop the old process only after its disk has been copied, so that its drain changes nothing.
	time.AfterFunc(time.Nanosecond, func() {
		p.stop()
		close(p.hurry)
	})
	h.run.note(history.Fault{Phase: history.Exited, Targets: []string{h.name}, Detail: why})
}

// hold keeps the node from starting until release, and calls do with mu held.
func (h *host) hold(do func()) (release func()) {
	h.locked(func() { h.holds++; do() })
	return h.release
}

// release ends one hold, and starts the node unless another one keeps it down.
func (h *host) release() {
	h.locked(func() { h.holds-- })
	h.start()
}

// killAndStart kills the node, and starts it again at once.
func (h *host) killAndStart() { h.hold(func() { h.kill("killed") })() }

// allow accepts these exit codes until end is called.
func (h *host) allow(codes ...int) (end func()) {
	add := func(n int) {
		for _, code := range codes {
			h.locked(func() { h.allowed[code] += n })
		}
	}

	add(1)
	return func() { add(-1) }
}

func (h *host) locked(f func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	f()
}

// running returns the node's process, or nil while the node is down.
func (h *host) running() (p *process) {
	h.locked(func() { p = h.process })
	return p
}

func (h *host) nodeID() (id string) {
	h.locked(func() { id = h.id })
	return id
}
