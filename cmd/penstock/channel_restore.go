package main

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm"
	"penstock/internal/humanize"
	"penstock/internal/loop"
	"penstock/internal/spec"
	"penstock/node/audit"
	"penstock/node/config"
	"penstock/node/storage/backup/chain"
	"penstock/node/storage/backup/salvage"
)

const (
	// A batch of restored events ends at either limit.
	restoreBatchBytes  = 512 << 10
	restoreBatchEvents = 1000

	// backupWaitTimeout limits how long the command waits for the deletion to reach the bucket.
	backupWaitTimeout  = 2 * time.Minute
	backupPollInterval = 250 * time.Millisecond

	// releaseTimeout limits how long a failed or interrupted run tries to end its reservation.
	releaseTimeout = 10 * time.Second

	maxListedDeletions = 10
)

// channelRestore is one run of "penstock channel restore" (docs/internals/design/backup.md#restoring-one-channel).
type channelRestore struct {
	*app
	client *client.Client

	name         string
	directory    string
	reason       string
	dryRun       bool
	allowReorder bool
	deletionSeq  uint64 // of the audit record, or 0 for the latest deletion

	// ambiguous is set if the command has picked one of several deletions by itself.
	ambiguous bool
}

// channelRestoreReport describes what a restore found in the backup.
type channelRestoreReport struct {
	Channel  string            `json:"channel"`
	DryRun   bool              `json:"dry_run"`
	Index    uint64            `json:"index"`
	At       time.Time         `json:"at"`
	Emitters []restoredEmitter `json:"emitters"`

	// Total counts the events to restore, and Earlier those that an earlier run has committed.
	Total   uint64 `json:"total"`
	Earlier uint64 `json:"earlier"`

	Bytes          uint64 `json:"bytes"` // of all events, uncompressed
	DeadLetterFile string `json:"dead_letter_file,omitempty"`

	// ResendFile has only the events of the dead letters, in the form that "penstock send" takes.
	ResendFile string `json:"resend_file,omitempty"`
}

type restoredEmitter struct {
	Name        string `json:"name"`
	Restored    uint64 `json:"restored"`
	Skipped     uint64 `json:"skipped"`
	DeadLetters uint64 `json:"dead_letters"`
}

func (r *channelRestoreReport) emitter(name string) *restoredEmitter {
	return &r.Emitters[slices.IndexFunc(r.Emitters, func(e restoredEmitter) bool { return e.Name == name })]
}

func (a *app) channelRestoreCommand() *cobra.Command {
	r := &channelRestore{app: a}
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
	c.Flags().StringVar(&r.directory, "directory", ".", "directory for the files with the dead letters, and for a temporary copy of the log")
	c.Flags().StringVar(&r.reason, "reason", "", "reason to record in the audit trail")
	c.Flags().BoolVar(&r.dryRun, "dry-run", false, "read the backup and count the deliveries, without changing anything")
	c.Flags().BoolVar(&r.allowReorder, "allow-reorder", false, "let new events of an ordered channel overtake the restored ones")
	c.Flags().Uint64Var(&r.deletionSeq, "deletion", 0, "the number of the deletion's audit record, if the channel was deleted more than once (default: the latest)")

	c.RunE = func(cmd *cobra.Command, names []string) error {
		request, err := moment.request(*identityFiles)
		if err != nil {
			return err
		}
		if r.deletionSeq != 0 && (!request.Before.IsZero() || request.BeforeIndex != 0) {
			return usageError{errors.New("give only one of --deletion, --before and --before-index")}
		}

		cfg, err := settings.loadBackup(a.environ)
		if err != nil {
			return err
		}
		if cfg.Backup.S3.Bucket == "" {
			return errNoBackupBucket
		}

		if r.client, err = a.connect(); err != nil {
			return err
		}
		defer r.client.Close()

		ctx, stop := interruptible(cmd.Context())
		defer stop()
		r.name = names[0]
		return r.run(ctx, cfg, request)
	}
	return c
}

