package main

import (
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"penstock/client/apitype"
	"penstock/internal/humanize"
)

// statusTop limits the number of emitters that "status" lists.
const statusTop = 10

func (a *app) statusCommand() *cobra.Command {
	var check string
	c := &cobra.Command{
		Use:   "status",
		Short: "Show the cluster's health, and how to fix any problems",
		Args:  args(cobra.NoArgs),
		Long: `Print the findings: what is wrong, why, and the command to type next. The nodes and the emitters follow.
The command queries every address in --addr, so include any standby there. It works even without a leader.

With --check, the exit code is 0 without findings, 1 with findings, and 4 if no node gave its status.
With --check=critical, warnings do not count. "cluster status" shows the state of Raft.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !slices.Contains([]string{"", apitype.Warning, apitype.Critical}, check) {
				return usageError{fmt.Errorf("--check=%s: want warning or critical", check)}
			}

			s, err := a.newSurvey()
			if err != nil {
				return err
			}
			defer s.close()

			o, err := s.collect(cmd.Context(), statusTop)
			if err != nil && check != "" {
				a.notef("penstock: %v%s", err, a.hint(err))
				return errActionUnknown
			}
			if err != nil {
				return err
			}

			if err := a.printPage(o, o.describe); err != nil {
				return err
			}
			return o.exitError(check)
		},
	}

	c.Flags().StringVar(&check, "check", "", "exit with 1 if a finding has at least this `severity`: warning or critical")
	c.Flags().Lookup("check").NoOptDefVal = apitype.Warning
	return c
}

// exitError returns the error that sets the exit code, given the value of --check.
func (o overview) exitError(check string) error {
	switch {
	case !o.responded && check != "":
		return errActionUnknown
	case !o.responded, check == apitype.Warning && len(o.Findings) > 0, check == o.severity():
		return errReported
	}
	return nil
}

// hidden removes a field of an embedded type from the JSON output.
type hidden *struct{}

// MarshalJSON encodes the fields of "cluster status" followed by those of the status, because scripts read both from this
// command. As in "cluster status", the cluster fields come from the first address that responds.
func (o overview) MarshalJSON() ([]byte, error) {
	status, err := json.Marshal(struct {
		Severity string `json:"severity"`
		apitype.Status
		Addresses []reply `json:"addresses"`
		Cluster   hidden  `json:"cluster,omitempty"`
		NodeID    hidden  `json:"node_id,omitempty"`
	}{Severity: o.severity(), Status: o.Status, Addresses: o.replies})

	first := slices.IndexFunc(o.replies, func(r reply) bool { return r.State == addressResponds })
	if err != nil || first < 0 {
		return status, err
	}
	cluster, err := json.Marshal(o.replies[first].cluster)
	if err != nil {
		return nil, err
	}

	// Merge the two objects by dropping the braces between them.
	return fmt.Appendf(nil, "%s,%s", cluster[:len(cluster)-1], status[1:]), nil
}

func (o overview) describe(p *page) {
	o.headline(p)
	p.findings(o.Findings)
	if o.MoreFindings > 0 {
		p.endLine()
		p.paragraph("", "There are "+humanize.Count(o.MoreFindings, "more finding")+".")
	}

	p.endLine()
	p.table(o.nodeTable)
	if c := o.Backup.Continuous; c != nil {
		p.endLine()
		p.paragraph("", humanize.BackupLoss(c.Saved, c.UnsavedSince, o.At))
	}

	o.rejections(p)
	o.droppedParameters(p)

	if len(o.Emitters) == 0 {
		return
	}
	p.endLine()
	p.emitters(o.Emitters, o.At)
	if o.Totals.Emitters > len(o.Emitters) {
		p.paragraph("", fmt.Sprintf("These are %d of %s. See all with: penstock emitter list", len(o.Emitters), humanize.Count(o.Totals.Emitters, "emitter")))
	}
}

// rejections prints plain counts, because a few rejected requests are no finding, but may have held many events.
func (o overview) rejections(p *page) {
	if len(o.Rejections) == 0 {
		return
	}

	p.endLine()
	for _, r := range o.Rejections {
		span := time.Duration(max(r.Seconds, 1)) * time.Second
		p.paragraph("", fmt.Sprintf("Rejected %s to %s in the last %s (%s).",
			humanize.Count(r.Requests, "request"), r.Channel, humanize.Duration(span), r.Reason))
	}
	if o.MoreRejections > 0 {
		p.paragraph("", "This list leaves out "+humanize.Count(o.MoreRejections, "more line")+".")
	}
}

// droppedParameters is no finding, because a parameter may be a secret that is meant to be dropped.
func (o overview) droppedParameters(p *page) {
	for _, d := range o.DroppedParameters {
		p.endLine()
		p.paragraph("", fmt.Sprintf("Channel %s drops these query parameters of its webhooks: %s. To keep one, add it to inbound.query.",
			d.Channel, strings.Join(d.Names, ", ")))
	}
}

func (o overview) headline(p *page) {
	p.line(bold+";"+tints[o.severity()], o.Headline)

	summary := o.Summary
	if o.Cluster != "" {
		summary = "Cluster " + o.Cluster + ": " + summary
	}
	p.paragraph("", summary)
}

func (o overview) nodeTable(w io.Writer) {
	row(w, "NODE", "ROLE", "STATE", "EMITTERS", "FSYNC", "LAG", "DETAIL")
	for _, n := range o.Nodes {
		role := humanize.Role(n.Leader, n.Voter)
		if len(o.Nodes) == 1 && len(o.standbys()) > 0 {
			role = "active"
		}

		var fsync, lag string
		if n.Resources != nil && n.Resources.FsyncSeconds > 0 {
			fsync = humanize.Latency(n.Resources.FsyncSeconds)
		}
		if n.LagSeconds != nil {
			lag = humanize.Latency(*n.LagSeconds)
		}
		row(w, n.ID, role, n.State, n.Owns, fsync, lag, n.Reason)
	}
	for _, node := range o.standbys() {
		row(w, node, "standby", apitype.NodeReady, "", "", "", "")
	}
}
