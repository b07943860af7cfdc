package diagnose

import (
	"fmt"
	"net/url"
	"slices"
	"time"

	"penstock/client/apitype"
	"penstock/emit"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/internal/words"
	"penstock/node/storage/retention"
)

// emitter is the status of an emitter, with what the findings need besides.
type emitter struct {
	apitype.Emitter
	channel  *fsm.ChannelInfo
	ref      delivery.EmitterRef
	declared *spec.Emitter
	runs     bool        // its owner runs it, or tries to
	status   emit.Status // zero unless it runs
	mismatch *mismatch   // nil unless its filter seems wrong
}

func (e *emitter) String() string { return e.Channel + "/" + e.Name }

// byTrouble orders the states.
var byTrouble = []string{
	apitype.EmitterOK, apitype.EmitterSlowed, apitype.EmitterFailing, apitype.EmitterPaused, apitype.EmitterUnknown,
	apitype.EmitterBehind, apitype.EmitterDropping, apitype.EmitterParked, apitype.EmitterDown, apitype.EmitterBlocked,
}

func (e *emitter) trouble() int {
	return 2*slices.Index(byTrouble, e.State) + int(min(e.Ledger.Dead+e.Ledger.Poison, 1))
}

// LedgerRow returns a row of a channel's ledger, with its parked events and batches.
func LedgerRow(m *fsm.Machine, channelIndex uint64, e fsm.BalanceRow) (row apitype.LedgerRow, parkedBatches uint64) {
	row = apitype.LedgerRow{
		Emitter: e.Emitter, Owner: e.Owner, Epoch: e.Epoch, Accepted: e.Accepted, Delivered: e.Delivered, Dead: e.Dead,
		Poison: e.Poison, Discarded: e.Discarded, Lost: e.Lost, Filtered: e.Filtered, Pending: e.Pending, Moved: e.Moved,
		Balanced: e.Balanced(), Paused: e.Paused, Draining: e.Draining, Removed: e.Removed,
	}
	parkedBatches, row.Parked = m.Parked(delivery.EmitterRef{ChannelIndex: channelIndex, EmitterIndex: e.EmitterIndex})
	row.Parked = min(row.Parked, row.Pending) // it is read a moment later
	return row, parkedBatches
}

// emitters returns the emitters of a channel, or of all if channel is "".
func (v *view) emitters(channel string) (all []emitter) {
	channels := v.deps.Machine.Channels()
	for i := range channels {
		c := &channels[i]
		if channel != "" && c.Name != channel {
			continue
		}
		ledger, _ := v.deps.Machine.LedgerOf(c.Name)
		for _, row := range ledger.Rows {
			at := slices.IndexFunc(c.Spec.Emitters, func(e spec.Emitter) bool { return e.Name == row.Emitter })
			if at >= 0 && !row.Removed {
				all = append(all, v.emitter(c, &c.Spec.Emitters[at], row))
			}
		}
	}
	return all
}

func (v *view) emitter(c *fsm.ChannelInfo, declared *spec.Emitter, row fsm.BalanceRow) emitter {
	e := emitter{channel: c, ref: delivery.EmitterRef{ChannelIndex: c.Index, EmitterIndex: row.EmitterIndex}, declared: declared}
	e.Emitter = apitype.Emitter{
		Channel: c.Name, Name: row.Emitter, Kind: string(declared.Kind), Destination: destination(declared), Recent: v.recent[e.ref].Rates(v.seconds),
	}
	e.Ledger, e.ParkedKeys = LedgerRow(v.deps.Machine, c.Index, row)
	if owned := v.owned[ownedKey{row.Owner, e.ref}]; owned != nil && (!row.Paused || declared.Queue != nil) {
		e.runs = true
		e.status = owned.Status
	}
	s := &e.status
	e.LastSuccess = s.LastSuccess.UTC()
	e.NextAttempt = s.NextAttempt.UTC()
	e.InFlight = s.InFlight
	e.Retrying = s.Retrying
	e.Pace = s.Pace
	e.Delayed = min(uint64(s.Delayed), row.Pending)
	if f := s.LastFailure; f != nil {
		e.LastFailure = &apitype.Failure{
			At: apitype.Timestamp(f.At.UnixNano()), Class: f.Class.String(), Status: f.Status, Error: f.Reason,
		}
		if s.Retrying > 0 || v.now.Sub(f.At) < recently { // otherwise it may quote a payload that nothing needs any more
			e.LastFailure.Response = f.Body.For(v.consumer(c.Name))
		}
	}
	if s.Queue != nil {
		e.Queue = &apitype.Queue{LastReceive: s.Queue.LastReceive.UTC()}
		e.Queue.Waiting, e.Queue.Leased, e.Queue.Delayed = s.Queue.Divide(row.Pending)
	}
	e.mismatch = v.mismatches.of(v.deps.Machine, e.ref)
	e.OldestPending = v.oldestPending(&e)
	e.State, e.Detail, e.Since = v.stateOf(&e)
	return e
}