func (r *channelRestore) run(ctx context.Context, cfg config.Config, request chain.Request) error {
	cluster, err := r.client.Cluster(ctx)
	if err != nil {
		return err
	}
	request.ClusterID = cmp.Or(request.ClusterID, cluster.ClusterID)

	var deletion *salvage.Deletion
	if request.Before.IsZero() && request.BeforeIndex == 0 {
		if deletion, request.Before, err = r.findDeletion(ctx); err != nil {
			return err
		}

		// The audit record precedes the deletion in the log, and the entries in between may hold events and outcomes, so
		// read on until the deletion itself.
		request.Until = deletion.In
	} else {
		r.notef("warning: events from after the chosen moment are left out, even if they came before the deletion; " +
			"to get them all, leave out --before and --before-index")
	}

	// Reserve the channel first, because reading the backup can take a long time and producers do not retry a 404.
	if err := r.reserve(ctx); err != nil {
		if client.Unknown(err) || ctx.Err() != nil {
			r.release(ctx)
		}
		return err
	}

	r.awaitBackup(ctx, cluster.StateHash.Index)
	err = r.restore(ctx, cfg, request, deletion)
	if err != nil && !r.dryRun {
		r.release(ctx)
	}
	return err
}

// findDeletion returns the deletion to undo, and the time at which it was requested.
func (r *channelRestore) findDeletion(ctx context.Context) (*salvage.Deletion, time.Time, error) {
	page, err := r.client.AuditPage(ctx, client.AuditOptions{
		Action: audit.ChannelDelete,
		Target: r.name,
		Newest: true,
		Limit:  1000,
	})
	if err != nil {
		return nil, time.Time{}, fmt.Errorf("find the deletion: %w", err)
	}

	deletions := possibleDeletions(page.Records, r.name)
	record, err := r.chooseDeletion(deletions)
	if err != nil {
		return nil, time.Time{}, err
	}

	r.ambiguous = r.deletionSeq == 0 && len(deletions) > 1
	if r.ambiguous {
		r.notef("warning: %s was deleted more than once, and this restores the latest deletion; the others are:", r.name)
		for _, d := range deletions[1:min(len(deletions), maxListedDeletions)] {
			r.notef("  --deletion %d   at %s by %s", d.Seq, d.At, d.Actor)
		}
	}

	deletion := &salvage.Deletion{Channel: r.name}
	id, err := hex.DecodeString(record.ID)
	if err != nil {
		return nil, time.Time{}, fmt.Errorf("read the id of audit record %d: %w", record.Seq, err)
	}
	copy(deletion.Intent[:], id)

	at, err := time.Parse(time.RFC3339Nano, record.At)
	return deletion, at, err
}

// possibleDeletions returns the records that may have deleted the channel. That includes those without a known outcome,
// because the node may have failed between the deletion and the record of its success.
func possibleDeletions(records []apitype.AuditRecord, channel string) []apitype.AuditRecord {
	return slices.DeleteFunc(records, func(record apitype.AuditRecord) bool {
		failed := record.Result == fsm.AuditRejected || record.Result == fsm.AuditFailure
		return failed || !slices.Contains(record.IDs, channel)
	})
}

// chooseDeletion returns the record that --deletion names, or by default the first, which is the latest.
func (r *channelRestore) chooseDeletion(deletions []apitype.AuditRecord) (apitype.AuditRecord, error) {
	if len(deletions) == 0 {
		return apitype.AuditRecord{}, fmt.Errorf("the audit trail has no deletion of channel %s: check the name, or choose a moment with --before", r.name)
	}

	for _, d := range deletions {
		if r.deletionSeq == 0 || d.Seq == r.deletionSeq {
			return d, nil
		}
	}
	return apitype.AuditRecord{}, fmt.Errorf("--deletion: audit record %d is not a deletion of channel %s", r.deletionSeq, r.name)
}

// reserve asks the cluster to respond to the channel's producers with 503 instead of 404. If the channel exists, only
// cancellations are held back.
func (r *channelRestore) reserve(ctx context.Context) error {
	if r.dryRun {
		return nil
	}

	progress, err := r.begin(ctx, apitype.RestoreRequest{})
	if err != nil {
		return err
	}

	if progress.Holds {
		r.notef("producers of %s get 503 for now, which they should retry", r.name)
	} else if progress.ID == "" {
		r.notef("warning: %s exists already, so cancellations since it was created have missed the events in the backup; "+
			"further ones get 503 until the restore ends", r.name)
	}
	return nil
}

