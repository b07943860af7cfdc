package main

import (
	"errors"
	"io"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
)

// jobStarter holds the flags that "replay" and "dlq replay" share, and starts their job.
type jobStarter struct {
	jobCommands
	req          apitype.JobRequest
	dryRun, wait bool
}

func newJobStarter(a *app, c *cobra.Command, kind string) *jobStarter {
	s := &jobStarter{jobCommands: jobCommands{a}, req: apitype.JobRequest{Kind: kind}}
	f := c.Flags()
	f.StringVar(&s.req.Channel, "channel", "", "the job's channel")
	f.StringVar(&s.req.Emitter, "emitter", "", "the job's emitter")
	f.StringVar(&s.req.Type, "type", "", "only events of this type, or with a prefix such as order.*")
	f.StringVar(&s.req.Since, "since", "", "start this long ago (2h), or at this time (RFC 3339)")
	f.Uint64Var(&s.req.FromIndex, "from-index", 0, "start at this log index")
	f.StringVar(&s.req.Rate, "rate", "", "send at most this many events, such as 100/s")
	f.BoolVar(&s.req.NewIDs, "new-ids", false, "give the events new ids, so that the destination cannot ignore them as repeats")
	f.StringVar(&s.req.Reason, "reason", "", "reason to record in the audit trail")
	f.BoolVar(&s.dryRun, "dry-run", false, "show the planned attempts without making them")
	f.BoolVar(&s.wait, "wait", false, waitUsage)
	return s
}

func replayCommand(a *app) *cobra.Command {
	c := &cobra.Command{
		Use: "replay --channel C --emitter E (--since T | --from-index N)", Short: "Send delivered events again, as a job", Args: args(cobra.NoArgs),
		Long: `Start a job that sends events from the log to one emitter again. The ledger does not change.
Try --dry-run first: it counts the events, and those that are gone. For dead letters, use "dlq replay".`,
	}
	s := newJobStarter(a, c, apitype.JobDelivered)
	c.RunE = func(cmd *cobra.Command, _ []string) error { return s.start(cmd) }
	return c
}

func dlqReplayCommand(a *app) *cobra.Command {
	c := &cobra.Command{
		Use: "replay (ID... | --channel C --emitter E)", Short: "Replay 1 to 50 dead letters by id, or any number as a job",
		Long: `Send dead letters again. Check first that the destination works.

With ids, make one attempt for each and wait for its status: delivered, filtered, failed, not_found, resolved,
in_progress, forbidden or unknown. Filtered and resolved are no failures. If a status is unknown, check it with "dlq show".

An emitter gets only the events that its types and filter select. Poison that its own emitter does not select is closed
as filtered.

With --channel and --emitter, start a job that runs in the cluster. Follow it with "job show".`,
		Args: args(cobra.MaximumNArgs(50)),
	}
	s := newJobStarter(a, c, apitype.JobDeadLetters)
	c.Flags().StringVar(&s.req.Error, "error", "", "only dead letters with this status (404), range (4xx) or class (transient)")
	c.Flags().BoolVar(&s.req.Force, "force", false, "also replay poison events")
	c.Flags().StringVar(&s.req.To, "to", "", "send copies to this emitter; the dead letters stay open")
	c.Flags().BoolVar(&s.req.IgnoreFilter, "ignore-filter", false, "send also what the emitter does not select; needs the role consumer")
	closes := c.Flags().Bool("close", false, "with ids and --to: count the dead letters as delivered")
	c.RunE = func(cmd *cobra.Command, ids []string) error {
		if *closes && (len(ids) == 0 || s.req.To == "") {
			return usageError{errors.New("--close needs ids and --to")}
		}
		if len(ids) == 0 {
			return s.start(cmd)
		}
		r := apitype.ActRequest{
			Reason: s.req.Reason, Force: s.req.Force, IgnoreFilter: s.req.IgnoreFilter, DryRun: s.dryRun, To: s.req.To, Copy: s.req.To != "" && !*closes,
		}
		if s.req != (apitype.JobRequest{Kind: s.req.Kind, Reason: r.Reason, Force: r.Force, IgnoreFilter: r.IgnoreFilter, To: r.To}) {
			return usageError{errors.New("ids go only with --to, --close, --force, --ignore-filter, --dry-run and --reason; the other flags start a job")}
		}
		if !cmd.Flags().Changed("timeout") {
			a.timeout = replayTimeout
		}
		return a.act(cmd, ids, r, (*client.Client).Replay, "delivered", "filtered", "resolved", "would_replay", "would_filter")
	}
	return c
}

func (s *jobStarter) start(cmd *cobra.Command) error {
	if s.req.Channel == "" || s.req.Emitter == "" {
		return usageError{errors.New("a job needs --channel and --emitter")}
	}
	c, err := s.connect()
	if err != nil {
		return err
	}
	defer c.Close()
	if s.dryRun {
		p, err := c.PreviewJob(cmd.Context(), s.req)
		if err != nil {
			return err
		}
		s.warn(p.Warnings)
		return s.print(jobPreviewJSONOf(p), func(w io.Writer) {
			row(w, "WOULD SEND", "BATCHES", "SKIPPED", "GONE")
			row(w, p.Selected, p.Batches, p.Skipped, p.Gone)
		})
	}
	j, err := c.StartJob(cmd.Context(), s.req)
	if err != nil {
		return err
	}
	s.warn(j.Warnings)
	s.talk("follow the job with: penstock job show %s", plain(j.ID))
	if s.wait {
		return s.await(cmd.Context(), c, j.ID)
	}
	return s.printJob(j)
}

// warn prints the server's warnings on standard error.
func (a *app) warn(warnings []string) {
	for _, text := range warnings {
		a.talk("warning: %s", plain(text))
	}
}
