package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"penstock/internal/humanize"
	"penstock/internal/newfile"
	"penstock/node/config"
	"penstock/node/storage"
	"penstock/node/storage/backup"
	"penstock/node/storage/backup/chain"
	"penstock/node/storage/backup/encryption"
	"penstock/wal/bucket"
)

// loadBackup is like load, but for a command that needs only the backup.s3 settings.
func (s *settingFlags) loadBackup(environ []string) (config.Config, error) {
	overrides, err := s.overrides()
	if err != nil {
		return config.Config{}, err
	}
	return config.LoadBackup(s.file, environ, overrides)
}

var errNoBackupBucket = usageError{errors.New("backup.s3.bucket is not set: pass the --config of a node, or --set backup.s3.bucket=NAME")}

// withBackupBucket calls use with the bucket that backup.s3 names.
func withBackupBucket(ctx context.Context, cfg config.Config, use func(bucket.Store) error) error {
	if cfg.Backup.S3.Bucket == "" {
		return errNoBackupBucket
	}

	store, closeStore, err := storage.OpenBackupBucket(ctx, cfg, storage.Host{})
	if err != nil {
		return fmt.Errorf("read %s: %w", backupURL(cfg), err)
	}
	defer closeStore()

	if err := use(store); err != nil {
		return fmt.Errorf("read %s: %w", backupURL(cfg), err)
	}
	return nil
}

func backupURL(cfg config.Config) string {
	return fmt.Sprintf("s3://%s/%s", cfg.Backup.S3.Bucket, cfg.Backup.S3.Prefix)
}

func (a *app) backupListCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "list --config FILE",
		Short: "List the time ranges that can be restored from the bucket, offline",
		Args:  args(cobra.NoArgs),
		Long: `List the continuous backups under backup.s3, for each cluster id. You can restore to any point within a listed range.
The command uses only the backup.s3 settings, so it works without a cluster or a private key.

It reads only the names and sizes of the objects. To check their content too, run "penstock backup verify".`,
	}
	settings := addConfigFlags(c, a.getenv("PENSTOCK_CONFIG"))

	c.RunE = func(cmd *cobra.Command, _ []string) error {
		cfg, err := settings.loadBackup(a.environ)
		if err != nil {
			return err
		}

		result := struct {
			Clusters []chain.Summary `json:"clusters"`
		}{[]chain.Summary{}}
		if err := withBackupBucket(cmd.Context(), cfg, func(store bucket.Store) error {
			catalogs, err := chain.List(cmd.Context(), store, "")
			for _, catalog := range catalogs {
				result.Clusters = append(result.Clusters, catalog.Summary())
			}
			return err
		}); err != nil {
			return err
		}

		return a.print(result, func(w io.Writer) {
			if len(result.Clusters) == 0 {
				row(w, "There is no backup in "+backupURL(cfg)+".")
			}
			for _, s := range result.Clusters {
				printChains(w, s)
			}
		})
	}
	return c
}

func printChains(w io.Writer, s chain.Summary) {
	row(w, "cluster:", s.ClusterID)
	row(w, "  holds:", fmt.Sprintf("%s, %s in %s, %d of them encrypted",
		humanize.Count(s.FullBackups, "full backup"), humanize.Bytes(uint64(s.Bytes)), humanize.Count(s.Objects, "object"), s.Encrypted))

	for _, span := range s.Spans {
		row(w, "  span:", fmt.Sprintf("%s to %s", span.From, span.To))
		if span.Gap != "" {
			row(w, "  gap:", span.Gap)
		}
	}
	for _, damage := range s.Damaged {
		row(w, "  damaged:", damage)
	}
}

// momentFlags holds the flags that select a restore point in the bucket.
type momentFlags struct {
	clusterID, before string
	beforeIndex       uint64
	history           string
	cmd               *cobra.Command
}

func addMomentFlags(c *cobra.Command) *momentFlags {
	m := &momentFlags{cmd: c}
	addTimeFlag(c, &m.before, "before", "instead of the newest state, the one just before this time")
	c.Flags().Uint64Var(&m.beforeIndex, "before-index", 0, "the state just before this log index")
	c.Flags().StringVar(&m.clusterID, "cluster-id", "", "cluster id or a prefix of it, if the bucket holds several clusters")
	c.Flags().StringVar(&m.history, "history", "", "the history to follow, if a clone of the cluster has written to the bucket; the error lists them")
	return m
}

// given reports whether any of the flags was set.
func (m *momentFlags) given() bool {
	return m.cmd.Flags().Changed("before") || m.cmd.Flags().Changed("before-index") || m.clusterID != "" || m.history != ""
}

