package main

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/delivery"
	"penstock/internal/humanize"
	"penstock/internal/loop"
)

const (
	defaultRetryWait  = 10 * time.Second
	retryPollInterval = 250 * time.Millisecond
)

// retrySettleTime is how long an emitter must go without a delivery before a failure counts as the result. The wait is needed
// because some keys may fail while others get through, and because a status can be slightly stale. Tests shorten it.
var retrySettleTime = 2 * time.Second

// The results of a retry.
const (
	retryIdle      = "idle" // nothing had failed
	retryDelivers  = "delivers"
	retryFails     = "fails"
	retryUnknown   = "unknown"
	retryRequested = "requested" // the command did not wait for the result
)

// retryReport is the output of "emitter retry".
type retryReport struct {
	apitype.Retried
	Result    string                `json:"result"`
	Delivered uint64                `json:"delivered"` // while the command watched
	Emitter   apitype.EmitterDetail `json:"emitter"`   // at the end
}

func (a *app) emitterRetryCommand() *cobra.Command {
	var reason string
	var wait time.Duration
	c := a.singleEmitterCommand("retry", "Retry everything that an emitter is waiting to send",
		`Retry now instead of waiting for the backoff, after you have fixed the destination. The command watches the emitter and
reports the result. It exits with 1 if deliveries still fail, and with 4 if no attempt has finished in time.
It also resends every parked event, even if it was rejected, so it asks first if there are any. To choose among them, use "dlq replay".`,
		func(ctx context.Context, c *client.Client, channel, name string) error {
			r, err := a.retry(ctx, c, channel, name, reason, wait)
			if err != nil {
				return err
			}
			return cmp.Or(a.printPage(r, r.describe), r.exitError())
		})

	c.Flags().StringVar(&reason, "reason", "", "reason to record in the audit trail")
	c.Flags().DurationVar(&wait, "wait", defaultRetryWait, "how long to watch for the result; 0 returns immediately")
	return a.withYesFlag(c)
}

// retry asks an emitter to retry now, and then watches it for up to wait to find out whether that helped.
func (a *app) retry(ctx context.Context, c *client.Client, channel, name, reason string, wait time.Duration) (r retryReport, err error) {
	before, err := c.Emitter(ctx, channel, name)
	if err != nil {
		return r, err
	}

	// Retrying events would be sent again anyway, but parked ones may be rejected or exhausted.
	if parked := before.Ledger.Parked; parked > 0 {
		if err := a.confirm(ctx, c, "resend "+humanize.Count(parked, "parked event")+" of "+channel+"/"+name); err != nil {
			return r, err
		}
	}

	r.Emitter = before
	r.Result = retryRequested
	r.Retried, err = c.RetryEmitter(ctx, channel, name, reason)
	if err != nil {
		return r, err
	}

	// There is no point in watching a queue, because its next worker may not ask for events for a long time.
	needsWorker := before.Queue != nil && r.Keys > 0
	if wait <= 0 || needsWorker {
		return r, nil
	}

	if r.Keys == 0 && !before.AwaitsRetry() {
		r.Result = retryIdle
		return r, nil
	}

	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	bar := a.progress()
	defer bar.end()

	r.Result = retryUnknown
	for lastDelivery := time.Now(); loop.Sleep(ctx, retryPollInterval); {
		current, err := c.Emitter(ctx, channel, name)
		if err != nil {
			// The retry has already been requested, so a failed poll only leaves its result unknown.
			continue
		}

		if current.Ledger.Delivered > r.Emitter.Ledger.Delivered {
			lastDelivery = time.Now()
		}
		recovered := r.updateResult(before.Emitter, current)
		keepsFailing := r.Result == retryFails && current.InFlight == 0 && time.Since(lastDelivery) >= retrySettleTime
		if recovered || keepsFailing {
			break
		}

		bar.show(0, 0, fmt.Sprintf("watching %s/%s: %s delivered, %s pending", channel, name, humanize.Number(r.Delivered), humanize.Number(current.Ledger.Pending)))
	}
	return r, nil
}

// updateResult updates the result from the emitter's current state, and reports whether the emitter has recovered.
func (r *retryReport) updateResult(before apitype.Emitter, now apitype.EmitterDetail) (recovered bool) {
	r.Emitter = now
	r.Delivered = max(now.Ledger.Delivered, before.Ledger.Delivered) - before.Ledger.Delivered

	// Even a working destination fails occasionally, so it is enough that the backlog has shrunk by more events than
	// are waiting for a retry.
	draining := before.Ledger.Pending > now.Ledger.Pending+uint64(now.Retrying)

	// The same goes for parked keys, if more were freed than have failed again. Retrying includes those that await their turn.
	failedKeys := now.ParkedKeys - now.ResendingKeys + max(uint64(now.Retrying), now.ResendingKeys) - now.ResendingKeys
	freedKeys := before.ParkedKeys - min(before.ParkedKeys, now.ResendingKeys+failedKeys)
	unparking := freedKeys > failedKeys

	working := r.Delivered > 0 && now.State != apitype.EmitterDown
	recovered = working && now.ParkedKeys == 0 && (now.Retrying == 0 || draining || unparking)

	// The emitter's rate may spread the parked events over more time than the command watches.
	underWay := working && now.ResendingKeys > 0 && unparking

	failedAgain := now.LastFailure != nil && (before.LastFailure == nil || now.LastFailure.At != before.LastFailure.At)
	switch {
	case !recovered && !underWay && failedAgain:
		r.Result = retryFails
	case r.Delivered > 0:
		r.Result = retryDelivers
	}
	return recovered
}

func (r retryReport) exitError() error {
	switch r.Result {
	case retryFails:
		return errReported
	case retryUnknown:
		return errActionUnknown
	}
	return nil
}

func (r retryReport) describe(p *page) {
	e := r.Emitter
	name := e.Channel + "/" + e.Name

	switch r.Result {
	case retryRequested:
		p.line(bold, name+" is retrying now")
		p.line(cyan, "    penstock emitter show "+name)
		return
	case retryIdle:
		p.line(bold, name+" has no events to retry")
	case retryDelivers:
		p.line(green, name+" is delivering again")
	case retryFails:
		p.line(red, name+" has failed again")
		p.paragraph("", e.LastFailure.Error+" "+quoted(e.LastFailure.Response))
	default:
		describeWait(p, e.Emitter)
	}

	if r.Result != retryIdle {
		p.paragraph("", fmt.Sprintf("Since the retry: %s delivered. Now: %s pending, %s.",
			humanize.Number(r.Delivered), humanize.Number(e.Ledger.Pending), humanize.Count(e.ParkedKeys, "parked key")))
	}

	for _, f := range e.Findings {
		// A finding briefly outlives its cause, so hide one that recommends the retry that has just worked.
		if r.Result != retryDelivers || f.Command != "penstock emitter retry "+name {
			p.findings([]apitype.Finding{f})
		}
	}
}

// describeWait explains a retry after which no attempt has ended.
func describeWait(p *page, e apitype.Emitter) {
	name := e.Channel + "/" + e.Name
	rateLimited := e.LastFailure != nil && e.LastFailure.Class == delivery.ClassRateLimited.String()
	if !rateLimited || e.InFlight > 0 || e.NextAttempt.IsZero() {
		p.line(yellow, name+" has no result yet")
		return
	}

	p.line(yellow, name+" is still waiting")
	p.paragraph("", "A retry does not shorten the wait after a rate limit. The next attempt is at "+e.NextAttempt.Format(time.RFC3339)+".")
}
