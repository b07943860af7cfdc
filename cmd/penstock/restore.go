package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"

	"github.com/spf13/cobra"

	"penstock/node"
	"penstock/node/config"
	"penstock/node/storage"
	"penstock/node/storage/backup"
	"penstock/node/storage/backup/chain"
)

// maxRestoreReason is the length of a reason that the audit trail keeps, in bytes.
const maxRestoreReason = 1024

func (a *app) restoreCommand() *cobra.Command {
	var from string
	var fromBucket bool
	var opts backup.RestoreOptions
	c := &cobra.Command{
		Use:   "restore (--from-bucket | --from FILE|-) --config FILE",
		Short: "Create a new cluster from a backup, offline",
		Args:  args(cobra.NoArgs),
		Long: `Fill the empty data directory of one node from a backup. Pass the configuration and flags of "penstock server".
The node becomes the only voter of a new cluster. Start it, then start the other nodes with empty data
directories and add each with "penstock cluster join ID --voter". Do not restore on more than one node.

--from-bucket reads the continuous backup under backup.s3: its newest restore point, or the one that --before selects.

The cluster comes up held: it rejects events and sends nothing until you run "penstock cluster resume".
If a restore fails, run it again.`,
	}

	settings := addSettingFlags(c, a.getenv("PENSTOCK_CONFIG"))
	moment := addMomentFlags(c)
	identityFiles := addIdentityFlag(c)

	c.RunE = func(cmd *cobra.Command, _ []string) error {
		switch {
		case from == "" && !fromBucket:
			return usageError{errors.New("--from is required: the backup file, or - for standard input; or give --from-bucket")}
		case strings.HasPrefix(from, "s3://"):
			return usageError{errors.New("--from takes a file: for a bucket, give --from-bucket, which reads backup.s3 of the settings")}
		case from != "" && fromBucket:
			return usageError{errors.New("give --from or --from-bucket, not both")}
		case from != "" && moment.given():
			return usageError{errors.New("--before, --before-index, --history and --cluster-id need --from-bucket, because a file holds only one moment")}
		}
		if len(opts.Reason) > maxRestoreReason {
			return usageError{fmt.Errorf("--reason: got %d bytes, want at most %d", len(opts.Reason), maxRestoreReason)}
		}

		cfg, err := settings.load(a.environ)
		if err != nil {
			return err
		}
		if err := a.checkDataOwner(cfg.Node.DataDir); err != nil {
			return err
		}

		var report storage.RestoreReport
		if fromBucket {
			report, err = a.restoreFromBucket(cmd.Context(), cfg, moment, *identityFiles, opts)
		} else {
			report, err = a.restoreFromFile(cfg, from, *identityFiles, opts)
		}
		if err != nil {
			return err
		}
		return a.printRestore(cfg, report)
	}

	c.Flags().BoolVar(&fromBucket, "from-bucket", false, "restore from the bucket that backup.s3 names")
	c.Flags().StringVar(&from, "from", "", "the backup file, or - for standard input")
	c.Flags().BoolVar(&opts.NoPause, "no-pause", false, noPauseHelp)
	c.Flags().StringVar(&opts.Reason, "reason", "", "reason to record in the audit trail")
	return c
}

func (a *app) restoreFromFile(cfg config.Config, from string, identityFiles []string, opts backup.RestoreOptions) (storage.RestoreReport, error) {
	in, err := a.openBackup(from, identityFiles, "restored")
	if err != nil {
		return storage.RestoreReport{}, err
	}
	defer in.close()
	return a.restoreFromReader(cfg, backupName(from), in, opts)
}

func (a *app) restoreFromBucket(ctx context.Context, cfg config.Config, moment *momentFlags, identityFiles []string,
	opts backup.RestoreOptions,
) (report storage.RestoreReport, err error) {
	request, err := moment.request(identityFiles)
	if err != nil {
		return report, err
	}

	// Check the settings and the data directory first, because the download can take minutes.
	if err := storage.CheckRestore(cfg, storage.Host{}, opts); err != nil {
		return report, err
	}

	err = a.withFetched(ctx, cfg, request, func(fetched *chain.Fetched, in io.Reader) (err error) {
		// Forged emitters could send the node's secrets away as soon as it starts. A held restore stays possible, or one
		// stray object could block a recovery.
		if err := fetched.CheckOneWriter(); err != nil && opts.NoPause {
			return fmt.Errorf("%w; to restore it for a review, leave out --no-pause", err)
		}

		report, err = a.restoreFromReader(cfg, backupURL(cfg), in, opts)
		return err
	})
	return report, err
}

func (a *app) restoreFromReader(cfg config.Config, name string, in io.Reader, opts backup.RestoreOptions) (storage.RestoreReport, error) {
	opts.Actor = localActor()
	logger := slog.New(slog.NewTextHandler(a.stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	report, err := storage.Restore(cfg, storage.Host{}, in, opts, logger, node.ExitProcess(logger.With("node", cfg.Node.ID), nil))
	if err != nil {
		return report, fmt.Errorf("restore from %s: %w", name, err)
	}
	return report, nil
}

func (a *app) printRestore(cfg config.Config, report storage.RestoreReport) error {
	return a.print(report, func(w io.Writer) {
		printBackup(w, report.Summary)
		row(w, "restored as:", fmt.Sprintf("cluster %s %s, node %s", cfg.Cluster.Name, report.NewClusterID, cfg.Node.ID))
		row(w, "comes up:", describeHold(report.Held))

		next := "start this node"
		if !cfg.Single() {
			next += "; add other nodes with `penstock cluster join ID --voter`"
		}
		row(w, "next:", next)
		printStepsAfterStart(w, report.Held)
	})
}
