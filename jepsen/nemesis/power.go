//go:build linux

package nemesis

import (
	"context"
	"errors"
	"path/filepath"
	"syscall"
	"time"

	"penstock/jepsen/control"
	"penstock/jepsen/history"
)

func powerFaults() []Fault {
	const confirmed = "a write on the volume gave EIO, the process was killed, the volume was unmounted"
	return []Fault{
		{Name: "power", Nodes: 1, Leader: true, Repeat: true, What: "power cut of one node (FS_IOC_SHUTDOWN on both volumes, kill, remount)", Confirmed: confirmed, begin: power},
		{Name: "power-some", Nodes: -3, What: "power cut of a majority within milliseconds", Confirmed: confirmed, begin: power},
		{Name: "power-all", Nodes: -1, What: "power cut of every node within milliseconds", Confirmed: confirmed, begin: power},
		{
			Name:      "power-fresh",
			Nodes:     -1,
			Repeat:    true,
			What:      "every volume is synced, as the kernel may do at any time, and up to 120 ms later the power of every node is cut: at stake is what was acknowledged in between, too new to be known by any mark",
			Confirmed: confirmed,
			begin:     powerFresh,
		},
		{
			Name:      "power-name",
			Nodes:     -1,
			Repeat:    true,
			What:      "a moment after a delivered file got its name the power of every node is cut: at stake are names, which stand in a directory that has an fsync of its own",
			Confirmed: confirmed,
			begin:     powerName,
		},
		{
			Name:      "power-unsynced",
			Nodes:     -1,
			Alone:     true,
			Idle:      true,
			What:      "the leader sends one event to the smallest majority and loses power before its own fsync (strace); it restarts with the followers that lack the event",
			Confirmed: "a delayed call in the trace, EIO seen for the cuts, and a commit by the new majority",
			begin:     powerUnsynced,
		},
		{
			Name:      "pause-kill",
			Nodes:     -1,
			Alone:     true,
			What:      "the recipe that broke NATS: pause A, let B and C commit, cut the power of B (half of the time a moment after its volume was synced), pause C, resume A, start B, later resume C",
			Confirmed: "state T seen for each pause, EIO seen for the cut",
			begin:     pauseKill,
		},
	}
}

// cutFlag usually chooses a plain power cut. One time in three, the cut follows a journal commit, which tears appends and
// leaves empty files.
func cutFlag(a *Action) uint32 {
	if a.Rand.IntN(3) == 0 {
		return control.ShutdownFlush
	}
	return control.ShutdownDrop
}

func power(ctx context.Context, a *Action) error { return cutPower(ctx, a, cutFlag(a)) }

func cutPower(ctx context.Context, a *Action, flag uint32) error {
	a.later(func(ctx context.Context) error { return restartAll(ctx, a, a.Nodes) })

	if err := cutAll(ctx, a, a.Nodes, flag); err != nil {
		return err
	}

	a.confirm("EIO seen on %d nodes", len(a.Nodes))
	return nil
}

// cutAll cuts the power of nodes at once.
func cutAll(ctx context.Context, a *Action, nodes []*control.Node, flag uint32) error {
	return each(nodes, func(n *control.Node) error {
		exit, err := a.Cluster.PowerCut(ctx, n, flag)
		if err == nil {
			a.log(history.Note, "%s: EIO seen after FS_IOC_SHUTDOWN %d, then %v", n.Host, flag, exit)
		}
		return err
	})
}

// powerFresh cuts the power of all nodes shortly after syncing their volumes. A cut at a random time would not expose a
// node that acknowledges before its fsync, because a node whose log ends below its own recorded mark does not start. Right
// after a sync, the lost entries are newer than any mark.
func powerFresh(ctx context.Context, a *Action) error {
	if err := fresh(a, a.Nodes); err != nil {
		return err
	}
	return cutPower(ctx, a, control.ShutdownDrop) // a journal commit would save some of the unsynced data
}

// powerName cuts the power of all nodes just after the file emitter has given a file its final name. Any later, a journal
// commit would make the name durable even without an fsync.
func powerName(ctx context.Context, a *Action) error {
	before := delivered(a.Nodes)
	for end := time.Now().Add(3 * time.Second); delivered(a.Nodes) <= before && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}

	// The outcome must be committed first, which is deferred by about 50 ms, or the file is simply delivered again. The next
	// file follows after up to 500 ms, and its fsync commits the journal.
	time.Sleep(time.Duration(80+a.Rand.IntN(170)) * time.Millisecond)
	return cutPower(ctx, a, control.ShutdownDrop)
}

// delivered counts the files that have their final names.
func delivered(nodes []*control.Node) (n int) {
	for _, node := range nodes {
		files, _ := filepath.Glob(filepath.Join(node.DataDir(), "out", "*.ndjson"))
		n += len(files)
	}
	return n
}

// fresh syncs the volumes and waits briefly. The wait is long enough for some acknowledgements, but too short for most
// nodes to record a new mark.
func fresh(a *Action, nodes []*control.Node) error {
	err := each(nodes, func(n *control.Node) error { return errors.Join(n.Data.Sync(), n.DLQ.Sync()) })
	time.Sleep(time.Duration(20+a.Rand.IntN(100)) * time.Millisecond)
	return err
}

// pauseKill leaves a majority that lacks acknowledged events, unless every one was fsynced on a majority. One
// node (A) is paused while the others commit. Then one of these (B) loses power, the last one (C) is paused,
// A resumes and B restarts. With more than three nodes, the others share the part of A or C.
func pauseKill(ctx context.Context, a *Action) error {
	third := max(1, (len(a.Nodes)-1)/2)
	late, rest := a.Nodes[:third], a.Nodes[third:]
	victims, others := rest[:1], rest[1:]

	resume := func(nodes []*control.Node) error {
		return each(nodes, func(n *control.Node) error {
			if !n.Process.Running() {
				return nil
			}
			return n.Process.Signal(syscall.SIGCONT)
		})
	}
	a.later(func(ctx context.Context) error {
		err := resume(a.Nodes)
		for _, n := range a.Nodes {
			if e := restart(ctx, a, n); e != nil {
				err = e
			}
		}
		return err
	})

	step := max(a.Hold/4, failoverTime/2)
	if err := each(late, func(n *control.Node) error { return pauseOne(a, n) }); err != nil {
		return err
	}

	// Let the others commit entries that the paused nodes never receive.
	time.Sleep(2 * step)

	if a.Rand.IntN(2) == 0 {
		if err := fresh(a, victims); err != nil {
			return err
		}
	}
	if err := cutAll(ctx, a, victims, cutFlag(a)); err != nil {
		return err
	}

	if err := each(others, func(n *control.Node) error { return pauseOne(a, n) }); err != nil {
		return err
	}
	if err := resume(late); err != nil {
		return err
	}
	for _, n := range victims {
		if err := restart(ctx, a, n); err != nil {
			return err
		}
	}

	a.confirm("%d paused, %d cut off power, the others paused in their place", len(late), len(victims))

	// The new majority has those entries only if the victims had them on disk.
	time.Sleep(2 * step)
	return nil
}
