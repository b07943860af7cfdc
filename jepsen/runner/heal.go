//go:build linux

package runner

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"penstock/jepsen/control"
	"penstock/jepsen/history"
)

// heal undoes whatever may still be broken and starts the nodes that a supervisor would start.
func (r *run) heal(ctx context.Context) error {
	var errs []error
	for _, e := range webhooks() {
		errs = append(errs, r.setDestination(ctx, e, "ok"))
	}

	if r.pair != nil {
		errs = append(errs, r.healBucket(ctx))
	}
	if r.compose != nil {
		errs = append(errs, r.healCompose(ctx))
	}
	if r.cluster == nil {
		return errors.Join(errs...)
	}

	for _, n := range r.cluster.Nodes() {
		// Chaos mode runs inside the process, so only a restart turns it off.
		if r.o.Chaos {
			n.Process.SetEnv(slices.DeleteFunc(slices.Clone(r.o.Env), func(v string) bool { return strings.HasPrefix(v, "PENSTOCK_CHAOS_") }))
			_, err := n.Process.Stop(ctx, 15*time.Second)
			errs = append(errs, err)
		}

		errs = append(errs, control.Flush(ctx, r.cluster.Net, n.Host))
		if exit, _ := n.Process.LastExit(); exit.Final() {
			continue // the liveness phase reports it
		}
		if n.Process.Running() {
			_ = n.Process.Signal(syscall.SIGCONT)
		}
		if !n.Process.Running() {
			r.fault(history.Fault{Phase: history.Started, Kind: "heal", Targets: []string{n.Host}, Wall: time.Now().UnixNano()})
		}
		errs = append(errs, r.cluster.PowerOn(ctx, n), n.Data.Unfill(), n.DLQ.Unfill())
	}
	return errors.Join(errs...)
}

// healthy waits for every node: it runs, is ready, and has applied what was committed when this was asked.
func (r *run) healthy(ctx context.Context) error {
	for _, n := range r.cluster.Nodes() {
		if !n.Process.Running() {
			exit, _ := n.Process.LastExit()
			return fmt.Errorf("%s does not run: %v", n.ID, exit)
		}
	}

	if err := poll(ctx, r.allReady); err != nil {
		return err
	}

	target := r.obs.Highest()
	return poll(ctx, func(ctx context.Context) error { return r.applied(ctx, target) })
}

func (r *run) allReady(ctx context.Context) error {
	for _, c := range r.clients {
		if !c.Ready(ctx) {
			return errors.Join(fmt.Errorf("%s is not ready", c.Node), r.ended(c.Node))
		}
	}
	return nil
}

func (r *run) allEnded() bool {
	for _, c := range r.clients {
		if r.ended(c.Node) == nil {
			return false
		}
	}
	return true
}

// ended returns an error that wraps errEnded if the process on host has exited, and nil otherwise.
func (r *run) ended(host string) error {
	if r.cluster == nil {
		return nil
	}
	for _, n := range r.cluster.Nodes() {
		if exit, ended := n.Process.LastExit(); n.Host == host && ended {
			return fmt.Errorf("%w with %v", errEnded, exit)
		}
	}
	return nil
}

func (r *run) applied(ctx context.Context, target uint64) error {
	for _, c := range r.clients {
		v, err := c.Cluster(ctx)
		if err != nil {
			return errors.Join(err, r.ended(c.Node))
		}
		if v.Applied < target {
			return fmt.Errorf("%s has applied %d of %d", c.Node, v.Applied, target)
		}
	}
	return nil
}
