package main

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"
)

func (a *app) auditCommand() *cobra.Command {
	var limit int
	var open bool
	c := &cobra.Command{
		Use:   "audit",
		Short: "List the audit trail, newest first",
		Long:  "List the audit trail, newest first. With --output json, each record includes all affected ids and spec changes.",
		Args:  args(cobra.NoArgs),
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := a.connect()
			if err != nil {
				return err
			}
			defer c.Close()

			records, err := c.Audit(cmd.Context(), limit, open)
			if err != nil {
				return err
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
					row(w, r.Seq, toSeconds(r.At), r.Actor, r.Action, abbreviateIDs(r.IDs), result, r.Detail, r.Reason, r.RequestID)
				}
			}, "REQUEST"))
		},
	}

	c.Flags().IntVarP(&limit, "limit", "n", 50, "maximum number of records, up to 1000")
	c.Flags().BoolVar(&open, "open", false, "show only operations without an outcome")
	return a.withStaleFlag(c)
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