// oldestPending prefers the owner's exact time. If the owner has read no event, the estimate counts only once it is
// older than its error, because an emitter that keeps up would seem to be up to a minute behind.
func (v *view) oldestPending(e *emitter) time.Time {
	stamp, ok := v.deps.Machine.OldestPending(e.ref)
	switch estimate := e.declared.EstimateDue(time.Unix(0, stamp), v.now); {
	case !ok:
	case !e.status.Oldest.IsZero() && !e.status.Oldest.Before(time.Unix(0, stamp)):
		return e.status.Oldest.UTC()
	case e.status.HoldsBack(), estimate.IsZero():
	case !e.runs || v.now.Sub(estimate) > startsWithin:
		return estimate.UTC()
	}
	return time.Time{}
}

// startsWithin is more than the error of fsm.Machine.OldestPending and the time for a move together.
const startsWithin = 2 * time.Minute

func (v *view) waited(e *emitter) time.Duration {
	if e.OldestPending.IsZero() {
		return 0
	}
	return v.now.Sub(e.OldestPending)
}

// stateOf names the most serious thing that holds the emitter up.
func (v *view) stateOf(e *emitter) (state, detail string, since time.Time) {
	s, owner := &e.status, e.Ledger.Owner
	failedLately := s.LastFailure != nil && v.now.Sub(s.LastFailure.At) < recently
	failing := e.Ledger.Pending > 0 && s.LastFailure != nil || failedLately && e.loses()
	switch {
	case e.Ledger.Paused:
		return apitype.EmitterPaused, v.pausedBy(e) + " has paused it", since
	case owner != "" && v.reports[owner] == nil:
		return apitype.EmitterUnknown, "its owner " + owner + " does not respond", since
	case s.Blocked != "":
		return apitype.EmitterBlocked, s.Blocked, since
	case owner == "" && v.waited(e) > startsWithin:
		return apitype.EmitterBlocked, "no node is fit to run it", since
	case !e.runs && e.Ledger.Pending > 0:
		return apitype.EmitterUnknown, "it is starting", since
	case v.lacksCredentials(e):
		return apitype.EmitterFailing, s.LastFailure.Reason, s.FailingSince.UTC()
	case failing && s.Down && s.LastFailure.Class != delivery.ClassRateLimited:
		return apitype.EmitterDown, s.LastFailure.Reason, s.FailingSince.UTC()
	case v.stalled(e):
		return apitype.EmitterBlocked, "it makes no attempts; its owner may be unable to read the log or to run the filter", since
	case e.ParkedKeys > 0:
		return apitype.EmitterParked, words.Count(e.ParkedKeys, "order key") + " parked", since
	case e.mismatch != nil:
		return apitype.EmitterDropping, e.mismatch.cause, e.mismatch.since
	case v.isLate(e):
		return apitype.EmitterBehind, v.delayOf(e, v.trendOf(e)).detail, since
	case v.isFull(e):
		return apitype.EmitterBehind, "its backlog is full", since
	case failing && v.isRateLimited(e):
		return apitype.EmitterSlowed, "the destination limits the rate", since
	case failing && (s.Retrying > 0 || s.OutOfCapacity || failedLately && e.loses()), failedLately && e.Ledger.Dead+e.Ledger.Poison > 0:
		return apitype.EmitterFailing, s.LastFailure.Reason, s.FailingSince.UTC()
	case v.getsOnlyPoison(e):
		return apitype.EmitterFailing, "its new events are poison", since
	case s.Queue != nil && s.Queue.Often > 0:
		return apitype.EmitterFailing, "its workers receive some events again and again", since
	}
	return apitype.EmitterOK, "", since
}

