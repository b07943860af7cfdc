package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/humanize"
	"penstock/internal/loop"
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
		`Add a node that is running with the current voters as its seeds. It copies the log, but does not vote.
With --voter, the command waits until the node has caught up and then promotes it, even if it had joined before.
To bring back a removed node, run this command before you start it, because it exits unless it is a member.`,
		1, func(ctx context.Context, c *client.Client, ids []string) error {
			if !voter {
				return a.repeatChange(ctx, retryTimeout, func() error { return c.SetMember(ctx, ids[0], "nonvoter") })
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
			// The API would join the node, which could bring back one that was removed on purpose.
			_, isMember, err := currentMember(ctx, c, ids[0], wait)
			if err != nil {
				return err
			}
			if !isMember {
				return fmt.Errorf("%s is not a member; to add it, run: penstock cluster join %[1]s --voter", humanize.Shell(ids[0]))
			}

			return a.makeVoter(ctx, c, ids[0], wait)
		})
	c.Flags().DurationVar(&wait, "wait", 0, "how long to wait for the node to catch up")
	return c
}

func withMemberFlags(c *cobra.Command, o *client.MemberOptions) *cobra.Command {
	c.Flags().BoolVar(&o.Force, "force", false, "proceed even if the cluster then tolerates no failure (recorded in the audit trail)")
	c.Flags().StringVar(&o.Reason, "reason", "", "reason to record in the audit trail")
	return c
}

// withRemovalFlags is withMemberFlags for a command that calls removeMember.
func (a *app) withRemovalFlags(c *cobra.Command, o *client.MemberOptions) *cobra.Command {
	c.Flags().BoolVarP(&a.yes, "yes", "y", false, "do not ask before removing the last member with some of the history")
	return withMemberFlags(c, o)
}

func (a *app) clusterDemoteCommand() *cobra.Command {
	var o client.MemberOptions
	return withMemberFlags(a.membershipCommand("demote NODE", "Make a voter a nonvoter",
		`Make a voter a nonvoter. A leader transfers its leadership first.
The change is rejected if it would leave no quorum. It needs --force if it would leave no spare voter.`,
		1, func(ctx context.Context, c *client.Client, ids []string) error {
			return a.repeatChange(ctx, retryTimeout, func() error { return c.DemoteMember(ctx, ids[0], o) })
		}), &o)
}

func (a *app) clusterRemoveCommand() *cobra.Command {
	var o client.MemberOptions
	return a.withRemovalFlags(a.membershipCommand("remove NODE", "Remove a node from the cluster",
		`Remove a node, whether it is running or not. A leader transfers its leadership first. The node drains and
exits with code 15. The members reject it until it joins again.
Without TLS it needs a new id if it has lost its data directory.

If the node is the last live member with some of the history, the command warns you, and on a terminal it asks.
The change is rejected if it would leave no quorum. It needs --force if it would leave no spare voter.`,
		1, func(ctx context.Context, c *client.Client, ids []string) error {
			return a.removeMember(ctx, c, ids[0], o)
		}), &o)
}

func (a *app) clusterReplaceCommand() *cobra.Command {
	var o client.MemberOptions
	var wait time.Duration
	c := a.withRemovalFlags(a.membershipCommand("replace OLD [NEW]", "Replace a member with a new node, or with its new disk",
		`Add NEW, wait until it has caught up, promote it, and remove OLD. OLD may be down.
If the command is interrupted, run it again to continue.

Without NEW, OLD has lost its disk and is running again with an empty one. It gets its vote back as soon as it
has caught up, instead of after cluster.replace_lost. This needs TLS between all nodes.`,
		2, func(ctx context.Context, c *client.Client, ids []string) error {
			if len(ids) == 1 {
				return a.replaceDisk(ctx, c, ids[0], o.Reason, wait)
			}
			return a.replaceMachine(ctx, c, ids[0], ids[1], o, wait)
		}), &o)

	c.Args = args(cobra.RangeArgs(1, 2))
	c.Flags().DurationVar(&wait, "wait", 10*time.Minute, "how long the node may take to catch up")
	return c
}

// replaceMachine makes newID a voter, and then removes oldID.
func (a *app) replaceMachine(ctx context.Context, c *client.Client, oldID, newID string, o client.MemberOptions, wait time.Duration) error {
	if oldID == newID {
		return usageError{fmt.Errorf("OLD and NEW are both %s; give the new node another id, or leave out NEW if only the disk is new", oldID)}
	}

	_, isMember, err := currentMember(ctx, c, oldID, retryTimeout)
	if err != nil {
		return err
	}

	// Catch a mistyped name before anything changes. Removing a non-member has no effect, and fails unless it once was one.
	if !isMember {
		remove := func() error { return c.RemoveMember(ctx, oldID, client.MemberOptions{Reason: o.Reason}) }
		if err := a.repeatChange(ctx, retryTimeout, remove); err != nil {
			return err
		}
	}

	if err := a.makeVoter(ctx, c, newID, wait); err != nil {
		return err
	}
	return a.removeMember(ctx, c, oldID, o)
}

