package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"penstock/internal/humanize"
	"penstock/node/storage/backup"
	"penstock/node/storage/backup/encryption"
)

func (a *app) backupCommand() *cobra.Command {
	var to, reason string
	var encryptTo []string
	c := group(&cobra.Command{
		Use:   "backup [--to FILE|-]",
		Short: "Take, list, verify and fetch backups",
		Long: `Download a backup from any node while the cluster keeps running. It includes everything that was acknowledged
before the command started. It contains all payloads, so it requires the admin and consumer:* roles.

The backup is encrypted only if the node has backup.encrypt_to, or if you pass --encrypt-to.`,
	})
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		recipients, err := encryption.ParseRecipients(encryptTo)
		if err != nil {
			return usageError{fmt.Errorf("--encrypt-to: %w", err)}
		}
		if to == "-" && isTerminal(a.stdout) {
			return usageError{errors.New("--to -: a backup is binary; redirect standard output to a file or a pipe")}
		}

		ctx, stop := interruptible(cmd.Context())
		defer stop()
		return a.takeBackup(ctx, backupRequest{to: to, reason: reason, recipients: recipients})
	}

	c.Flags().StringVar(&to, "to", "", "a new file (mode 0600), or - for standard output (default penstock-TIME.backup, with .age if encrypted)")
	c.Flags().StringVar(&reason, "reason", "", "reason to record in the audit trail")
	c.Flags().StringArrayVar(&encryptTo, "encrypt-to", nil, "encrypt the backup to this age public key; may be given several times")

	c.AddCommand(a.backupVerifyCommand(), a.backupStartCommand(), a.backupListCommand(), a.backupFetchCommand())
	return c
}

// checkedBackup is the result of a download or of verify.
type checkedBackup struct {
	File string `json:"file,omitempty"`
	// Summary is nil if the node encrypted the download, because the command then cannot read it.
	*backup.Summary
	Encrypted bool `json:"encrypted"`
}

// addIdentityFlag adds --identity and returns its values, which can be passed to encryption.LoadIdentities.
func addIdentityFlag(c *cobra.Command) *[]string {
	return c.Flags().StringArray("identity", nil, "file with the private key of the backup, which must then be encrypted; may be given several times")
}

// openedBackup reads the plain text of a backup.
type openedBackup struct {
	io.Reader
	encrypted bool
	// close closes the file and removes the progress bar. Call it before printing.
	close func()
}

// openBackup opens a file, or standard input for "-", and decrypts it if necessary. A progress bar labelled with verb shows
// how much has been read.
func (a *app) openBackup(name string, identityFiles []string, verb string) (openedBackup, error) {
	identities, err := encryption.LoadIdentities(identityFiles...)
	if err != nil {
		return openedBackup{}, err
	}

	in := io.NopCloser(a.stdin)
	if name != "-" {
		if in, err = os.Open(name); err != nil {
			return openedBackup{}, err
		}
	}

	bar := a.progress()
	opened := openedBackup{close: func() {
		bar.end()
		_ = in.Close() // The file was only read, so no data can be lost.
	}}

	if opened.Reader, opened.encrypted, err = identities.Decrypt(bar.reading(verb, in)); err != nil {
		opened.close()
		return openedBackup{}, fmt.Errorf("read %s: %w", backupName(name), err)
	}
	return opened, nil
}

// backupName names the argument of openBackup in an error.
func backupName(name string) string {
	if name == "-" {
		return "standard input"
	}
	return name
}

func printBackup(w io.Writer, s backup.Summary) {
	row(w, "backup of:", fmt.Sprintf("cluster %s %s, node %s, version %s", s.Cluster, s.ClusterID, s.Node, s.Version))
	row(w, "created:", s.Created.Format(time.RFC3339))
	row(w, "index:", s.Index)
	row(w, "state hash:", s.StateHash)
	row(w, "size:", fmt.Sprintf("%s, %d log entries", humanize.Bytes(uint64(s.Bytes)), s.Index-s.Base))
	if c := s.Contents; c != nil {
		row(w, "contents:", fmt.Sprintf("channels %d, emitters %d, pending deliveries %d, open dead letters %d",
			c.Channels, c.Emitters, c.Pending, c.DeadLetters))
	}
}