// release ends the reservation of an existing channel after a failure, because the restore may have been a mistake. It tells
// the operator if producers still have to wait.
func (r *channelRestore) release(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
	defer cancel()

	progress, err := r.client.RestoreProgress(ctx, r.name)
	if err == nil && progress.ID == "" && !progress.Placeholder {
		progress, err = r.begin(ctx, apitype.RestoreRequest{Release: true})
	}

	if err != nil {
		r.notef("Producers of %s may get 503 until you run this command again.", r.name)
	} else if progress.Holds || progress.Copied < progress.Total {
		r.notef("Producers of %s may get 503 until you run this command again. To give up, delete the channel.", r.name)
	}
}

func (r *channelRestore) begin(ctx context.Context, request apitype.RestoreRequest) (progress apitype.RestoreProgress, err error) {
	request.AllowReorder = r.allowReorder
	request.Reason = r.reason
	err = retryTemporary(ctx, func() (err error) {
		progress, err = r.client.BeginRestore(ctx, r.name, request)
		return err
	})
	return progress, err
}

// awaitBackup waits until the bucket holds the log up to index. It gives up silently, because reading the backup later
// shows whether it reaches far enough.
func (r *channelRestore) awaitBackup(ctx context.Context, index uint64) {
	ctx, cancel := context.WithTimeout(ctx, backupWaitTimeout)
	defer cancel()

	for announced := false; ; announced = true {
		status, err := r.client.Status(ctx, 0)
		if err != nil || status.Backup.Continuous == nil || status.Backup.Continuous.SavedIndex >= index {
			return
		}

		if !announced {
			r.notef("waiting for the next upload of the log")
		}
		if !loop.Sleep(ctx, backupPollInterval) {
			return
		}
	}
}

func (r *channelRestore) restore(ctx context.Context, cfg config.Config, request chain.Request, deletion *salvage.Deletion) error {
	var old *salvage.Channel
	err := r.withFetched(ctx, cfg, request, func(fetched *chain.Fetched, in io.Reader) (err error) {
		// The channel goes live at once, so a forged one would receive real events. A backup that contains this
		// cluster's deletion is known to be ours, but a restore to a chosen moment has no such proof.
		if err := fetched.CheckOneWriter(); err != nil && deletion == nil {
			return err
		}

		old, err = salvage.Open(in, r.name, r.directory, deletion)
		return err
	})
	if err != nil {
		return err
	}
	defer old.Close()

	// Read everything once before the first copy, so that a fault in the backup cannot stop the restore halfway.
	report, err := r.survey(ctx, old)
	if err != nil {
		return err
	}
	// An empty channel was probably created after the deletion that matters, and its restore would block the right one.
	if r.ambiguous && report.Total == 0 {
		return fmt.Errorf("nothing was pending at the latest deletion of %s; choose one of its deletions with --deletion, "+
			"which `penstock audit` lists", r.name)
	}
	if err := r.checkTarget(ctx, old, report); err != nil {
		return err
	}

	if !r.dryRun {
		if err := r.copyDeliveries(ctx, old, report); err != nil {
			return err
		}
	}

	r.warn(lossWarnings(old))
	if warnings, err := r.stateWarnings(ctx, old); err != nil {
		r.notef("warning: could not check which sources and emitters are paused: %v", err)
	} else {
		r.warn(warnings)
	}
	return r.printReport(report)
}

