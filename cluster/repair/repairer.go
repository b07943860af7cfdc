package repair

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"penstock/cluster/datadir"
	"penstock/cluster/hraft"
	"penstock/cluster/peer"
	"penstock/cluster/replica"
	"penstock/internal/loop"
	"penstock/internal/vfs"
	"penstock/internal/waitlock"
)

const (
	retryPause  = 10 * time.Second // between attempts while something stays damaged
	readWait    = 5 * time.Second  // limit for a Raft read that waits for a repair
	callTimeout = 10 * time.Second
)

// Node is the node whose log is repaired.
type Node interface {
	// Repairing reports whether the node's startup is waiting for AtStartup to succeed.
	Repairing() bool
	// Committed returns the highest index that the node knows to be committed.
	Committed() uint64
	// PeersByContact returns the ids of all known peers, most recently heard first.
	PeersByContact() []string
}

// Repairer repairs one replica from its peers, and serves their repairs. It is safe for concurrent use.
type Repairer struct {
	replica  *replica.Replica
	node     Node
	client   *peer.Client
	logger   *slog.Logger
	repaired prometheus.Counter // entries

	turn    waitlock.Mutex // one repair at a time
	wanted  chan uint64    // an index that failed to read
	done    loop.Signal    // fires after each repair
	fetches fetchTable
}

// New returns a Repairer and registers its methods with server.
func New(rep *replica.Replica, node Node, client *peer.Client, server *peer.Server, repaired prometheus.Counter) *Repairer {
	r := &Repairer{
		replica:  rep,
		node:     node,
		client:   client,
		logger:   rep.Logger,
		repaired: repaired,
		wanted:   make(chan uint64, 1),
	}
	server.Handle(methodLogRead, peer.FewSlots, r.serveLogRead)
	server.Handle(methodSnapOpen, peer.FewSlots, r.serveSnapOpen)
	server.Handle(methodSnapRead, peer.FewSlots, r.serveSnapRead)
	return r
}

// Close closes the snapshots that peers are reading. Stop the server first.
func (r *Repairer) Close() { r.fetches.closeAll() }

// AtStartup makes one attempt to repair the log from nodes, the peers that have responded. It returns a
// description of the obstacle if the caller should try again, or "" once Raft can start on the log.
//
// Entries are given up once every voter has responded without them. A silent voter or a failed request may yet bring them,
// so either delays that while patient is true. The caller limits its patience, because a voter may never come back.
func (r *Repairer) AtStartup(ctx context.Context, nodes []string, patient bool) (waiting string, err error) {
	failed := r.repair(ctx, nodes)
	lost := r.replica.BlockingDamage()
	silent := slices.DeleteFunc(r.replica.Voters(), func(v string) bool {
		return peer.NameOf(v) == r.replica.NodeID || slices.Contains(nodes, peer.NameOf(v))
	})

	switch {
	case ctx.Err() != nil:
		return "", ctx.Err()
	case len(lost) == 0:
		return "", nil
	case vfs.IsNoSpace(failed): // a full disk is no reason to give up entries that peers have
		return "space to repair the log in: " + failed.Error(), nil
	case patient && (len(silent) > 0 || failed != nil):
		waiting = "entries to repair the log with: " + replica.Describe(lost)
		if len(silent) > 0 {
			waiting += "; silent: " + strings.Join(silent, " ")
		}
		if failed != nil {
			waiting += "; " + failed.Error()
		}
		return waiting, nil
	case r.replica.OnlyVoter(): // no leader would ever bring the entries back
		return "", datadir.OnlyCopy(replica.Describe(lost))
	}

	// Giving up is safe, because nothing is lost silently. Entries that a snapshot covers stay as holes. For later ones, the
	// node is put in doubt before its log is cut, so it does not vote until a leader has sent them again.
	if err = r.replica.DiscardDamage(); vfs.IsNoSpace(err) {
		return "space to rewrite the log: " + err.Error(), nil
	}
	return "", err
}

