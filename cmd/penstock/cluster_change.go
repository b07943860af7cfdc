package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
)

// membershipCommand builds a command that changes the membership through any node.
func (a *app) membershipCommand(use, short, long string, nodes int, change func(ctx context.Context, c *client.Client, ids []string) error) *cobra.Command {
	return &cobra.Command{
		Use:   use,
		Short: short,
		Long:  long,
		Args:  args(cobra.ExactArgs(nodes)),
		RunE: func(cmd *cobra.Command, list []string) error {
			c, err := a.connect()
			if err != nil {
				return err
			}
			defer c.Close()

			if err := change(cmd.Context(), c, list); err != nil {
				return err
			}
			return a.print(map[string]any{"node": list[0], "nodes": list, "done": cmd.Name()}, func(w io.Writer) {
				row(w, append([]any{cmd.Name()}, append(toAnySlice(list), "done")...)...)
			})
		},
	}
}

func toAnySlice(list []string) []any {
	out := make([]any, len(list))
	for i, s := range list {
		out[i] = s
	}
	return out
}

func (a *app) clusterJoinCommand() *cobra.Command {
	var voter bool
	var wait time.Duration
	c := a.membershipCommand("join NODE", "Add a running node as a nonvoter",
		`Add a node that is running with this cluster's seeds. It receives the state and the log, but does not vote.
With --voter, the command waits until the node has caught up and then promotes it, even if it had joined before.
To bring back a removed node, run this command before you start it, because it exits unless it is a member.`,
		1, func(ctx context.Context, c *client.Client, ids []string) error {
			if !voter {
				return a.addNonvoter(ctx, c, ids[0])
			}
			return a.makeVoter(ctx, c, ids[0], wait)
		})

	c.Flags().BoolVar(&voter, "voter", false, "wait until the node has caught up, then promote it")
	c.Flags().DurationVar(&wait, "wait", 10*time.Minute, "maximum time to wait with --voter")
	return c
}

func (a *app) clusterPromoteCommand() *cobra.Command {
	var wait time.Duration
	c := a.membershipCommand("promote NODE", "Make a nonvoter a voter",
		"Make a nonvoter a voter. This is rejected until the node has caught up with the leader; --wait keeps trying.",
		1, func(ctx context.Context, c *client.Client, ids []string) error {
			return a.promote(ctx, c, ids[0], wait)
		})
	c.Flags().DurationVar(&wait, "wait", 0, "how long to wait for the node to catch up")
	return c
}

func withMemberFlags(c *cobra.Command, o *client.MemberOptions) *cobra.Command {
	c.Flags().BoolVar(&o.Force, "force", false, "proceed even if the cluster then tolerates no failure (recorded in the audit trail)")
	c.Flags().StringVar(&o.Reason, "reason", "", "reason to record in the audit trail")
	return c
}

func (a *app) clusterDemoteCommand() *cobra.Command {
	var o client.MemberOptions
	return withMemberFlags(a.membershipCommand("demote NODE", "Make a voter a nonvoter",
		`Make a voter a nonvoter. A leader transfers its leadership first.
The change is rejected if it would leave no quorum. It needs --force if it would leave no spare voter.`,
		1, func(ctx context.Context, c *client.Client, ids []string) error {
			demote := func() error { return c.DemoteMember(ctx, ids[0], o) }
			isDemoted := func(s apitype.Cluster) bool {
				m := memberOf(s, ids[0])
				return m == nil || m.Suffrage != "voter"
			}
			return changeOnce(ctx, c, demote, isDemoted)
		}), &o)
}

func (a *app) clusterRemoveCommand() *cobra.Command {
	var o client.MemberOptions
	return withMemberFlags(a.membershipCommand("remove NODE", "Remove a node from the cluster",
		`Remove a node, whether it is running or not. A leader transfers its leadership first. The node drains and
exits with code 15. The members reject it until it joins again.
Without TLS it needs a new id if it has lost its data directory.

The change is rejected if it would leave no quorum. It needs --force if it would leave no spare voter.`,
		1, func(ctx context.Context, c *client.Client, ids []string) error {
			return a.removeMember(ctx, c, ids[0], o)
		}), &o)
}

