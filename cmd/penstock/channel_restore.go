package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/internal/humanize"
	"penstock/node/channelrestore"
	"penstock/node/storage/backup/chain"
)

func (a *app) channelRestoreCommand() *cobra.Command {
	r := &channelrestore.Restore{Terminal: restoreTerminal{a}}
	c := &cobra.Command{
		Use:   "restore CHANNEL --config FILE",
		Short: "Restore a deleted channel and its pending deliveries from the continuous backup",
		Long: `Create a deleted channel again, and give each emitter the deliveries that were pending just before the deletion,
with their ids, attributes, order and due times. Sources stay paused. Dead letters are written to a file,
and their events to a second one that you can pass to "penstock send".

The command reads and decrypts the backup on this machine, and needs only the backup.s3 settings.
While it runs, producers get 503 instead of 404 until the channel can accept new events.
If it is interrupted, run it again: it continues where it stopped, and sends nothing twice.`,
		Args: args(cobra.ExactArgs(1)),
	}

	settings := addConfigFlags(c, a.getenv("PENSTOCK_CONFIG"))
	moment := addMomentFlags(c)
	identityFiles := addIdentityFlag(c)
	c.Flags().Lookup("before").Usage = "instead of the state before the latest deletion, the one just before this time" + timeSpellings
	c.Flags().Lookup("cluster-id").Usage = "the id of the cluster that wrote the backup (default: the running one)"
	c.Flags().StringVar(&r.Directory, "directory", ".", "directory for the files with the dead letters, and for a temporary copy of the log")
	c.Flags().StringVar(&r.Reason, "reason", "", "reason to record in the audit trail")
	c.Flags().BoolVar(&r.DryRun, "dry-run", false, "read the backup and count the deliveries, without changing anything")
	c.Flags().BoolVar(&r.AllowReorder, "allow-reorder", false, "let new events of an ordered channel overtake the restored ones")
	c.Flags().Uint64Var(&r.DeletionSeq, "deletion", 0, "the number of the deletion's audit record, if the channel was deleted more than once (default: the latest)")

	c.RunE = func(cmd *cobra.Command, names []string) error {
		request, err := moment.request(*identityFiles)
		if err != nil {
			return err
		}
		if r.DeletionSeq != 0 && (!request.Before.IsZero() || request.BeforeIndex != 0) {
			return usageError{errors.New("give only one of --deletion, --before and --before-index")}
		}

		cfg, err := settings.loadBackup(a.environ)
		if err != nil {
			return err
		}
		if cfg.Backup.S3.Bucket == "" {
			return errNoBackupBucket
		}

		if r.Client, err = a.connect(); err != nil {
			return err
		}
		defer r.Client.Close()

		r.Channel = names[0]
		r.Retry = client.Retry{For: retryTimeout}
		r.Fetch = func(ctx context.Context, request chain.Request, use func(*chain.Fetched, io.Reader) error) error {
			return a.withFetched(ctx, cfg, request, use)
		}

		ctx, stop := interruptible(cmd.Context())
		defer stop()
		report, err := r.Run(ctx, request)
		if err != nil {
			return err
		}
		return a.printRestoreReport(report)
	}
	return c
}

// restoreTerminal implements channelrestore.Terminal.
type restoreTerminal struct{ app *app }

func (t restoreTerminal) Notef(format string, v ...any) { t.app.notef(format, v...) }
func (t restoreTerminal) Warn(warnings []string)        { t.app.warn(warnings) }
func (t restoreTerminal) NewBar() channelrestore.Bar    { return restoreBar{t.app.progress()} }

type restoreBar struct{ *progress }

func (b restoreBar) Show(done, total uint64, text string) { b.show(done, total, text) }
func (b restoreBar) End()                                 { b.end() }

func (a *app) printRestoreReport(report *channelrestore.Report) error {
	return a.print(report, func(w io.Writer) {
		row(w, "EMITTER", "PENDING", "SKIPPED", "DEAD LETTERS")
		for _, e := range report.Emitters {
			row(w, e.Name, e.Restored, e.Skipped, e.DeadLetters)
		}

		moment := fmt.Sprintf("as of %s (index %d)", report.At.Format(time.RFC3339Nano), report.Index)
		fmt.Fprintln(w)
		if report.DryRun {
			row(w, fmt.Sprintf("Would restore %s with %d pending events, %s. Nothing was changed.", report.Channel, report.Total, moment))
			row(w, fmt.Sprintf("They would add about %s to the log, before compression.", humanize.Bytes(report.Bytes)))
		} else {
			row(w, fmt.Sprintf("Restored %s %s. The cluster has committed all %d pending events.", report.Channel, moment, report.Total))
		}

		if report.Earlier > 0 {
			row(w, fmt.Sprintf("An earlier run had committed %d of them.", report.Earlier))
		}
		if report.DeadLetterFile != "" {
			row(w, "The dead letters are in "+report.DeadLetterFile+".")
			row(w, "The command below sends their events again, without stored headers and SQS message attributes. All filters")
			row(w, "decide anew, so one that reads event.headers can send them to another emitter, or to none.")
			row(w, fmt.Sprintf("  penstock send %s %s", report.Channel, humanize.Shell(report.ResendFile)))
		}
	})
}
