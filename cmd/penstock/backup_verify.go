package main

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"penstock/node/config"
	"penstock/node/storage/backup"
	"penstock/node/storage/backup/chain"
)

func (a *app) backupVerifyCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "verify (--config FILE | FILE|-)",
		Short: "Rehearse a restore from the bucket or from a file, offline",
		Args:  args(cobra.MaximumNArgs(1)),
		Long: `Run all the checks of a restore, without writing anything and without a cluster. The command reads every byte,
loads the state and compares its hash, and checks that the log has every entry that the state needs.

Without a file, it verifies the newest restore point under backup.s3, and prints its time.

The exit code is 0 if everything is intact, 3 if the backup is damaged, and 1 if it could not be checked, for example
because the key is wrong, the bucket is unreachable, or there is no backup.`,
	}
	settings := addConfigFlags(c, a.getenv("PENSTOCK_CONFIG"))
	moment := addMomentFlags(c)
	identityFiles := addIdentityFlag(c)

	c.RunE = func(cmd *cobra.Command, files []string) error {
		if len(files) == 1 {
			if moment.given() {
				return usageError{errors.New("--before, --before-index, --history and --cluster-id are for the bucket, because a file holds only one moment")}
			}
			return a.verifyFile(files[0], *identityFiles)
		}

		request, err := moment.request(*identityFiles)
		if err != nil {
			return err
		}
		cfg, err := settings.loadBackup(a.environ)
		if err != nil {
			return err
		}
		return a.verifyBucket(cmd.Context(), cfg, request)
	}
	return c
}

func (a *app) verifyFile(name string, identityFiles []string) error {
	in, err := a.openBackup(name, identityFiles, "verified")
	if err != nil {
		return err
	}

	summary, err := backup.Verify(in)
	in.close()
	if err != nil {
		return fmt.Errorf("verify %s: %w", backupName(name), err)
	}

	return a.print(checkedBackup{Summary: &summary, Encrypted: in.encrypted}, func(w io.Writer) {
		printBackup(w, summary)
		row(w, "encrypted:", yesNo(in.encrypted))
		row(w, "verified:", "yes")
	})
}

// verifyBucket runs the same steps as a restore, but stops before anything would be written to disk.
func (a *app) verifyBucket(ctx context.Context, cfg config.Config, request chain.Request) error {
	var summary backup.Summary
	var skipped []error
	var writerErr error
	err := a.withFetched(ctx, cfg, request, func(fetched *chain.Fetched, in io.Reader) (err error) {
		skipped = fetched.Skipped
		writerErr = fetched.CheckOneWriter()
		summary, err = backup.Verify(in)
		return err
	})
	if err != nil {
		return err
	}

	point := chain.Moment{Index: summary.Index, Time: summary.Created}
	if len(skipped) > 0 {
		return fmt.Errorf("a restore reaches %s, but only from an older full backup: %w", point, errors.Join(skipped...))
	}
	if writerErr != nil {
		return fmt.Errorf("a restore reaches %s, but %w", point, writerErr)
	}

	return a.print(summary, func(w io.Writer) {
		printBackup(w, summary)
		row(w, "verified:", "a restore reaches "+point.String())
	})
}
