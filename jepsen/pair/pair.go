//go:build linux

// Package pair runs two nodes with wal.storage: s3 and an S3 server on loopback. Each node reaches the server
// through a proxy of its own, which injects faults and records the log objects. It needs no root.
package pair

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"penstock/internal/testkit/launch"
	"penstock/jepsen/control"
	"penstock/jepsen/history"
	"penstock/jepsen/oracle"
)

// ExitFenced is the exit code of an active node that finds a successor.
const ExitFenced = 16

// NameVariable holds a node's name. Webhooks send it, because both nodes have the same address.
const NameVariable = "PENSTOCK_SECRET_NODE"

const bucketName, accessKey, secretKey = "events", "jepsen", "jepsen-secret"

// Options describe a pair.
type Options struct {
	Binary, Server    string // the programs penstock and versitygw
	DataDir, LogDir   string
	Objects           string // the file that receives each stored log object
	Segment, Snapshot string // wal.segment_bytes and cluster.snapshot_bytes
	Trailing          int
	Env               []string
	KeepDisks         bool // otherwise each start is on an empty disk
	// IgnoreConditions plants a bug in the store: in mode NoHead, a PUT whose condition fails gets 200.
	IgnoreConditions bool
	// Exited is called for each end of a node's process.
	Exited func(node string, e control.Exit, expected bool)
}

// Pair is the two nodes and their store.
type Pair struct {
	Nodes   []*Node
	server  *control.Process
	objects *history.Writer[oracle.Object]
}

// Node is one node of a Pair.
type Node struct {
	*control.Process
	Proxy            *Proxy
	URL, DeadLetters string

	disk     string
	keepDisk bool
}

// Open starts the store, and prepares the nodes. The caller must close the result, even after an error.
func Open(o Options) (*Pair, error) {
	p := &Pair{}
	store := filepath.Join(o.DataDir, "store")
	addrs, err := launch.FreeAddrs(3)
	if err := errors.Join(err, os.MkdirAll(filepath.Join(store, bucketName), 0o755)); err != nil {
		return p, err
	}

	if p.objects, err = history.Create[oracle.Object](o.Objects); err != nil {
		return p, err
	}

	p.server = control.NewProcess("store", "", filepath.Join(o.LogDir, "store.txt"), nil,
		[]string{o.Server, "-p", addrs[0], "-a", accessKey, "-s", secretKey, "-q", "--keep-alive", "posix", store})
	if err := p.server.Start(); err != nil {
		return p, fmt.Errorf("%w (make bin/versitygw builds it)", err)
	}

	for i, name := range []string{"n1", "n2"} {
		p.Nodes = append(p.Nodes, newNode(o, name, addrs[i+1], newProxy(name, addrs[0], p.objects, o.IgnoreConditions)))
	}
	return p, nil
}

func newNode(o Options, name, addr string, proxy *Proxy) *Node {
	disk := filepath.Join(o.DataDir, name)
	n := &Node{
		Proxy:       proxy,
		URL:         "http://" + addr,
		DeadLetters: filepath.Join(disk, "dead-letters"),
		disk:        disk,
		keepDisk:    o.KeepDisks,
	}

	env := []string{
		"AWS_ACCESS_KEY_ID=" + accessKey, "AWS_SECRET_ACCESS_KEY=" + secretKey, "AWS_SESSION_TOKEN=", "AWS_PROFILE=",
		"AWS_REGION=us-east-1", "AWS_EC2_METADATA_DISABLED=true", NameVariable + "=" + name,
		"PENSTOCK_NODE_ID=" + name, "PENSTOCK_NODE_HTTP=" + addr, "PENSTOCK_NODE_DEBUG=127.0.0.1:0",
		"PENSTOCK_NODE_DATA_DIR=" + filepath.Join(disk, "data"), "PENSTOCK_DEAD_LETTER_DIRECTORY=" + n.DeadLetters,
		"PENSTOCK_CLUSTER_NAME=jepsen", "PENSTOCK_CLUSTER_SNAPSHOT_BYTES=" + o.Snapshot,
		"PENSTOCK_WAL_STORAGE=s3", "PENSTOCK_WAL_SEGMENT_BYTES=" + o.Segment, "PENSTOCK_WAL_S3_FLUSH=25ms",
		"PENSTOCK_WAL_S3_BUCKET=" + bucketName, "PENSTOCK_WAL_S3_ENDPOINT=" + proxy.web.URL,
	}
	if o.Trailing > 0 {
		env = append(env, fmt.Sprint("PENSTOCK_CLUSTER_TRAILING_ENTRIES=", o.Trailing))
	}

	n.Process = control.NewProcess(name, "", filepath.Join(o.LogDir, name+".log"), slices.Concat(env, o.Env), []string{o.Binary, "server"})
	n.OnExit = func(e control.Exit) {
		stoppedByHarness := e.Sent[e.Signal] || (e.Code == 0 && e.Sent[syscall.SIGTERM])
		o.Exited(name, e, stoppedByHarness || e.Code == ExitFenced)
	}
	return n
}

// Revive starts the node unless it is running.
func (n *Node) Revive() error {
	if n.Running() {
		return nil
	}

	if !n.keepDisk {
		if err := os.RemoveAll(n.disk); err != nil {
			return fmt.Errorf("wipe the disk of %s: %w", n.Name, err)
		}
	}
	return n.Start()
}

// Revive starts the nodes that have ended, as a supervisor would.
func (p *Pair) Revive() error { return errors.Join(p.Nodes[0].Revive(), p.Nodes[1].Revive()) }

// KillAll kills both nodes, and ends the faults of their proxies.
func (p *Pair) KillAll() {
	for _, n := range p.Nodes {
		_, _ = n.Kill(context.Background()) // it fails only if the node is not running
		n.Proxy.Set(Healthy)
	}
}

// Close ends all processes, and completes the file of log objects. It is idempotent.
func (p *Pair) Close() error {
	if p.server == nil {
		return nil
	}

	p.KillAll()
	for _, n := range p.Nodes {
		n.Proxy.close()
	}

	_, _ = p.server.Kill(context.Background())
	p.server = nil
	return p.objects.Close()
}