// request builds the request that the flags describe. It rejects an empty --before-index, because an unset
// variable in a script must not select the newest restore point.
func (m *momentFlags) request(identityFiles []string) (r chain.Request, err error) {
	r = chain.Request{ClusterID: m.clusterID, BeforeIndex: m.beforeIndex, History: m.history}

	byTime := m.cmd.Flags().Changed("before")
	byIndex := m.cmd.Flags().Changed("before-index")
	switch {
	case byTime && byIndex:
		return r, usageError{errors.New("give --before or --before-index, not both")}
	case byIndex && m.beforeIndex == 0:
		return r, usageError{errors.New("--before-index: got 0, want a log index")}
	case byTime:
		r.Before = pastTime(m.before)
	}

	r.Identities, err = encryption.LoadIdentities(identityFiles...)
	return r, err
}

// withFetched calls use with the backup of the requested restore point, and with a report of how it was assembled. The
// backup is streamed, so it needs no disk space.
func (a *app) withFetched(ctx context.Context, cfg config.Config, request chain.Request, use func(*chain.Fetched, io.Reader) error) error {
	ctx, stop := interruptible(ctx)
	defer stop()

	var useErr error
	err := withBackupBucket(ctx, cfg, func(store bucket.Store) error {
		fetched, err := chain.Fetch(ctx, store, request)
		if err != nil {
			return err
		}

		for _, skipped := range fetched.Skipped {
			a.notef("warning: an older full backup takes the place of a damaged one: %v", skipped)
		}
		if len(fetched.Ignored) > 0 {
			a.notef("warning: ignored %s that the cluster in the newest full backup did not write, such as %s: find out who can write to the bucket, "+
				"and check the restored channels with `penstock channel diff` before you resume the cluster",
				humanize.Count(len(fetched.Ignored), "object"), fetched.Ignored[0])
		}
		if len(fetched.Uncompared) > 0 {
			a.notef("warning: the backup chain has %s (a gap, damage or a change of keys), most recently at %s; "+
				"if a clone has written to this prefix, the restore cannot tell its backups from yours",
				humanize.Count(len(fetched.Uncompared), "break"), fetched.Uncompared[0])
		}

		a.notef("the last change in the backup is at %s", chain.Moment{Index: fetched.Header.Index, Time: fetched.Header.Created})
		if !request.Before.IsZero() && request.Until == nil && !fetched.LeavesOut() {
			a.notef("warning: --before leaves nothing out, because the bucket has no change from %s on: check the time and its zone",
				request.Before.UTC().Format(time.RFC3339Nano))
		}
		if later, repeated := fetched.Repeated(); repeated && request.Until == nil {
			a.notef("warning: the clocks were set back, so the time in --before occurred more than once, and the earliest is used; "+
				"it came again after %s, which you get with --before-index %d", later, later.Index+1)
		}

		stream := fetched.Open(ctx)
		defer stream.Close()

		bar := a.progress()
		defer bar.end()

		useErr = use(fetched, bar.reading("fetched", stream))
		return nil
	})

	err = errors.Join(err, useErr)
	if errors.Is(err, chain.ErrNotRead) {
		return fmt.Errorf("%w; this does not mean that the backup is damaged, so remove the cause and run the command again", err)
	}
	return err
}

func (a *app) backupFetchCommand() *cobra.Command {
	var to string
	c := &cobra.Command{
		Use:   "fetch --config FILE --to FILE|-",
		Short: "Download a restore point from the bucket as a backup file, offline",
		Args:  args(cobra.NoArgs),
		Long: `Read a full backup and the log after it from backup.s3, check them, and write a backup file for one point in time.
The file is not encrypted. The command needs no cluster, and reads only the backup.s3 settings.

Exit code 3 means that an object is missing or damaged. The error then names the last intact restore point.`,
	}

	settings := addConfigFlags(c, a.getenv("PENSTOCK_CONFIG"))
	moment := addMomentFlags(c)
	identityFiles := addIdentityFlag(c)
	c.Flags().StringVar(&to, "to", "", "a new file (mode 0600), or - for standard output")

	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if to == "" || (to == "-" && isTerminal(a.stdout)) {
			return usageError{errors.New("--to is required: a new file, or - for standard output, if it is redirected")}
		}

		request, err := moment.request(*identityFiles)
		if err != nil {
			return err
		}
		cfg, err := settings.loadBackup(a.environ)
		if err != nil {
			return err
		}

		var summary backup.Summary
		fetch := func(w io.Writer) error {
			return a.withFetched(cmd.Context(), cfg, request, func(_ *chain.Fetched, r io.Reader) (err error) {
				summary, err = backup.Copy(w, r)
				return err
			})
		}

		if to == "-" {
			return fetch(a.payloadOut())
		}

		if err := newfile.Write(to, fetch); err != nil {
			return err
		}
		return a.print(checkedBackup{File: to, Summary: &summary}, func(w io.Writer) {
			row(w, "file:", to)
			printBackup(w, summary)
		})
	}
	return c
}
