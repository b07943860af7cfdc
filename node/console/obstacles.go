package console

import (
	"encoding/json"
	"net/http"
	"slices"

	"penstock/client/apitype"
	"penstock/internal/spec"
)

// channelState has the facts that decide which of a channel's buttons can work. A fact that could not be loaded disables
// nothing, because the API still decides each request.
type channelState struct {
	spec   spec.Channel
	ledger []apitype.LedgerRow
	jobs   []apitype.Job // of the channel, and unfinished
}

func (v *visit) stateOf(channel string) channelState {
	var s channelState
	if c, err := v.api.Channel(v.ctx, channel); err == nil {
		_ = json.Unmarshal(c.Spec, &s.spec) // The API returns only valid specs.
	}

	// Other callers have no button that works.
	if !v.Caller.Has("operator", channel) {
		return s
	}

	ledger, _ := v.api.Ledger(v.ctx, channel)
	s.ledger = ledger.Emitters
	s.jobs = v.unfinishedJobs(channel)
	return s
}

// unfinishedJobs returns none if the jobs can't be loaded.
func (v *visit) unfinishedJobs(channel string) []apitype.Job {
	jobs, _ := v.api.Jobs(v.ctx)
	return slices.DeleteFunc(jobs, func(j apitype.Job) bool { return j.Channel != channel || !isUnfinished(j) })
}

func emitterIn(channel spec.Channel, name string) spec.Emitter {
	i := slices.IndexFunc(channel.Emitters, func(e spec.Emitter) bool { return e.Name == name })
	if i < 0 {
		return spec.Emitter{}
	}
	return channel.Emitters[i]
}

func (s channelState) row(emitter string) apitype.LedgerRow {
	i := slices.IndexFunc(s.ledger, func(r apitype.LedgerRow) bool { return r.Emitter == emitter && !r.Removed })
	if i < 0 {
		return apitype.LedgerRow{}
	}
	return s.ledger[i]
}

// whyStopped returns why an emitter sends nothing, or "".
func whyStopped(row apitype.LedgerRow) string {
	switch {
	case row.Held:
		return "The cluster is held, so nothing is sent."
	case row.Paused:
		return "The emitter is paused."
	}
	return ""
}

// whyNoReplay returns why the channel allows no replay or move, or "".
func (s channelState) whyNoReplay() string {
	if s.spec.Semantics == spec.AtMostOnce {
		return "An at-most-once channel never sends an event twice."
	}
	return ""
}

// whyNoResend returns why an emitter takes no events that it has finished, or "".
func (s channelState) whyNoResend(emitter string) string {
	if emitterIn(s.spec, emitter).Draining {
		return "The emitter is draining, so it takes only its own dead letters."
	}
	return ""
}

// jobAction disables a button that starts a job, unless the emitter can have one now.
func (s channelState) jobAction(emitter string, a action) action {
	a.deny(s.whyNoReplay())
	if j, busy := jobUsing(s.jobs, emitter); busy && a.Denied == "" {
		a.Denied = "The emitter already has a job that is " + j.State + ", and can have only one."
		a.Instead = jobLink(j)
	}
	return a
}

// jobUsing finds the job that reads from an emitter or sends to it, among unfinished ones of its channel.
func jobUsing(jobs []apitype.Job, emitter string) (apitype.Job, bool) {
	i := slices.IndexFunc(jobs, func(j apitype.Job) bool {
		return j.Emitter == emitter || (j.To == emitter && j.Kind != apitype.JobMove)
	})
	if i < 0 {
		return apitype.Job{}, false
	}
	return jobs[i], true
}

// withJobInTheWay adds a link to a conflict if the emitter has a job, which may be that of the same form sent before.
func (v *visit) withJobInTheWay(err error, channel, emitter string) error {
	if problemOf(err).Status != http.StatusConflict {
		return err
	}

	j, busy := jobUsing(v.unfinishedJobs(channel), emitter)
	if !busy {
		return err
	}
	return linkedError{err, jobLink(j)}
}