// survey counts the deliveries, and exports the dead letters unless this is a dry run.
func (r *channelRestore) survey(ctx context.Context, old *salvage.Channel) (*channelRestoreReport, error) {
	report := &channelRestoreReport{Channel: r.name, DryRun: r.dryRun, Emitters: []restoredEmitter{}}
	report.Index, report.At = old.Moment()
	for _, e := range old.Emitters {
		report.Emitters = append(report.Emitters, restoredEmitter{Name: e.Emitter})
	}

	if r.dryRun {
		return report, r.count(ctx, old, report, io.Discard, io.Discard)
	}

	// Files with these names are from an earlier run for the same moment, so they have the same content.
	id := old.RestoreID()[:8]
	letterFile := filepath.Join(r.directory, fmt.Sprintf("%s-dead-letters-%s.ndjson", r.name, id))
	resendFile := filepath.Join(r.directory, fmt.Sprintf("%s-resend-%s.ndjson", r.name, id))
	for _, file := range []string{letterFile, resendFile} {
		if err := os.Remove(file); err != nil && !errors.Is(err, os.ErrNotExist) {
			return nil, err
		}
	}

	err := writeNewFile(letterFile, func(letters io.Writer) error {
		return writeNewFile(resendFile, func(events io.Writer) error {
			return r.count(ctx, old, report, letters, events)
		})
	})
	if err != nil {
		return nil, err
	}

	if !slices.ContainsFunc(report.Emitters, func(e restoredEmitter) bool { return e.DeadLetters > 0 }) {
		return report, errors.Join(os.Remove(letterFile), os.Remove(resendFile))
	}
	report.DeadLetterFile = letterFile
	report.ResendFile = resendFile
	return report, nil
}

// count fills in the report's totals, and writes dead letters and poison events to letters as NDJSON. It also writes their bare
// events to events, because a tool that extracted them from the letters might round their numbers.
func (r *channelRestore) count(ctx context.Context, old *salvage.Channel, report *channelRestoreReport, letters, events io.Writer) error {
	encoder := json.NewEncoder(letters)
	encoder.SetEscapeHTML(false)
	written := map[event.Position]bool{}
	export := func(l salvage.Letter) error {
		report.emitter(l.Emitter).DeadLetters++
		if err := encoder.Encode(l); err != nil {
			return err
		}

		// A resent event reaches every emitter, so one line is enough even if it failed at several.
		if written[l.Position] {
			return nil
		}
		written[l.Position] = true
		_, err := fmt.Fprintf(events, "%s\n", l.Event)
		return err
	}
	if err := old.DeadLetters(ctx, export); err != nil {
		return err
	}

	bar := r.progress()
	defer bar.end()
	err := old.Pending(ctx, func(d salvage.Delivery) error {
		switch d.Fate {
		case salvage.Poison:
			return export(d.AsLetter())
		case salvage.Attempted:
			report.emitter(d.Emitter.Emitter).Skipped++
		default:
			report.emitter(d.Emitter.Emitter).Restored++
		}
		return nil
	})
	if err != nil {
		return err
	}

	return old.Copies(ctx, func(e apitype.RestoredEvent) error {
		report.Total++
		report.Bytes += uint64(len(e.Event))
		bar.show(report.Total, 0, fmt.Sprintf("found %d pending events", report.Total))
		return nil
	})
}

// checkTarget fails if someone has created the channel again, and that channel cannot take the deliveries.
func (r *channelRestore) checkTarget(ctx context.Context, old *salvage.Channel, report *channelRestoreReport) error {
	progress, err := r.client.RestoreProgress(ctx, r.name)
	if client.NotFound(err) || progress.Placeholder {
		return nil
	}
	if err != nil {
		return err
	}

	if progress.ID != "" && progress.ID != old.RestoreID() {
		return fmt.Errorf("channel %s has been restored from another moment, so this one could send deliveries twice; "+
			"use the same flags as before, or delete the channel first", r.name)
	}
	report.Earlier = progress.Copied

	live, err := r.client.Channel(ctx, r.name)
	if err != nil {
		return err
	}
	if live.Index == old.Index {
		return fmt.Errorf("channel %s has not been deleted since that moment, so it still has its deliveries; to send events again, use `penstock replay`", r.name)
	}

	liveSpec, err := spec.ParseOutline(live.Spec)
	if err != nil {
		return err
	}
	finished := progress.ID != "" && progress.Copied == progress.Total
	if finished {
		return nil
	}
	if liveSpec.Order != spec.OrderNone && live.Accepted > progress.Copied && !r.allowReorder {
		return fmt.Errorf("channel %s is ordered and has new events, which would come before the restored ones; pass --allow-reorder to accept that", r.name)
	}

	for _, e := range report.Emitters {
		takesCopies := func(have spec.Emitter) bool { return have.Name == e.Name && !have.Draining }
		if e.Restored > 0 && !slices.ContainsFunc(liveSpec.Emitters, takesCopies) {
			return fmt.Errorf("emitter %s had %d pending deliveries, but is missing or draining in the new channel; add it, and run this command again",
				e.Name, e.Restored)
		}
	}
	return nil
}