// lacksCredentials reports whether events wait because a secret is rejected or unreadable. That needs a person, so one
// such attempt is enough. It ends with the next success, unless the failures go on.
func (v *view) lacksCredentials(e *emitter) bool {
	s := &e.status
	if s.LastFailure == nil || s.LastFailure.Class != delivery.ClassAuth || s.Retrying == 0 || e.Ledger.Pending == 0 {
		return false
	}
	return !s.LastSuccess.After(s.LastFailure.At) || v.now.Sub(s.LastFailure.At) < recently
}

func (v *view) isRateLimited(e *emitter) bool {
	s := &e.status
	if s.LastFailure == nil || s.Limited == 0 && s.Pace == 0 {
		return false
	}

	// A 5xx with Retry-After also slows the emitter down, but it usually means an outage.
	return s.LastFailure.Class == delivery.ClassRateLimited || s.LastFailure.Status < 500
}

// oldestKeepsFailing tells events that fail again and again from single failures in a backlog, which are normal.
func (v *view) oldestKeepsFailing(e *emitter) bool {
	s := &e.status
	return s.LastFailure != nil && !s.OldestFailed.IsZero() && v.now.Sub(s.OldestFailed) > failsFor
}

func (v *view) pausedBy(e *emitter) string {
	if info, _ := v.deps.Machine.Emitter(e.ref); info.PausedAt != 0 && info.PausedAt == v.restoredAt() {
		return "the restore from a backup"
	}
	return "an operator"
}

// restoredAt reads the audit trail. A restore records itself in the entry that pauses the emitters.
func (s *Service) restoredAt() (stamp int64) {
	s.deps.Machine.ScanAudit(func(r *fsm.AuditRecord) {
		if r.Action == "cluster.restore" {
			stamp = max(stamp, r.At)
		}
	})
	return stamp
}

// getsOnlyPoison reports whether the emitter has poison, and several events have failed recently, but none was delivered.
func (v *view) getsOnlyPoison(e *emitter) bool {
	if e.Ledger.Poison < fewestRejections {
		return false
	}
	var failed, delivered float32
	for _, step := range v.deps.Rings.Steps(0, e.ref) {
		if v.now.Sub(time.Unix(step.At, 0)) <= recently {
			failed += step.Failed
			delivered += step.Delivered
		}
	}
	return failed >= fewestRejections && delivered == 0
}

// loses reports whether a failed attempt is the end of its events.
func (e *emitter) loses() bool { return e.channel.Spec.Semantics == spec.AtMostOnce }

// stalled reports whether old events wait although the emitter is neither busy nor waiting for anything that it knows.
func (v *view) stalled(e *emitter) bool {
	s, quiet := &e.status, startsWithin+e.declared.Batch.Linger.Duration()
	if waitsForWorkers := s.Queue != nil && !s.Oldest.IsZero(); waitsForWorkers || s.LastFailure != nil && v.now.Sub(s.LastFailure.At) < quiet {
		return false
	}
	return s.InFlight+s.Retrying == 0 && s.NextAttempt.IsZero() && min(v.now.Sub(s.LastSuccess), s.RunsFor, v.waited(e)) > quiet
}

// recently is how long a failure counts as going on.
const recently = time.Minute

// destination leaves out the path and the query of a URL, because they may be secrets.
func destination(e *spec.Emitter) string {
	switch {
	case e.Webhook != nil:
		if u, err := url.Parse(e.Webhook.URL); err == nil && u.Host != "" {
			return fmt.Sprintf("%s://%s", u.Scheme, u.Host)
		}
	case e.File != nil:
		return e.File.Directory
	case e.Queue != nil:
		return e.Queue.Name
	case e.Plugin != nil:
		return e.Plugin.Name
	}
	return ""
}

func (v *view) backlog(e *emitter) retention.Usage {
	return v.deps.Forecast.Backlogs(*e.channel)[e.Name]
}
