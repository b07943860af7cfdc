package main

import (
	"errors"
	"fmt"
	"io"
	"os"

	"penstock/node/access/tokenfile"

	"github.com/spf13/cobra"
)

const tokenFileHelp = "the token file of the nodes (auth.tokens)"

func readTokenFile(path string) (*tokenfile.File, error) {
	if path == "" {
		return nil, usageError{errors.New("--file is required: " + tokenFileHelp)}
	}

	text, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("--file: %w", err)
	}

	f, err := tokenfile.Parse(path, text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return f, nil
}

func (a *app) tokenRevokeCommand() *cobra.Command {
	var file, id string
	c := &cobra.Command{
		Use:   "revoke NAME --file FILE",
		Short: "Remove a token from a token file",
		Args:  args(cobra.ExactArgs(1)),
		Long: `Remove the tokens with this name from a token file. After a rotation, those are the old and the new one, unless --id
selects one. Every node needs the changed file: a node accepts the token until its own copy has changed. It notices that
within a second.`,
		RunE: func(cmd *cobra.Command, list []string) error {
			// An unset variable in a script must not revoke the new token along with the old one.
			if cmd.Flags().Changed("id") && id == "" {
				return usageError{errors.New("--id is empty")}
			}
			return a.revokeToken(file, list[0], id)
		},
	}

	c.Flags().StringVarP(&file, "file", "f", "", tokenFileHelp)
	c.Flags().StringVar(&id, "id", "", "remove only the token with this id, as \"token list\" shows it")
	return c
}

func (a *app) revokeToken(file, name, id string) error {
	f, err := readTokenFile(file)
	if err != nil {
		return err
	}

	revoked, err := f.Named(name, id)
	if err != nil {
		return err
	}

	rest, err := f.Without(revoked)
	if err != nil {
		return fmt.Errorf("%s is unchanged, because a node would reject it without %s, and keep the token: %w", file, name, err)
	}
	if err := f.Rewrite(rest); err != nil {
		return err
	}

	defer a.notef("Every node needs this file. A node accepts the token until its own copy has changed.")
	return a.print(map[string]any{"name": name, "table": file, "revoked": true}, func(w io.Writer) {
		for _, i := range revoked {
			fmt.Fprintf(w, "%s (%s): its entry is removed from %s\n", name, f.Tokens[i].ID, file)
		}
	})
}
