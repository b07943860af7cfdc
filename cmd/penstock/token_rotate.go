package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"penstock/internal/moment"
	"penstock/node/access"
)

const expiresHelp = "when the token expires: a duration such as 90d, a date (its start in UTC), a time with its zone, or never"

// expiryOf converts the value of --expires to the RFC 3339 time that an entry stores, or to "" for no expiry.
func expiryOf(flag string, now time.Time) (string, error) {
	if flag == "" || flag == "never" {
		return "", nil
	}

	m, err := moment.Parse(flag)
	if err != nil {
		return "", usageError{fmt.Errorf("--expires: got %q, %w", flag, err)}
	}

	at := m.After(now)
	if !at.After(now) {
		return "", usageError{fmt.Errorf("--expires %s: want a time in the future", flag)}
	}

	stored := at.UTC().Format(time.RFC3339)
	if _, err := access.ParseExpiry(stored); err != nil {
		return "", usageError{fmt.Errorf("--expires %s: %w", flag, err)}
	}
	return stored, nil
}

// rotation holds the flags of "token rotate".
type rotation struct {
	file, write, expires, secretRef string
	overlap                         time.Duration
}

func (a *app) tokenRotateCommand() *cobra.Command {
	var r rotation
	c := &cobra.Command{
		Use:   "rotate NAME --file FILE --write FILE",
		Short: "Replace a token with a new one with the same name, roles and quota",
		Args:  args(cobra.ExactArgs(1)),
		Long: `Add a new token or access key to a token file, with the name, roles and quota of the old one. The old one stays valid
for --overlap, or until its own expiry if that is earlier. Entries of this name that have already expired are removed.

Give the file to every node, and then the new token to its user. "penstock token list" shows whether the old one is still used.`,
		RunE: func(_ *cobra.Command, list []string) error { return a.rotateToken(list[0], r, time.Now()) },
	}

	c.Flags().StringVarP(&r.file, "file", "f", "", tokenFileHelp)
	c.Flags().StringVar(&r.write, "write", "", "write the new token to this new file (mode 0600)")
	c.Flags().DurationVar(&r.overlap, "overlap", 7*24*time.Hour, "how long the old token stays valid")
	c.Flags().StringVar(&r.expires, "expires", "", expiresHelp+"; required if the old token has an expiry")
	c.Flags().StringVar(&r.secretRef, "secret-ref", "", "where the nodes read the secret of the new access key: '${file:PATH}' or '${env:NAME}'")
	return c
}

func (a *app) rotateToken(name string, r rotation, now time.Time) error {
	switch {
	case r.write == "":
		return usageError{errors.New("--write is required: the file for the new token")}
	case r.overlap < 0:
		return usageError{fmt.Errorf("--overlap %s: want 0s or more", r.overlap)}
	}

	f, err := readTokenFile(r.file)
	if err != nil {
		return err
	}
	old, err := f.Named(name, "")
	if err != nil {
		return err
	}

	next, err := r.successorOf(f.Entries[f.LongestValid(old)], now)
	if err != nil {
		return err
	}
	sharesSecret := func(i int) bool { return f.Entries[i].AccessKey.Secret == next.AccessKey.Secret }
	if next.AccessKey.ID != "" && slices.ContainsFunc(old, sharesSecret) {
		return usageError{fmt.Errorf("the old access key has its secret in %s; the new one needs a place of its own", next.AccessKey.Secret)}
	}

	token, entry, err := newSecretFor(&next)
	if err != nil {
		return err
	}

	// The token that expires last counts as the new one, so the overlap must end before the new token expires.
	overlapEnds := now.Add(r.overlap).UTC().Truncate(time.Second)
	if expires, _ := access.ParseExpiry(next.Expires); !expires.IsZero() && !overlapEnds.Before(expires) {
		overlapEnds = expires.Add(-time.Second)
	}

	text, oldExpires, err := f.Rotated(old, entry, overlapEnds, now)
	if err != nil {
		return fmt.Errorf("%s is unchanged: %w", f.Path, err)
	}

	if err := writeSecret(r.write, token); err != nil {
		return err
	}
	if err := f.Rewrite(text); err != nil {
		// A token without an entry is useless, so remove it again.
		return errors.Join(err, os.Remove(r.write))
	}

	defer a.notef("Give %s to every node, and then the new token to its user.", f.Path)
	v, stored := storedToken(next, r.write, f.Path)
	v["old_expires_at"] = oldExpires
	return a.print(v, func(w io.Writer) {
		fmt.Fprintf(w, "%s\nThe old token's expiry is %s.\n", stored, oldExpires.Format(time.RFC3339))
	})
}

// successorOf returns the new entry, without its hash.
func (r rotation) successorOf(old access.Entry, now time.Time) (access.Entry, error) {
	next := access.Entry{
		Name:      old.Name,
		Allow:     old.Allow,
		Deny:      old.Deny,
		Quota:     old.Quota,
		AccessKey: access.AccessKey{Secret: r.secretRef},
	}

	isKey := old.AccessKey.ID != ""
	switch {
	case old.Expires != "" && r.expires == "":
		// Otherwise the rotation would silently remove the expiry.
		return next, usageError{fmt.Errorf("the token %s has an expiry, so --expires is required: a duration such as 90d, a date, or never", old.Name)}
	case r.secretRef != "" && !isKey:
		return next, usageError{fmt.Errorf("--secret-ref: %s is not an access key", old.Name)}
	}

	var err error
	if next.Expires, err = expiryOf(r.expires, now); err != nil {
		return next, err
	}
	if err := prepareKey(&next.AccessKey, isKey, r.write); err != nil {
		return next, err
	}

	// By default, the secret refers to a path on this machine. A node that lacks that file rejects the whole token file and
	// does not start with it.
	if r.secretRef == "" && filepath.Dir(next.AccessKey.Secret) != filepath.Dir(old.AccessKey.Secret) {
		return next, usageError{fmt.Errorf("--secret-ref is required: the nodes read the old secret from %s, so say where they will read the new one", old.AccessKey.Secret)}
	}
	return next, nil
}
