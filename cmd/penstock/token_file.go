package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/goccy/go-yaml"
	"github.com/spf13/cobra"
	yaml3 "go.yaml.in/yaml/v3"

	"penstock/node/access"
)

// tokenFileVerb builds a command that reads a token file.
func tokenFileVerb(c *cobra.Command, do func(file string, text []byte, tokens []access.Entry, list []string) error) *cobra.Command {
	file := c.Flags().StringP("file", "f", "", "the token file of the nodes (auth.tokens)")
	c.RunE = func(_ *cobra.Command, list []string) error {
		if *file == "" {
			return usageError{errors.New("--file is required: the token file of the nodes (auth.tokens)")}
		}
		text, err := os.ReadFile(*file)
		if err != nil {
			return fmt.Errorf("--file: %w", err)
		}
		tokens, err := tokensIn(text)
		if err != nil {
			return fmt.Errorf("%s: %w", *file, err)
		}
		return do(*file, text, tokens, list)
	}
	return c
}

// tokensIn fails for a file that a node would reject.
func tokensIn(text []byte) ([]access.Entry, error) {
	if _, err := access.ParseTable(text); err != nil {
		return nil, err
	}
	var file struct {
		Tokens []access.Entry `yaml:"tokens"`
	}
	err := yaml.Unmarshal(text, &file)
	return file.Tokens, err
}

func (a *app) tokenList() *cobra.Command {
	return tokenFileVerb(&cobra.Command{
		Use: "list --file FILE", Short: "List the tokens of a token file, with their roles", Args: args(cobra.NoArgs),
		Long: "List the tokens of a token file. Each node has its own copy. Entries for OIDC and certificates are not listed.",
	}, func(_ string, _ []byte, tokens []access.Entry, _ []string) error {
		return a.print(map[string]any{"tokens": each(append([]access.Entry{}, tokens...), entryJSONOf)}, func(w io.Writer) {
			row(w, "NAME", "ALLOW", "DENY", "QUOTA")
			for _, e := range tokens {
				row(w, e.Name, strings.Join(e.Allow, ", "), strings.Join(e.Deny, ", "), quotaText(e.Quota))
			}
		})
	})
}

func entryJSONOf(e access.Entry) map[string]any {
	v := map[string]any{"name": e.Name, "allow": e.Allow, "deny": append([]string{}, e.Deny...)}
	if e.AccessKey.ID != "" {
		v["access_key_id"] = e.AccessKey.ID
	}
	if e.Quota != (access.Quota{}) {
		v["quota"] = map[string]any{"events": e.Quota.Events, "bytes": e.Quota.Bytes}
	}
	return v
}

func quotaText(q access.Quota) string {
	var parts []string
	if q.Events > 0 {
		parts = append(parts, fmt.Sprintf("%d events/s", q.Events))
	}
	if q.Bytes > 0 {
		parts = append(parts, fmt.Sprintf("%s/s", q.Bytes))
	}
	return strings.Join(parts, ", ")
}

func (a *app) tokenRevoke() *cobra.Command {
	return tokenFileVerb(&cobra.Command{
		Use: "revoke NAME --file FILE", Short: "Remove a token from a token file", Args: args(cobra.ExactArgs(1)),
		Long: `Remove a token's entry from a token file. Every node needs the changed file: a node accepts the token until its own
copy has changed. It notices that within a second.`,
	}, func(file string, text []byte, tokens []access.Entry, list []string) error {
		at := slices.IndexFunc(tokens, func(e access.Entry) bool { return e.Name == list[0] })
		if at < 0 {
			return fmt.Errorf("%s has no token %q (see `penstock token list`)", file, list[0])
		}
		rest, err := withoutToken(text, at)
		if err != nil {
			return fmt.Errorf("%s is unchanged, because a node would reject it without %s, and keep the token: %w", file, list[0], err)
		}
		if err := rewrite(file, len(text), rest); err != nil {
			return fmt.Errorf("write %s: %w", file, err)
		}
		defer a.talk("Every node needs this file. A node accepts the token until its own copy has changed.")
		return a.print(map[string]any{"name": list[0], "table": file, "revoked": true}, func(w io.Writer) {
			fmt.Fprintf(w, "%s: its entry is removed from %s\n", list[0], file)
		})
	})
}

// withoutToken removes one entry from a valid token file, and keeps the comments of the others.
func withoutToken(text []byte, at int) ([]byte, error) {
	var doc yaml3.Node
	if err := yaml3.Unmarshal(text, &doc); err != nil || len(doc.Content) == 0 {
		return nil, errors.New("cannot edit this YAML")
	}
	root := doc.Content[0]
	key := slices.IndexFunc(root.Content, func(n *yaml3.Node) bool { return n.Value == "tokens" })
	if key < 0 || key%2 != 0 || at >= len(root.Content[key+1].Content) {
		return nil, errors.New("cannot edit this YAML")
	}
	list := root.Content[key+1]
	if list.Content = slices.Delete(list.Content, at, at+1); len(list.Content) == 0 {
		root.Content = slices.Delete(root.Content, key, key+2) // "token new --add" writes the key again
	}
	var out bytes.Buffer
	e := yaml3.NewEncoder(&out)
	e.SetIndent(2)
	if err := errors.Join(e.Encode(&doc), e.Close()); err != nil {
		return nil, err
	}
	_, err := tokensIn(out.Bytes())
	return out.Bytes(), err
}

// rewrite works in place, for the reasons of appendTo. One write covers all of the old text, because a node that read
// half of a file could miss a deny.
func rewrite(path string, oldSize int, text []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	if _, err = f.Write(slices.Concat(text, bytes.Repeat([]byte{'\n'}, max(0, oldSize-len(text))))); err == nil {
		err = f.Truncate(int64(len(text)))
	}
	return errors.Join(err, f.Sync(), f.Close())
}
