package main

import (
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"penstock/client/apitype"
	"penstock/internal/humanize"
)

func (a *app) clusterCommand() *cobra.Command {
	c := group(&cobra.Command{Use: "cluster", Short: "Inspect the cluster and change its members"})
	c.AddCommand(
		a.clusterStatusCommand(),
		a.clusterJoinCommand(),
		a.clusterPromoteCommand(),
		a.clusterDemoteCommand(),
		a.clusterRemoveCommand(),
		a.clusterReplaceCommand(),
		a.clusterTransferCommand(),
		a.clusterDedupBoundCommand(),
		a.clusterConfirmTimeCommand(),
		a.clusterRecoverCommand(),
		a.clusterResumeCommand(),
		a.clusterKeygenCommand(),
		a.clusterInitCommand(),
	)
	return c
}

func (a *app) clusterStatusCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "status",
		Short: "Show the members, the leader and the log, as one node sees them",
		Args:  args(cobra.NoArgs),
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := a.connect()
			if err != nil {
				return err
			}
			defer c.Close()

			s, err := c.Cluster(cmd.Context())
			if err != nil {
				return err
			}

			return a.print(s, func(w io.Writer) {
				row(w, "cluster:", s.Cluster+" "+s.ClusterID)
				row(w, "node:", s.NodeID+" ("+s.State+")")
				if s.WaitingFor != "" {
					row(w, "waiting for:", s.WaitingFor)
				}
				row(w, "leader:", fmt.Sprintf("%s, term %d", s.Leader, s.Term))
				row(w, "log:", fmt.Sprintf("%d to %d, committed %d, applied %d, floor %d", s.FirstIndex, s.LastIndex, s.CommitIndex, s.AppliedIndex, s.Floor))
				if s.InDoubt {
					row(w, "in doubt:", "yes; this node will not vote or lead until it has caught up")
				}
				if s.DamagedEntries > 0 {
					row(w, "damaged:", fmt.Sprintf("%d entries of the log, not repaired yet", s.DamagedEntries))
				}
				row(w, "features:", featureText(s))
				row(w, "dedup:", dedupText(s.Dedup))
				row(w, "state hash:", fmt.Sprintf("%s at %d", s.StateHash.Hash, s.StateHash.Index))

				row(w)
				membersTable(a.output, s.Members)(w)
				printHistory(w, s.Members)

				if len(s.Known) == 0 {
					return
				}
				row(w)
				fitted(a.output, func(w io.Writer) {
					row(w, "NON-MEMBER", "HEALTH", "HTTP", "RAFT", "VERSION", "WAS MEMBER")
					for _, o := range s.Known {
						row(w, o.ID, o.Health, o.HTTP, o.Raft, o.Version, yesNo(o.WasMember))
					}
				}, "RAFT")(w)
			})
		},
	}
}

// featureText shows the cluster's feature level, and the members whose limit differs from it.
func featureText(s apitype.Cluster) string {
	text := fmt.Sprintf("level %d", s.FeatureLevel)
	for _, m := range s.Members {
		if m.FeatureMax != 0 && m.FeatureMax != s.FeatureLevel {
			text += fmt.Sprintf(", %s allows %d", m.ID, m.FeatureMax)
		}
	}
	return text
}

func membersTable(format string, members []apitype.Member) func(io.Writer) {
	return fitted(format, func(w io.Writer) { printMembers(w, members) }, "INCARNATION", "RAFT", "LAST")
}

func printMembers(w io.Writer, members []apitype.Member) {
	row(w, "NODE", "ROLE", "HEALTH", "HTTP", "RAFT", "LAST", "APPLIED", "LAG", "INCARNATION", "VERSION")
	for _, m := range members {
		if m.Replacement != "" {
			m.Health = "replacing"
		}
		row(w, m.ID, humanize.Role(m.Leader, m.Suffrage == "voter"), m.Health, m.HTTP, m.Raft, m.LastIndex, m.AppliedIndex, m.Lag, m.Incarnation, m.Version)
	}
}

// printHistory shows where each member's history begins. It prints nothing if no member has any.
func printHistory(w io.Writer, members []apitype.Member) {
	if !slices.ContainsFunc(members, func(m apitype.Member) bool { return !m.HistoryFrom.IsZero() }) {
		return
	}

	row(w)
	row(w, "NODE", "HISTORY FROM", "ONLY COPY UNTIL")
	for _, m := range members {
		row(w, m.ID, timeText(m.HistoryFrom), timeText(m.SoleHistoryUntil))
	}
}