// copyDeliveries sends the pending deliveries to the cluster. It returns nil only once the cluster reports that it has
// committed all of them.
func (r *channelRestore) copyDeliveries(ctx context.Context, old *salvage.Channel, report *channelRestoreReport) error {
	restored, _ := old.RestoredSpec()
	request := apitype.RestoreRequest{
		ID:     old.RestoreID(),
		Moment: fmt.Sprintf("index %d at %s", report.Index, report.At.Format(time.RFC3339Nano)),
		Spec:   restored.Canonical(),
		Total:  report.Total,
		Paused: old.ToPause(),
	}

	progress, err := r.begin(ctx, request)
	if err != nil {
		return err
	}
	report.Earlier = progress.Copied

	bar := r.progress()
	defer bar.end()
	sender := &restoreSender{client: r.client, channel: r.name, progress: progress}

	var seen uint64
	err = old.Copies(ctx, func(e apitype.RestoredEvent) error {
		// Skip the events that the cluster already has.
		seen++
		if seen <= sender.progress.Copied {
			return nil
		}

		bar.show(sender.progress.Copied, report.Total, fmt.Sprintf("restored %d of %d events", sender.progress.Copied, report.Total))
		return sender.add(ctx, e)
	})
	if err != nil {
		return err
	}
	if err := sender.flush(ctx); err != nil {
		return err
	}

	if sender.progress.Copied != report.Total || sender.progress.Holds {
		return fmt.Errorf("the cluster has only %d of %d events; run this command again", sender.progress.Copied, report.Total)
	}
	return nil
}

// restoreSender sends events in batches. Each batch continues from the progress that the cluster last reported.
type restoreSender struct {
	client   *client.Client
	channel  string
	progress apitype.RestoreProgress

	unsent      []apitype.RestoredEvent
	unsentBytes int
}

func (s *restoreSender) add(ctx context.Context, d apitype.RestoredEvent) error {
	s.unsent = append(s.unsent, d)
	s.unsentBytes += len(d.Event)
	if s.unsentBytes < restoreBatchBytes && len(s.unsent) < restoreBatchEvents {
		return nil
	}
	return s.flush(ctx)
}

func (s *restoreSender) flush(ctx context.Context) error {
	if len(s.unsent) == 0 {
		return nil
	}

	batch := apitype.RestoreBatch{ID: s.progress.ID, Offset: s.progress.Copied, Events: s.unsent}

	var progress apitype.RestoreProgress
	err := retryTemporary(ctx, func() (err error) {
		progress, err = s.client.RestoreEvents(ctx, s.channel, batch)
		return err
	})
	if err != nil {
		return fmt.Errorf("restore the events from %d of %d on: %w", batch.Offset+1, s.progress.Total, err)
	}
	if sent := batch.Offset + uint64(len(s.unsent)); progress.Copied < sent {
		return fmt.Errorf("the cluster has %d events after %d were sent; run this command again", progress.Copied, sent)
	}

	s.progress = progress
	s.unsent, s.unsentBytes = nil, 0
	return nil
}

// lossWarnings lists what the restore does not bring back.
func lossWarnings(old *salvage.Channel) (warnings []string) {
	for _, e := range old.Emitters {
		if e.Pending > 0 && (e.Spec.Kind == spec.KindPlugin || e.Spec.IdempotentBy == spec.ByBatchID) {
			warnings = append(warnings, fmt.Sprintf("the deliveries of emitter %s get new batch ids and sequence numbers, "+
				"so its destination may not recognize an attempt from just before the deletion as a duplicate", e.Emitter))
		}
	}

	for _, name := range old.UnfinishedJobs() {
		warnings = append(warnings, fmt.Sprintf("job %s was unfinished and is not restored", name))
	}
	return warnings
}

