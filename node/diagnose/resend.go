package diagnose

import (
	"strconv"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/humanize"
	"penstock/node/dispatch/deadletter"
)

// Advice must not resend events that the destination has rejected for another reason, such as declined payments after an outage.
// So every advised replay has a selection, and a retry of the whole emitter is advised only while nothing is parked.

// skipWait returns the sentence, with a leading space, and the command that end an emitter's backoff. Both are "" if that would
// resend parked events too.
func skipWait(e *emitter) (remedy, command string) {
	if e.ParkedKeys > 0 {
		return "", ""
	}
	return " To skip the wait, retry the emitter.", "penstock emitter retry " + e.String()
}

// adviseReplay adds the command that resends one cause of the failed events in a state. groups are all of the emitter's, the
// largest first.
func (v *view) adviseReplay(f *apitype.Finding, e *emitter, groups []*deadletter.Group, state string) {
	chosen := groupToReplay(groups, state)

	// A parked event that the spec has failed for is sent as soon as the spec is corrected.
	if chosen == nil || (state == fsm.StateParked && chosen.Newest.Cause.InSpec()) {
		f.Command = "penstock dlq " + e.String()
		return
	}

	// While the destination is away, the reader is dealing with that, and might take the command for its remedy.
	if chosen.Newest.Class.BlamesEvents() && (e.status.Down || v.lacksCredentials(e)) {
		f.Command = "penstock dlq " + e.String()
		return
	}

	// During an upgrade from feature level 1, no job can send parked events.
	if state == fsm.StateParked && !v.deps.Machine.Allows(command.KindJobStartWith) {
		f.Command = "penstock dlq replay --id " + chosen.Newest.ID
		return
	}

	selection, selects := selectionOf(chosen, groups)
	f.Command = "penstock dlq replay " + e.String() + " " + selection + " --wait"

	var others uint64
	for _, g := range groups {
		if g.Newest.State == state && (g.Rest || !selects(g)) {
			others += g.Events
		}
	}
	if others > 0 {
		f.Remedy += " The command resends the events that failed with " + humanize.Quote(chosen.Newest.Reason, quoted) + ". It leaves out " +
			humanize.Count(others, "event") + " with other causes, which penstock dlq " + e.String() + " shows."
	}
}

// groupToReplay returns the largest group that an outage or a credential explains, or else the largest of all.
func groupToReplay(groups []*deadletter.Group, state string) (largest *deadletter.Group) {
	for _, g := range groups {
		if g.Newest.State != state || g.Rest {
			continue
		}
		if !g.Newest.Class.BlamesEvents() {
			return g
		}
		if largest == nil {
			largest = g
		}
	}
	return largest
}

// selectionOf returns the most readable flag that selects the chosen group, and no rejection with another cause.
func selectionOf(chosen *deadletter.Group, groups []*deadletter.Group) (flag string, selects func(*deadletter.Group) bool) {
	cause := &chosen.Newest

	// One outage has many causes, such as a timeout and a 503, which all have the same class.
	if !cause.Class.BlamesEvents() {
		return "--error " + cause.Class.String(), func(g *deadletter.Group) bool { return g.Newest.Class == cause.Class }
	}

	sameCause := func(g *deadletter.Group) bool { return g.Newest.Fingerprint == cause.Fingerprint }
	statusIsEnough := cause.Status >= firstErrorStatus && cause.Status <= lastErrorStatus
	for _, g := range groups {
		if g.Rest || (g.Newest.Status == cause.Status && !sameCause(g)) {
			statusIsEnough = false
		}
	}
	if statusIsEnough {
		return "--error " + strconv.Itoa(int(cause.Status)), sameCause
	}
	return "--fingerprint " + cause.Fingerprint.String(), sameCause
}

// These are the HTTP statuses that say why an attempt has failed.
const firstErrorStatus, lastErrorStatus = 300, 599

// resendsParked reports whether an operator's retry or replay is working through the emitter's parked events.
func (v *view) resendsParked(e *emitter) bool {
	byJob := e.job.State == command.JobRunning && e.job.Parked && e.job.Delivered > 0
	working := !e.Ledger.Stopped() && !e.status.Down && v.now.Sub(e.LastSuccess) < recently
	return working && (byJob || e.ResendingKeys > 0)
}

// whileResending replaces the advice of the finding about parked keys, because the operator has already acted on it.
func whileResending(e *emitter, f apitype.Finding) apitype.Finding {
	f.Title += ", and is resending " + resentPart(e)
	f.Remedy = "Wait until that has finished. An event that fails again stays parked."
	f.Command = "penstock emitter show " + e.String()
	if e.ResendingKeys == 0 {
		f.Command = "penstock job show " + e.job.Name()
	}
	return keysParked.of(apitype.Warning, f)
}

func resentPart(e *emitter) string {
	switch {
	case e.ResendingKeys == 0:
		return "those that a replay has selected"
	case e.ResendingKeys < e.ParkedKeys:
		return humanize.Number(e.ResendingKeys) + " of them"
	}
	return verb(e.ParkedKeys, "it", "them")
}
