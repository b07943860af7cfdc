package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/node/audit"
)

// auditPageSize is the most records that a node returns at once.
const auditPageSize = 1000

var auditResults = []string{fsm.AuditSuccess, fsm.AuditFailure, fsm.AuditCancelled, fsm.AuditRejected, fsm.AuditTimeout, fsm.AuditUnknown}

func (a *app) auditCommand() *cobra.Command {
	var limit int
	var filter client.AuditOptions
	c := &cobra.Command{
		Use:         "audit [list]",
		Short:       "List the audit trail, newest first",
		Annotations: csvAnnotation(),
		Long:        "List the audit trail, newest first. With --output json, each record includes all affected ids and spec changes.",

		// The trail has nothing but this list, so the verb that other commands need is optional here.
		ValidArgs: []string{"list"},
		Args:      args(cobra.MatchAll(cobra.MaximumNArgs(1), cobra.OnlyValidArgs)),

		RunE: func(cmd *cobra.Command, _ []string) error {
			if limit < 0 {
				return usageError{fmt.Errorf("--limit: got %d, want a positive number, or 0 for all records", limit)}
			}
			if filter.Result != "" && !slices.Contains(auditResults, filter.Result) {
				return usageError{fmt.Errorf("--result: got %q, want one of %s", filter.Result, strings.Join(auditResults, ", "))}
			}

			c, err := a.connect()
			if err != nil {
				return err
			}
			defer c.Close()

			records, partlyDeleted, err := newestAuditRecords(cmd.Context(), c, filter, limit)
			if err != nil {
				return err
			}

			if len(records) == 0 && partlyDeleted {
				a.notef("No record matches. The trail has dropped its oldest records, so look for those in audit.jsonl on each node.")
			}

			if a.output == "csv" {
				return a.printAuditCSV(records)
			}
			return a.print(map[string]any{"records": records}, fitted(a.output, func(w io.Writer) {
				row(w, "SEQ", "AT", "ACTOR", "ACTION", "IDS", "RESULT", "DETAIL", "REASON", "REQUEST")
				for _, r := range records {
					result := r.Result
					if r.Open {
						result = "open"
					}
					if r.Detail == "" {
						r.Detail = abbreviateIDs(r.Changes)
					}
					row(w, r.Seq, toSeconds(r.At), r.Actor, r.Action, abbreviateTargets(r.IDs), result, r.Detail, r.Reason, r.RequestID)
				}
			}, "REQUEST"))
		},
	}

	c.Flags().IntVarP(&limit, "limit", "n", 50, "maximum number of records, or 0 for all")
	c.Flags().StringVar(&filter.Action, "action", "", "show only this action, those with a prefix such as channel.*, or those with a word such as pause")
	c.Flags().StringVar(&filter.Actor, "actor", "", "show only the actions of this token or identity")
	c.Flags().StringVar(&filter.Target, "target", "", "show only actions on this channel, CHANNEL/EMITTER, node, job, event:ID, or id from a list; a final * matches any rest")
	c.Flags().StringVar(&filter.Result, "result", "", "show only this result: "+strings.Join(auditResults, ", "))
	c.Flags().Uint64Var(&filter.Before, "before", 0, "show only records that are older than the one with this `SEQ`")
	c.Flags().BoolVar(&filter.OpenOnly, "open", false, "show only operations without an outcome")
	return a.withStaleFlag(c)
}

func (a *app) printAuditCSV(records []apitype.AuditRecord) error {
	out := newSheet(a.payloadOut(), "seq", "at", "actor", "action", "ids", "result", "detail", "changes", "reason", "request_id")
	for _, r := range records {
		if r.Open {
			r.Result = "open"
		}
		err := out.row(r.Seq, r.At, r.Actor, r.Action, strings.Join(r.IDs, "\n"), r.Result, r.Detail, strings.Join(r.Changes, "\n"), r.Reason, r.RequestID)
		if err != nil {
			return err
		}
	}
	return out.flush()
}

// newestAuditRecords returns up to limit matching records, newest first. A limit of 0 returns all that the trail has kept.
func newestAuditRecords(ctx context.Context, c *client.Client, query client.AuditOptions, limit int) (records []apitype.AuditRecord, partlyDeleted bool, err error) {
	query.Newest = true
	query.Limit = auditPageSize

	records = []apitype.AuditRecord{}
	for {
		if limit > 0 {
			query.Limit = min(limit-len(records), auditPageSize)
		}
		page, err := c.AuditPage(ctx, query)
		if err != nil {
			return nil, false, err
		}

		records = append(records, page.Records...)
		if page.Before == 0 || (limit > 0 && len(records) >= limit) {
			return records, page.PartlyDeleted, nil
		}
		query.Before = page.Before
	}
}

// abbreviateTargets abbreviates the targets of a record. It shows an emitter first, because the cell may be cut, and then the
// job or the first event.
func abbreviateTargets(targets []string) string {
	if len(targets) == 2 {
		if !strings.Contains(targets[0], "/") {
			return targets[1] + " " + targets[0]
		}
		return targets[0] + " " + targets[1]
	}

	events := slices.DeleteFunc(slices.Clone(targets), func(t string) bool { return !strings.HasPrefix(t, audit.EventPrefix) })
	if len(events) == 0 {
		return abbreviateIDs(targets)
	}

	emitters := targets[:slices.Index(targets, events[0])]
	return abbreviateIDs(emitters) + " " + abbreviateIDs(events)
}

// abbreviateIDs abbreviates a list to its first id and the number of others.
func abbreviateIDs(ids []string) string {
	switch len(ids) {
	case 0:
		return ""
	case 1:
		return ids[0]
	}
	return fmt.Sprintf("%s +%d", ids[0], len(ids)-1)
}
