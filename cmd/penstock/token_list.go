package main

import (
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/humanize"
	"penstock/internal/spec"
)

func (a *app) tokenListCommand() *cobra.Command {
	var file string
	c := &cobra.Command{
		Use:   "list",
		Short: "List the tokens of the cluster, with their expiry and last use",
		Args:  args(cobra.NoArgs),
		Long: `List the static tokens and access keys of all nodes, with their roles, expiry and last use. This requires the
admin role, or operator for all channels. A node forgets when tokens were last used when it restarts.
With --file, list the tokens of a token file instead. Entries for OIDC and certificates are never listed.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if file != "" {
				f, err := readTokenFile(file)
				if err != nil {
					return err
				}
				return a.print(map[string]any{"tokens": f.Tokens}, func(w io.Writer) { printTokens(w, f.Tokens, false) })
			}

			return a.withClient(func(c *client.Client) error {
				list, err := c.Tokens(cmd.Context())
				if err != nil {
					return err
				}

				err = a.print(list, func(w io.Writer) {
					printTokens(w, list.Tokens, true)
					fmt.Fprintf(w, "\nA use before %s may be missing, because a node started then.\n", list.CompleteSince.Format(time.RFC3339))
				})
				a.warn(tokenWarnings(list))
				return err
			})
		},
	}

	c.Flags().StringVarP(&file, "file", "f", "", "read this token file instead of asking the cluster")
	return c
}

func tokenWarnings(list apitype.TokenList) (warnings []string) {
	if len(list.Silent) > 0 {
		warnings = append(warnings, "the uses at "+strings.Join(list.Silent, ", ")+" are missing, because there was no response")
	}

	for _, t := range list.Tokens {
		if len(t.MissingOn) > 0 {
			warnings = append(warnings, fmt.Sprintf("the token file of %s lacks the token %s (%s)", strings.Join(t.MissingOn, ", "), t.Name, t.ID))
		}
	}
	return warnings
}

func printTokens(w io.Writer, tokens []apitype.Token, withUse bool) {
	line := func(name, id, expires, used, allow, deny, quota string) {
		if withUse {
			row(w, name, id, expires, used, allow, deny, quota)
		} else {
			row(w, name, id, expires, allow, deny, quota)
		}
	}

	line("NAME", "ID", "EXPIRES", "LAST USED", "ALLOW", "DENY", "QUOTA")
	for _, t := range tokens {
		used := "not seen"
		if !t.LastUsedAt.IsZero() {
			used = humanize.Duration(max(0, time.Since(t.LastUsedAt))) + " ago"
		}
		line(t.Name, t.ID, expiryText(t.ExpiresAt), used, strings.Join(t.Allow, ", "), strings.Join(t.Deny, ", "), quotaText(t))
	}
}

func expiryText(at time.Time) string {
	switch left := time.Until(at); {
	case at.IsZero():
		return "never"
	case left < 0:
		return "expired " + humanize.Duration(-left) + " ago"
	default:
		return "in " + humanize.Duration(left)
	}
}

func quotaText(t apitype.Token) string {
	var parts []string
	if t.QuotaEvents > 0 {
		parts = append(parts, fmt.Sprintf("%d events/s", t.QuotaEvents))
	}
	if t.QuotaBytes > 0 {
		parts = append(parts, fmt.Sprintf("%s/s", spec.Size(t.QuotaBytes)))
	}
	return strings.Join(parts, ", ")
}
