package diagnose

import (
	"fmt"
	"time"

	"penstock/client/apitype"
	"penstock/fsm"
)

// restoreStalledAfter is the time without a step after which an unfinished restore is critical.
const restoreStalledAfter = 5 * time.Minute

// restoreFindings reports the channels whose restore is unfinished. Only the operator's command advances a restore, so
// one that was interrupted stays unfinished until somebody notices.
func (v *view) restoreFindings() (all []apitype.Finding) {
	for _, c := range v.deps.Machine.Channels() {
		if c.Restore.Unfinished() {
			all = append(all, restoreFinding(c.Name, c.Restore, v.now))
		}
	}
	return all
}

func restoreFinding(channel string, r fsm.Restore, now time.Time) apitype.Finding {
	f := apitype.Finding{
		Title:       "The restore of channel " + channel + " is unfinished",
		Cause:       fmt.Sprintf("It has copied %d of %d events", r.Copied, r.Total),
		Consequence: "The remaining deliveries are not sent, and are lost once the backup no longer reaches back to the deletion.",
		Remedy:      "Unless the command is still running, run it again. To give up the restore, delete the channel.",
		Command:     "penstock channel restore " + channel + " --config FILE",
		Since:       time.Unix(0, r.Progressed).UTC(),
		Channel:     channel,
	}
	if r.Placeholder {
		f.Cause = "It has reserved the name, but has not finished reading the backup"
	}
	if r.ReservesExisting() {
		f.Cause = "It has not finished reading the backup"
		f.Remedy = "Unless the command is still running, run it again. " +
			"To give up the restore instead, run the command and press Ctrl-C while it reads the backup."
	}

	if r.Holds {
		f.Consequence = "Producers get 503. " + f.Consequence
	} else {
		f.Consequence = "Cancellations get 503. " + f.Consequence
	}

	stalled := now.Sub(f.Since) >= restoreStalledAfter
	return restoreUnfinished.of(severity(stalled), f)
}