func (a *app) clusterReplaceCommand() *cobra.Command {
	var o client.MemberOptions
	var wait time.Duration
	c := withMemberFlags(a.membershipCommand("replace OLD [NEW]", "Replace a member with a new node, or with its new disk",
		`Add NEW, wait until it has caught up, promote it, and remove OLD. OLD may be down.
If the command is interrupted, run it again to continue.

Without NEW, OLD has lost its disk and is running again with an empty one. It gets its vote back as soon as it
has caught up, instead of after cluster.replace_lost. This needs TLS between all nodes.`,
		2, func(ctx context.Context, c *client.Client, ids []string) error {
			if len(ids) == 1 {
				return a.replaceDisk(ctx, c, ids[0], o.Reason, wait)
			}

			if err := a.makeVoter(ctx, c, ids[1], wait); err != nil {
				return err
			}

			s, err := c.Cluster(ctx)
			if err != nil {
				return err
			}
			if memberOf(s, ids[0]) == nil {
				return nil // An earlier run has removed it.
			}
			return a.removeMember(ctx, c, ids[0], o)
		}), &o)

	c.Args = args(cobra.RangeArgs(1, 2))
	c.Flags().DurationVar(&wait, "wait", 10*time.Minute, "how long the node may take to catch up")
	return c
}

func memberOf(s apitype.Cluster, id string) *apitype.Member {
	for _, m := range s.Members {
		if m.ID == id {
			return &m
		}
	}
	return nil
}

func (a *app) removeMember(ctx context.Context, c *client.Client, id string, o client.MemberOptions) error {
	a.warnAboutFiles(ctx, c, id)

	remove := func() error { return c.RemoveMember(ctx, id, o) }
	isRemoved := func(s apitype.Cluster) bool { return memberOf(s, id) == nil }
	if err := changeOnce(ctx, c, remove, isRemoved); err != nil {
		return err
	}

	a.notef("The members now reject the name %s, but its machine still has the gossip key, its certificate and the events.\n"+
		"Erase its disk. If you cannot, rotate the gossip key and the CA (docs/operate/rotation.md).", id)
	return nil
}

// changeOnce makes a membership change that is not idempotent, so it retries only while it is certain that the change was
// not made. After an unknown outcome, it instead polls the cluster until isDone reports true. Each of the two phases is
// limited to retryTimeout.
func changeOnce(ctx context.Context, c *client.Client, change func() error, isDone func(apitype.Cluster) bool) error {
	deadline := time.Now().Add(retryTimeout)
	var unknownErr error
	for {
		if unknownErr == nil {
			err := change()
			switch {
			case client.Unknown(err):
				unknownErr = err
				deadline = time.Now().Add(retryTimeout)
			case err == nil || !client.Retryable(err) || time.Now().After(deadline):
				return err
			}
		} else if s, err := c.Cluster(ctx); err == nil && s.Leader != "" && isDone(s) {
			return nil
		} else if time.Now().After(deadline) {
			return unknownErr
		}

		select {
		case <-ctx.Done():
			return errors.Join(unknownErr, ctx.Err())
		case <-time.After(300 * time.Millisecond):
		}
	}
}

// makeVoter joins a node unless it is a member, and promotes it once it has caught up.
func (a *app) makeVoter(ctx context.Context, c *client.Client, id string, wait time.Duration) error {
	s, err := c.Cluster(ctx)
	if err != nil {
		return err
	}

	m := memberOf(s, id)
	if m == nil {
		if err := a.addNonvoter(ctx, c, id); err != nil {
			return err
		}
		a.notef("%s joined as a nonvoter and is catching up", id)
	} else if m.Suffrage == "voter" {
		return nil
	}
	return a.promote(ctx, c, id, wait)
}

