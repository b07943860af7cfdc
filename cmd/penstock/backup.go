package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"penstock/internal/words"
	"penstock/node/storage/backup"
	"penstock/node/storage/backup/archive"
)

func backupCommand(a *app) *cobra.Command {
	var to, reason string
	c := group(&cobra.Command{
		Use: "backup [--to FILE|-]", Short: "Take a backup of a running cluster, or verify one",
		Long: `Download a backup from any node while the cluster keeps running. It includes everything that was acknowledged
before the command started. It contains all payloads, unencrypted, so you need the roles admin and consumer:*.`,
	})
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		ctx, stop := interruptible(cmd.Context())
		defer stop()
		switch to {
		case "-":
			return backupToStdout(ctx, a, reason)
		case "":
			to = "penstock-" + time.Now().UTC().Format("20060102T150405Z") + ".backup"
		}
		return backupToFile(ctx, a, reason, to)
	}
	c.Flags().StringVar(&to, "to", "", "a new file (mode 0600), or - for standard output (default penstock-TIME.backup)")
	c.Flags().StringVar(&reason, "reason", "", "reason to record in the audit trail")
	c.AddCommand(verifyBackupCommand(a))
	return c
}

func backupToStdout(ctx context.Context, a *app, reason string) error {
	if isTerminal(a.stdout) {
		return usageError{errors.New("--to -: a backup is binary; redirect standard output to a file or a pipe")}
	}
	s, err := downloadBackup(ctx, a, reason, a.payloadOut())
	if err == nil {
		a.talk("backup from node %s: index %d, state hash %s, %d bytes", s.Node, s.Index, s.StateHash, s.Bytes)
	}
	return err
}

func backupToFile(ctx context.Context, a *app, reason, file string) error {
	result := struct {
		File string `json:"file"`
		backup.Summary
	}{File: file}
	if err := intoNewFile(file, func(w io.Writer) (err error) {
		result.Summary, err = downloadBackup(ctx, a, reason, w)
		return err
	}); err != nil {
		return err
	}
	return a.print(result, func(w io.Writer) {
		row(w, "file:", file)
		printBackup(w, result.Summary)
	})
}

func downloadBackup(ctx context.Context, a *app, reason string, w io.Writer) (s backup.Summary, err error) {
	c, err := a.connect()
	if err != nil {
		return s, err
	}
	defer c.Close()
	var stream io.ReadCloser
	if err := patiently(ctx, func() (err error) {
		stream, err = c.Backup(ctx, reason)
		return err
	}); err != nil {
		return s, err
	}
	defer stream.Close()
	bar := a.progress()
	defer bar.end()
	if s, err = backup.Copy(w, bar.reading("downloaded", stream)); errors.Is(err, archive.ErrDamaged) {
		err = fmt.Errorf(`download: %w (look for "backup failed" in the node's log)`, err)
	}
	return s, err
}

func verifyBackupCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "verify FILE|-", Short: "Check that this version can restore a backup, offline", Args: args(cobra.ExactArgs(1)),
		Long: `Verify all checksums, load the state and compare its hash, and check that the log has every needed entry.
The command needs no cluster and writes nothing. Exit code 3 means that the backup is damaged.`,
		RunE: func(_ *cobra.Command, list []string) error {
			in, err := openBackup(a, list[0])
			if err != nil {
				return err
			}
			defer in.Close()
			bar := a.progress()
			s, err := backup.Verify(bar.reading("verified", in))
			bar.end()
			if err != nil {
				return fmt.Errorf("verify %s: %w", backupName(list[0]), err)
			}
			return a.print(s, func(w io.Writer) {
				printBackup(w, s)
				row(w, "verified:", "yes")
			})
		},
	}
}

func openBackup(a *app, name string) (io.ReadCloser, error) {
	if name == "-" {
		return io.NopCloser(a.stdin), nil
	}
	return os.Open(name)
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
	row(w, "size:", fmt.Sprintf("%s, %d log entries", words.Bytes(uint64(s.Bytes)), s.Index-s.Base))
	if c := s.Contents; c != nil {
		row(w, "contents:", fmt.Sprintf("channels %d, emitters %d, pending deliveries %d, open dead letters %d",
			c.Channels, c.Emitters, c.Pending, c.DeadLetters))
	}
}