// stateWarnings lists the sources and emitters that need the operator's attention. It asks the cluster, because the
// channel may be from an earlier run, or somebody may have created it.
func (r *channelRestore) stateWarnings(ctx context.Context, old *salvage.Channel) ([]string, error) {
	progress, err := r.client.RestoreProgress(ctx, r.name)
	if client.NotFound(err) || progress.Placeholder {
		return plannedWarnings(old), nil
	}
	if err != nil {
		return nil, err
	}

	sources, err := r.client.Sources(ctx, r.name)
	if err != nil {
		return nil, err
	}
	var warnings []string
	for _, source := range sources {
		if source.State == apitype.EmitterPaused {
			warnings = append(warnings, fmt.Sprintf(sourcePausedWarning, source.Name))
		} else if !source.Removed {
			warnings = append(warnings, fmt.Sprintf("source %s is not paused, and has started like a new one; check where it has started", source.Name))
		}
	}

	ledger, err := r.client.Ledger(ctx, r.name)
	if err != nil {
		return nil, err
	}
	for _, e := range ledger.Emitters {
		if e.Paused {
			warnings = append(warnings, fmt.Sprintf(emitterPausedWarning, e.Emitter))
		}
	}
	return append(warnings, changeWarnings(old)...), nil
}

const (
	sourcePausedWarning  = "source %s is paused, and starts like a new one; check where it should start, and then run `penstock source resume`"
	emitterPausedWarning = "emitter %s stays paused until `penstock emitter resume`"
)

// plannedWarnings is stateWarnings for a dry run, when the channel does not exist yet.
func plannedWarnings(old *salvage.Channel) (warnings []string) {
	for _, source := range old.Spec.Sources {
		warnings = append(warnings, fmt.Sprintf(sourcePausedWarning, source.Name))
	}
	for _, name := range old.ToPause() {
		warnings = append(warnings, fmt.Sprintf(emitterPausedWarning, name))
	}
	return append(warnings, changeWarnings(old)...)
}

// changeWarnings describes the changes that the channel was in the middle of, and that a restore can't continue.
func changeWarnings(old *salvage.Channel) (warnings []string) {
	restored, undrained := old.RestoredSpec()
	if restored.Order != old.Spec.Order {
		warnings = append(warnings, "the backlog has events from before a change of the order keys, so it needs order: total, "+
			"which sends one batch at a time; apply your file to order by key again")
	}
	for _, b := range old.Successors() {
		warnings = append(warnings, fmt.Sprintf("emitter %s replaces %s, so to keep the order, it must be paused until %[2]s has no pending events",
			b.Emitter, b.Awaited))
	}

	for _, name := range undrained {
		warnings = append(warnings, fmt.Sprintf("emitter %s was draining, but cannot drain during a restore; apply your file to drain it again", name))
	}
	return warnings
}

func (r *channelRestore) printReport(report *channelRestoreReport) error {
	return r.print(report, func(w io.Writer) {
		row(w, "EMITTER", "PENDING", "SKIPPED", "DEAD LETTERS")
		for _, e := range report.Emitters {
			row(w, e.Name, e.Restored, e.Skipped, e.DeadLetters)
		}

		moment := fmt.Sprintf("as of %s (index %d)", report.At.Format(time.RFC3339Nano), report.Index)
		fmt.Fprintln(w)
		if report.DryRun {
			row(w, fmt.Sprintf("Would restore %s with %d pending events, %s. Nothing was changed.", r.name, report.Total, moment))
			row(w, fmt.Sprintf("They would add about %s to the log, before compression.", humanize.Bytes(report.Bytes)))
		} else {
			row(w, fmt.Sprintf("Restored %s %s. The cluster has committed all %d pending events.", r.name, moment, report.Total))
		}

		if report.Earlier > 0 {
			row(w, fmt.Sprintf("An earlier run had committed %d of them.", report.Earlier))
		}
		if report.DeadLetterFile != "" {
			row(w, "The dead letters are in "+report.DeadLetterFile+".")
			row(w, "The command below sends their events again, without stored headers and SQS message attributes. All filters")
			row(w, "decide anew, so one that reads event.headers can send them to another emitter, or to none.")
			row(w, fmt.Sprintf("  penstock send %s %s", r.name, humanize.Shell(report.ResendFile)))
		}
	})
}
