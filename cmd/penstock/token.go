package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"

	"github.com/goccy/go-yaml"
	"github.com/spf13/cobra"

	"penstock/node/access"
)

// token is what the verbs show to the nodes: what --token-file holds, else $PENSTOCK_TOKEN, else what $PENSTOCK_TOKEN_FILE names, else none. It is
// no flag itself: every user of a machine sees the flags of every process.
func (a *app) token() (string, error) {
	if a.tokenFile == "" {
		return a.getenv("PENSTOCK_TOKEN"), nil
	}
	b, err := os.ReadFile(a.tokenFile)
	if err != nil {
		return "", usageError{fmt.Errorf("--token-file: %w", err)}
	}
	t := strings.TrimSpace(string(b))
	if strings.ContainsFunc(t, func(r rune) bool { return r <= ' ' || r > '~' }) || t == "" {
		return "", usageError{fmt.Errorf("--token-file %s: want one token", a.tokenFile)}
	}
	return t, nil
}

func (a *app) tokenCommand() *cobra.Command {
	c := group(&cobra.Command{Use: "token", Short: "Make a token, or the hash of one, for a node's file of tokens"})
	c.AddCommand(a.tokenNew(), a.tokenHash())
	return c
}

func (a *app) tokenNew() *cobra.Command {
	var e access.Entry
	var write, add string
	c := &cobra.Command{
		Use:   "new NAME --allow ROLE[:CHANNEL]...",
		Short: "Make a token, and the entry for the file that auth.tokens names",
		Long: "Makes a random token. The entry, with its hash, goes under tokens: in the file that auth.tokens names, on every node; the token\n" +
			"goes to whoever is to use it, and is kept nowhere else. Roles: producer:CHANNEL, consumer:CHANNEL (a * at the end stands for any\n" +
			"rest), viewer, operator, admin. A deny wins over every allow.\n\n" +
			"With --write FILE and --add TABLE nothing is left to copy: the token goes into FILE, its entry to the end of TABLE.",
		Args: args(cobra.ExactArgs(1)),
		RunE: func(_ *cobra.Command, list []string) error {
			e.Name = list[0]
			if add != "" && write == "" {
				return usageError{errors.New("--add goes with --write, which says where the token itself is to go")}
			}
			token := access.NewToken()
			hash, err := access.Hash(token)
			if err != nil {
				return err
			}
			e.Hash = hash
			text, err := yaml.MarshalWithOptions(map[string]any{"tokens": []access.Entry{e}}, yaml.IndentSequence(true))
			if err != nil {
				return err
			}
			if _, err := access.ParseTable(text); err != nil {
				return usageError{err}
			}
			var table []byte
			if add != "" {
				if table, err = tableWith(add, string(text)); err != nil {
					return err
				}
			}
			if write != "" {
				if err := writeSecret(write, token); err != nil {
					return err
				}
				token = ""
			}
			if add != "" {
				if err := appendTo(add, table); err != nil {
					return errors.Join(err, os.Remove(write)) // a token that no table knows is of no use
				}
				return a.print(map[string]any{"name": e.Name, "file": write, "table": add}, func(w io.Writer) {
					fmt.Fprintf(w, "%s: the token is in %s, its entry in %s\n", e.Name, write, add)
				})
			}
			return a.printToken(token, e, string(text))
		},
	}
	c.Flags().StringArrayVar(&e.Allow, "allow", nil, "a role, as viewer, producer:orders or 'producer:orders source=erp/*'; may be repeated")
	c.Flags().StringArrayVar(&e.Deny, "deny", nil, "a role it shall not hold, whatever is allowed; may be repeated")
	c.Flags().Int64Var(&e.Quota.Events, "quota-events", 0, "events per second that each node accepts from this token; 0: no limit")
	c.Flags().TextVar(&e.Quota.Bytes, "quota-bytes", e.Quota.Bytes, "the same for the `size` of the events, as 10MiB")
	c.Flags().StringVar(&write, "write", "", "write the token into this new file, for its owner alone, instead of showing it")
	c.Flags().StringVar(&add, "add", "", "add the entry to this file of tokens, which is made when it is not there (with --write)")
	return c
}

func (a *app) printToken(token string, e access.Entry, text string) error {
	v := map[string]any{"name": e.Name, "hash": e.Hash, "allow": e.Allow, "deny": append([]string{}, e.Deny...)}
	if e.Quota != (access.Quota{}) {
		v["quota"] = map[string]any{"events": e.Quota.Events, "bytes": e.Quota.Bytes}
	}
	if token != "" {
		v["token"] = token
	}
	return a.print(v, func(w io.Writer) {
		if token != "" {
			fmt.Fprintf(w, "# The token. It is shown this once and kept nowhere.\n%s\n\n", token)
		}
		fmt.Fprintf(w, "# For the file that auth.tokens names, on every node.\n%s", text)
	})
}

// tableWith gives what must be appended to a file of tokens so that it holds one entry more, and reads the outcome as a node would.
func tableWith(path, text string) ([]byte, error) {
	old, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) || err == nil && len(old) == 0 {
		return []byte(text), nil
	}
	if err != nil {
		return nil, fmt.Errorf("--add: %w", err)
	}
	if _, err := access.ParseTable(old); err != nil {
		return nil, fmt.Errorf("--add %s: %w", path, err)
	}
	_, entry, _ := strings.Cut(text, "\n")   // without its "tokens:"
	if bytes.Contains(old, []byte("\n- ")) { // the list is not indented
		entry = strings.ReplaceAll(strings.TrimPrefix(entry, "  "), "\n  ", "\n")
	}
	if !bytes.Contains(old, []byte("sha256:")) { // the file has only the sections oidc and certificates
		entry = text
	}
	if old[len(old)-1] != '\n' {
		entry = "\n" + entry
	}
	if _, err := access.ParseTable(append(bytes.Clone(old), entry...)); err != nil {
		return nil, fmt.Errorf("--add %s: cannot append the entry, which needs a new name and a file that ends with the list of tokens: %w", path, err)
	}
	return []byte(entry), nil
}

// appendTo adds to a file in place: its owner and mode stay, and a container that holds the file itself, not its name, sees it.
func appendTo(path string, text []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return fmt.Errorf("--add: %w", err)
	}
	_, err = f.Write(text)
	return errors.Join(err, f.Sync(), f.Close())
}

// writeSecret makes a file that only its owner reads, and never writes over one.
func writeSecret(path, secret string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return fmt.Errorf("--write: %w", err)
	}
	_, err = io.WriteString(f, secret+"\n")
	return errors.Join(err, f.Close())
}

func (a *app) tokenHash() *cobra.Command {
	return &cobra.Command{
		Use: "hash", Short: "Print the hash of the token on standard input", Args: args(cobra.NoArgs),
		RunE: func(*cobra.Command, []string) error {
			b, err := io.ReadAll(io.LimitReader(a.stdin, 4096))
			if err != nil {
				return fmt.Errorf("read token: %w", err)
			}
			hash, err := access.Hash(strings.TrimRight(string(b), "\r\n"))
			if err != nil {
				return usageError{err}
			}
			return a.print(map[string]string{"hash": hash}, func(w io.Writer) { fmt.Fprintln(w, hash) })
		},
	}
}