// Request starts to repair an unreadable entry in the background.
func (r *Repairer) Request(index uint64) {
	select {
	case r.wanted <- index:
	default: // a repair has already been requested
	}
}

// Run repairs newly found damage and old holes until ctx ends.
func (r *Repairer) Run(ctx context.Context) {
	tick := time.NewTicker(retryPause)
	defer tick.Stop()

	for {
		index := uint64(0)
		select {
		case index = <-r.wanted:
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		if r.node.Repairing() {
			continue // AtStartup is in charge
		}

		// A failed read is not in the log's list of damage yet. Recheck adds it, along with any damage around it.
		if index > 0 {
			if err := r.replica.WAL.Recheck(ctx, index); err != nil && ctx.Err() == nil {
				r.logger.Error("recheck a damaged entry", "index", index, "error", err)
			}
		}
		if len(r.replica.WAL.Damage()) == 0 {
			r.done.Fire()
			continue
		}

		if err := r.repair(ctx, r.node.PeersByContact()); err != nil && ctx.Err() == nil {
			r.logger.Error("repair of the log", "error", err)
		}
		if n := r.replica.LostEntries(); n > 0 {
			r.logger.Error("the log stays damaged", "entries", n)
		}
	}
}

// WaitRepaired blocks one of Raft's reads until the damaged entry is repaired, and then reads it again. Simply returning the
// error is not an option, because Raft would panic or take the entry for missing.
//
// If the entry is still damaged after readWait and no snapshot covers it, the process ends. A running node cannot cut its log
// under Raft, but the next start can, after it has tried the repair again.
func (r *Repairer) WaitRepaired(ctx context.Context, index uint64, e *raft.Log, err error) error {
	deadline := time.NewTimer(readWait)
	defer deadline.Stop()

	for {
		// Subscribe before making the request, so that a quick repair is not missed.
		done := r.done.Wait()
		r.Request(index)
		select {
		case <-done:
		case <-deadline.C:
			if start, _ := r.replica.Snapshots.Start(); index > start {
				r.exitUnrepaired(fmt.Errorf("entry %d is damaged and could not be repaired within %s: %w", index, readWait, err))
			}
			return err
		case <-ctx.Done():
			return err
		}

		if err = r.replica.Log.Log.GetLog(index, e); !hraft.IsDamage(err) {
			return err
		}

		// No peer has sent the entry yet, so pause before asking again.
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
			return err
		}
	}
}

// exitUnrepaired ends the process. It uses datadir.ExitDamage only if the next start would fail too, because that
// code tells the operator to step in.
func (r *Repairer) exitUnrepaired(err error) {
	if r.replica.OnlyVoter() {
		r.replica.Fatal(datadir.ExitDamage, err)
		return
	}
	r.replica.Fatal(datadir.ExitLateDamage, fmt.Errorf("%w; the next start repairs or cuts the log", err))
}

const (
	// A scrub is paced to take 1/scrubShare of its interval.
	scrubShare = 10
	// firstScrub is the longest wait for the first scrub. It is short, because a start does not read the old segments and
	// the node may never run for a whole interval. It is not zero, so that the node has the disk to itself while it catches up.
	firstScrub = time.Minute
)

// Scrub rereads old segments and snapshots soon after the start and then once per interval, until ctx ends, and requests a
// repair for any damage in the log. Without it, an entry that nobody reads could go bad on one node after another unnoticed.
func (r *Repairer) Scrub(ctx context.Context, interval time.Duration) {
	for pause := min(firstScrub, interval); loop.Sleep(ctx, pause); pause = interval {
		if err := r.replica.WAL.Scrub(ctx, interval/scrubShare); err != nil && ctx.Err() == nil {
			r.logger.Error("scrub of the log", "error", err)
		}
		if len(r.replica.WAL.Damage()) > 0 {
			r.Request(0)
		}
		r.replica.Snapshots.Scrub()
	}
}
