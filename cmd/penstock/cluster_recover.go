package main

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/user"
	"strings"

	"github.com/spf13/cobra"

	"penstock/node/storage"
)

func (a *app) clusterRecoverCommand() *cobra.Command {
	var reason string
	var settings *settingFlags
	var yes, ignoreBackup, noPause bool
	var cutUnknown uint64
	c := &cobra.Command{
		Use:   "recover --config FILE",
		Short: "Make a stopped node the only voter, after a majority is permanently lost or rolled back",
		Long: `Rebuild a cluster from the data directory of one stopped node. Use this only if a majority of the voters'
disks is permanently lost or was rolled back. Without --yes, the command only prints its plan and the possible losses,
and exits with 1. Pass the configuration and flags of that node's "penstock server".

Run it on the survivor with the longest log (compare "log LAST"). Then set cluster.seeds to this node and start it.
The cluster gets a new id, so the other nodes must join again, with new ids and empty data directories.
It comes up held: it rejects events and sends nothing until you run "penstock cluster resume".

With backup.s3, the plan compares the disk with the backup, which needs the bucket's credentials. If the backup is newer,
restore it instead. The command refuses to lose its entries, or to go on without the comparison, unless you add --ignore-backup.

Also recover an older copy of a disk, such as a volume snapshot, before you start a node on it, so that the cluster comes
up held. Never recover a member of a cluster that still has its majority, but empty its data directory and add it again.`,
		Args: args(cobra.NoArgs),
		RunE: func(*cobra.Command, []string) error {
			cfg, err := settings.load(a.environ)
			if err != nil {
				return err
			}

			// Even a dry run can create files, because it opens the log and the state.
			if err := a.checkDataOwner(cfg.Node.DataDir); err != nil {
				return err
			}

			logger := slog.New(slog.NewTextHandler(a.stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
			report, err := storage.Recover(cfg, storage.RecoverOptions{
				Do:           yes,
				CutUnknown:   cutUnknown,
				NoPause:      noPause,
				IgnoreBackup: ignoreBackup,
				Actor:        localActor(),
				Reason:       reason,
				Logger:       logger,
			})
			if err != nil {
				return err
			}

			if err := a.print(report, func(w io.Writer) { printRecovery(w, report) }); err != nil {
				return err
			}
			if !yes {
				return errors.New("dry run: nothing was changed; run again with --yes to apply")
			}
			return nil
		},
	}

	settings = addSettingFlags(c, a.getenv("PENSTOCK_CONFIG"))
	c.Flags().BoolVar(&yes, "yes", false, "apply the plan")
	c.Flags().BoolVar(&noPause, "no-pause", false, noPauseHelp)
	c.Flags().BoolVar(&ignoreBackup, "ignore-backup", false, "recover even if the backup in backup.s3 is newer than this disk, or can't be listed")
	c.Flags().Uint64Var(&cutUnknown, "cut-unknown", 0, "index of an entry that no available version can read; it and all later entries are dropped")
	c.Flags().StringVar(&reason, "reason", "", "reason to record in the report and the audit trail")
	return c
}

// localActor identifies the local user for the audit record of an offline command.
func localActor() string {
	name := "uid " + fmt.Sprint(os.Getuid())
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	host, _ := os.Hostname()
	return name + "@" + host + " (offline)"
}

func printRecovery(w io.Writer, r *storage.RecoverReport) {
	row(w, "node:", fmt.Sprintf("%s of cluster %s %s", r.Node, r.Cluster, r.OldClusterID))
	// Operators choose a survivor by this index, so it leaves out the entries that are cut off.
	row(w, "log LAST:", fmt.Sprintf("%d (from %d, term %d)", r.LastKept(), r.FirstIndex, r.Term))
	row(w, "state:", fmt.Sprintf("%d, needed from %d on", r.State, r.Floor))
	if u := r.Unknown; u != nil && u.Index != r.CutAt {
		row(w, "unknown entry:", fmt.Sprintf("%d (%s): recover with the version that wrote it. If there is none: --cut-unknown %d", u.Index, u.Why, u.Index))
	}
	if r.Backup != nil {
		row(w, "backup:", describeBackupCheck(*r.Backup))
	}
	if r.RaisesLevel {
		row(w, "feature level:", "rises to 2, which 0.3.0 can't open; to prevent that, run this command with --no-pause and PENSTOCK_CLUSTER_MAX_FEATURE_LEVEL=1")
	}
	if r.CannotHold {
		row(w, "comes up:", "NOT HELD, because cluster.max_feature_level is 1: remove that setting, or recover with --no-pause")
	} else {
		row(w, "comes up:", describeHold(r.Held))
	}

	row(w, "voters:", strings.Join(r.Voters, ", ")+" -> "+r.Node+" alone")
	for _, p := range r.Others {
		row(w, "node "+p.ID+":", fmt.Sprintf("last known log index: %d", p.LastIndex))
	}
	for _, line := range r.MayLose {
		row(w, "may be lost:", line)
	}

	if r.NewClusterID != "" {
		row(w, "done:", "the cluster is now "+r.NewClusterID)
		row(w, "report:", r.Path)
		if r.DamagedLog != "" {
			row(w, "damaged log:", r.DamagedLog+" (delete it when you no longer need it)")
		}
		row(w, "next:", "start this node, with only itself in cluster.seeds; add other nodes with `penstock cluster join ID --voter`")
		printStepsAfterStart(w, r.Held)
	}
}

func describeBackupCheck(c storage.BackupCheck) string {
	switch {
	case c.Error != "":
		return "UNKNOWN, so a recovery needs --ignore-backup: " + c.Error
	case c.Newer:
		return fmt.Sprintf("NEWER than this disk, up to %s: restore it instead, or recover with --ignore-backup", c.Newest)
	case c.Newest.Index == 0:
		return "backup.s3 has none of this cluster"
	}
	return fmt.Sprintf("up to %s, which is not newer than this disk", c.Newest)
}