// addNonvoter adds a nonvoter. It waits for a node that has just started and is not known to the cluster yet.
func (a *app) addNonvoter(ctx context.Context, c *client.Client, id string) error {
	join := func() error { return c.SetMember(ctx, id, "nonvoter") }
	isMember := func(s apitype.Cluster) bool { return memberOf(s, id) != nil }

	deadline := time.Now().Add(retryTimeout)
	announced := false
	for {
		err := changeOnce(ctx, c, join, isMember)
		if err == nil || client.Unknown(err) {
			return err
		}

		var p *client.Problem
		undiscovered := errors.As(err, &p) && p.Kind() == apitype.KindUnknownNode
		if !undiscovered || time.Now().After(deadline) {
			return err
		}

		if !announced {
			announced = true
			a.notef("waiting for the cluster to discover %s", id)
		}

		if !awaitDiscovery(ctx, c, id) {
			return err
		}
	}
}

// awaitDiscovery waits a while for the cluster to discover a node, and reports whether another join is worth
// trying. It polls the status, because every rejected join would add a record to the audit trail.
func awaitDiscovery(ctx context.Context, c *client.Client, id string) bool {
	for until := time.Now().Add(5 * time.Second); time.Now().Before(until); {
		select {
		case <-time.After(200 * time.Millisecond):
		case <-ctx.Done():
			return false
		}

		s, err := c.Cluster(ctx)
		if err == nil && slices.ContainsFunc(s.Known, func(o apitype.Outsider) bool { return o.ID == id }) {
			return true
		}
	}
	return true
}

// promote retries until the node has caught up or wait is over.
func (a *app) promote(ctx context.Context, c *client.Client, id string, wait time.Duration) error {
	deadline := time.Now().Add(wait)
	var lastDetail string
	for {
		err := c.SetMember(ctx, id, "voter")
		if err == nil {
			return nil
		}

		var p *client.Problem
		retryable := errors.As(err, &p) && (p.Status == http.StatusConflict || client.Retryable(err))
		if !retryable || time.Now().After(deadline) {
			return err
		}

		// An earlier request may have succeeded even though its response was lost.
		if s, err := c.Cluster(ctx); err == nil {
			if m := memberOf(s, id); m != nil && m.Suffrage == "voter" {
				return nil
			}
		}

		if p.Detail != lastDetail {
			lastDetail = p.Detail
			a.notef("waiting: %s", strings.TrimPrefix(lastDetail, "rejected: "))
		}

		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return fmt.Errorf("%w (last: %w)", ctx.Err(), err)
		}
	}
}

func (a *app) clusterTransferCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "transfer [NODE]",
		Short: "Transfer leadership to NODE, or to the most suitable voter",
		Args:  args(cobra.MaximumNArgs(1)),
		RunE: func(cmd *cobra.Command, list []string) error {
			c, err := a.connect()
			if err != nil {
				return err
			}
			defer c.Close()

			to := ""
			if len(list) == 1 {
				to = list[0]
			}
			if err := c.Transfer(cmd.Context(), to); err != nil {
				return err
			}
			return a.print(map[string]string{"done": "transfer", "to": to}, func(w io.Writer) { row(w, "transfer", "done") })
		},
	}
}

// warnAboutFiles warns about each emitter that may have written files to the node's data directory. It cannot be more precise,
// because the cluster does not remember which nodes have owned an emitter.
func (a *app) warnAboutFiles(ctx context.Context, c *client.Client, node string) {
	// The error can be ignored, because the removal that follows reports an unreachable cluster.
	channels, _ := c.Channels(ctx)
	for _, ch := range channels {
		for _, emitter := range ch.FilesInDataDir {
			fmt.Fprintf(a.stderr, "warning: the data directory of %s may hold the only copy of files that %s/%s delivered; copy them before you erase it\n",
				sanitize(node), sanitize(ch.Name), sanitize(emitter))
		}
	}
}
