//go:build linux

package nemesis

import (
	"context"
	"fmt"
	"syscall"
	"time"

	"penstock/jepsen/control"
	"penstock/jepsen/history"
)

func memberFaults() []Fault {
	return []Fault{{
		Name:   "churn",
		Nodes:  1,
		Leader: true,
		Alone:  true,
		Repeat: true,
		Bound:  churnTimeout,
		What: "one node, the leader in half of the cases, loses its membership while it runs, while it is paused, or while it is dead, or only its vote; " +
			"removed it must end by itself with exit code 15, also when it is started again; then it is joined and gets its vote back",
		Confirmed: "exit code 15 was seen, or the vote was taken and given back",
		begin:     churn,
	}}
}

// churnTimeout is for a node that starts several times and catches up on a busy machine.
const churnTimeout = 90 * time.Second

// removedTimeout is how long a removed node that can reach the others may take to learn it, drain and end.
const removedTimeout = 30 * time.Second

// churn changes a node's membership, and later makes it a voter again. It is skipped while another node's membership is
// being changed.
func churn(ctx context.Context, a *Action) error {
	n := a.Nodes[0]

	if !a.member.TryLock() {
		a.log(history.Skipped, "%s keeps its membership: another node's is being changed", n.ID)
		return nil
	}

	a.allow(n, control.ExitRemoved)
	a.later(func(ctx context.Context) error {
		defer a.member.Unlock()
		err := member(ctx, a, n)
		if err != nil {
			a.log(history.Violation, "%s could not be made a member with a vote again: %v", n.ID, err)
		}
		return err
	})

	what, err := changeMember(ctx, a, n)
	if err != nil { // the cluster is healthy, so the change must succeed
		a.log(history.Violation, "the membership of %s: %v", n.ID, err)
		return err
	}

	a.confirm("%s", what)
	return nil
}

// changeMember takes a node's membership or vote, in one of four ways, and gives it back.
func changeMember(ctx context.Context, a *Action, n *control.Node) (what string, err error) {
	switch mode := a.Rand.IntN(4); mode {
	case 0:
		if err := a.Demote(ctx, n.ID); err != nil {
			return "", fmt.Errorf("demote: %w", err)
		}
		if err := sleep(ctx, time.Second); err != nil {
			return "", err
		}
		if err := a.Join(ctx, n.ID); err != nil { // a member without a vote: it is promoted
			return "", err
		}
		return fmt.Sprintf("the vote of %s was taken and given back", n.ID), nil
	case 1:
		if err := pauseOne(a, n); err != nil {
			return "", err
		}
		err := a.Evict(ctx, n.ID)
		if resumeErr := n.Process.Signal(syscall.SIGCONT); err == nil {
			err = resumeErr
		}
		if err != nil {
			return "", err
		}
	case 2:
		if _, err := n.Process.Kill(ctx); err != nil {
			return "", err
		}
		if err := a.Evict(ctx, n.ID); err != nil {
			return "", err
		}
		if err := n.Process.Start(); err != nil {
			return "", err
		}
		a.started(n)
	default:
		if err := a.Evict(ctx, n.ID); err != nil {
			return "", err
		}
	}

	if err := ends(ctx, a, n); err != nil {
		return "", err
	}

	// Restart the node by hand. It must exit again.
	if err := n.Process.Start(); err != nil {
		return "", err
	}
	a.started(n)
	if err := ends(ctx, a, n); err != nil {
		return "", err
	}

	return fmt.Sprintf("%s ended with exit code %d, twice, and was joined again", n.ID, control.ExitRemoved), member(ctx, a, n)
}

// ends waits for a removed node to exit, and records a violation unless it does so with ExitRemoved.
func ends(ctx context.Context, a *Action, n *control.Node) error {
	waitCtx, cancel := context.WithTimeout(ctx, removedTimeout)
	defer cancel()
	exit, err := n.Process.Wait(waitCtx)
	switch {
	case err != nil:
		a.log(history.Violation, "%s still runs %v after it was removed", n.ID, removedTimeout)
		_, err = n.Process.Kill(ctx)
		return err
	case exit.Code != control.ExitRemoved:
		a.log(history.Violation, "%s ended with %v after it was removed, want exit code %d", n.ID, exit, control.ExitRemoved)
	default:
		a.log(history.Note, "%s ended with %v", n.ID, exit)
	}
	return nil
}

// member makes a node a voter again, as an operator would. It keeps starting the node meanwhile, because a removed node exits
// until it has been joined.
func member(ctx context.Context, a *Action, n *control.Node) error {
	joined := make(chan error, 1)
	go func() { joined <- a.Join(ctx, n.ID) }()

	tick := time.NewTicker(500 * time.Millisecond)
	defer tick.Stop()

	for {
		if err := startNode(ctx, a, n); err != nil {
			a.log(history.Note, "%v", err)
		}
		select {
		case err := <-joined:
			if err != nil {
				return err
			}
			return startNode(ctx, a, n)
		case <-tick.C:
		}
	}
}