// currentMember looks up a member at a node that is up to date. It keeps trying for wait, or at least retryTimeout.
func currentMember(ctx context.Context, c *client.Client, id string, wait time.Duration) (m apitype.Member, isMember bool, err error) {
	deadline := time.Now().Add(max(wait, retryTimeout))
	for {
		view, err := currentView(ctx, c)
		if err == nil {
			m, isMember = view.Member(id)
			return m, isMember, nil
		}

		p, responded := client.AsProblem(err)
		refused := responded && p.Status < http.StatusInternalServerError && !client.Retryable(err)
		if refused || time.Now().After(deadline) || !loop.Sleep(ctx, changeInterval) {
			return apitype.Member{}, false, err
		}
	}
}

// currentView returns the cluster as a member sees it. Any node responds with its own view, even one that has not joined.
func currentView(ctx context.Context, c *client.Client) (apitype.Cluster, error) {
	// A linearizable read moves the client on to a member, and lets that member catch up.
	if _, err := c.LatestChannels(ctx); err != nil {
		return apitype.Cluster{}, err
	}

	view, err := c.Cluster(ctx)
	if err != nil {
		return view, err
	}

	// A load balancer may have chosen another node for the second request.
	if _, isMember := view.Member(view.NodeID); !isMember || view.Leader == "" {
		return view, fmt.Errorf("node %s is not a member, or knows no leader", view.NodeID)
	}
	return view, nil
}

// makeVoter joins a node unless it is a member, and promotes it once it has caught up. It stops if somebody removes the
// node meanwhile, because the next request would join it again.
func (a *app) makeVoter(ctx context.Context, c *client.Client, id string, wait time.Duration) error {
	wasMember := false
	err := a.repeatChange(ctx, wait, func() error {
		_, isMember, err := currentMember(ctx, c, id, retryTimeout)
		if err != nil {
			return err
		}
		if wasMember && !isMember {
			return fmt.Errorf("%s was removed while it was catching up", id)
		}

		wasMember = isMember
		return c.SetMember(ctx, id, "voter")
	})

	if p, ok := client.AsProblem(err); ok && p.Kind() == apitype.KindNotYet {
		return fmt.Errorf("%w; %s may be left as a nonvoter, so run the command again or remove it", err, id)
	}
	return err
}

// removeMember removes a node, after it has warned of what only that node may have.
func (a *app) removeMember(ctx context.Context, c *client.Client, id string, o client.MemberOptions) error {
	m, _, err := currentMember(ctx, c, id, retryTimeout)
	if err != nil {
		return err
	}

	a.warnAboutFiles(ctx, c, id)
	if warning := humanize.SoleHistory(m); warning != "" {
		fmt.Fprintf(a.stderr, "warning: %s\n", sanitize(warning))
		if !a.yes && a.canAsk() && !a.askToContinue() {
			return fmt.Errorf("%s was not removed; to keep it without a vote, run: penstock cluster demote %[1]s", id)
		}
	}

	if err := a.repeatChange(ctx, retryTimeout, func() error { return c.RemoveMember(ctx, id, o) }); err != nil {
		return err
	}

	a.notef("The members now reject the name %s, but its machine still has the gossip key, its certificate and the events.\n"+
		"Erase its disk. If you cannot, rotate the gossip key and the CA (docs/operate/rotation.md).", id)
	return nil
}

// repeatChange repeats a join, promotion, demotion or removal until it is done or refused. Once the leader has said "not
// yet", it keeps trying for wait. Other failures get at least retryTimeout, but don't start that long wait, because the
// node's id or the address may be wrong.
func (a *app) repeatChange(ctx context.Context, wait time.Duration, change func() error) error {
	began := time.Now()
	patience := retryTimeout
	mayBeCommitted := false
	lastReason := ""

	for {
		err := change()
		if !client.Retryable(err) {
			return err
		}

		p, responded := client.AsProblem(err)
		deadline := began.Add(patience)
		switch {
		case client.Unknown(err):
			mayBeCommitted = true
		case responded && p.Kind() == apitype.KindUnknownNode:
			deadline = began.Add(retryTimeout)
		case responded && p.Kind() == apitype.KindNotYet:
			patience = max(wait, retryTimeout)
			deadline = began.Add(wait)
		}

		if !time.Now().Before(deadline) || !loop.Sleep(ctx, changeInterval) {
			if mayBeCommitted && !client.Unknown(err) {
				return &client.UnknownError{Err: err}
			}
			return err
		}

		if responded && p.Detail != lastReason {
			lastReason = p.Detail
			a.notef("waiting: %s", strings.TrimPrefix(lastReason, "rejected: "))
		}
	}
}

// changeInterval is the pause between the attempts of repeatChange.
const changeInterval = 500 * time.Millisecond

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
