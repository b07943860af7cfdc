package diagnose

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/humanize"
	"penstock/internal/secret"
	"penstock/internal/spec"
	"penstock/node/dispatch/deadletter"
)

const (
	// failureGrace is how long an event must have failed before its retries are a finding. Single failures are normal.
	failureGrace = 30 * time.Second
	// burstWindow is how long dead letters count as new. A rejected batch needs a person even if it took only a moment, so
	// this is no shorter than the "for" of the critical alert.
	burstWindow = 2 * time.Minute
	// soon is how close a full log must be before a finding mentions it. It spans a long weekend.
	soon = 4 * 24 * time.Hour
	// quoted is the length of a destination's response in a finding, in characters.
	quoted = 160
	// quotedAdvice is that length for the error with which a sink plugin has parked an event, because it may end with the remedy.
	quotedAdvice = 1024
)

// allEmitterFindings returns what is wrong with the emitters. Trouble of a node or of the cluster is reported once,
// however many emitters it stops.
func (v *view) allEmitterFindings(emitters []emitter, groups []*deadletter.Group) (all []apitype.Finding) {
	byEmitter := map[delivery.EmitterRef][]*deadletter.Group{}
	for _, g := range groups {
		byEmitter[g.Newest.EmitterRef] = append(byEmitter[g.Newest.EmitterRef], g)
	}

	byCause := map[string][]apitype.Finding{}
	for i := range emitters {
		e := &emitters[i]
		for _, f := range v.emitterFindings(e, byEmitter[e.ref]) {
			switch {
			case emitterBehind.is(f) && v.cluster.Leader == "":
				// Nothing is delivered without a leader, which has a finding of its own.
			case emitterBlocked.is(f), emitterBehind.is(f) && !e.runs:
				byCause[f.Cause] = append(byCause[f.Cause], f)
			default:
				all = append(all, f)
			}
		}
	}

	for _, cause := range slices.Sorted(maps.Keys(byCause)) {
		all = append(all, merged(byCause[cause]))
	}
	return all
}

// merged turns the findings of emitters that one cause has stopped into one, with the most urgent as its example.
func merged(same []apitype.Finding) apitype.Finding {
	f := ranked(same)[0]
	if len(same) == 1 {
		return f
	}

	f.Title += ", and the same cause stops " + humanize.Count(len(same)-1, "other emitter")
	f.Emitter = ""
	f.Event = nil
	for _, other := range same {
		if other.Channel != f.Channel {
			f.Channel = ""
		}
		if other.Node != f.Node {
			f.Node = ""
		}
	}
	return f
}

// emitterFindings returns what is wrong with one emitter. groups are its own, the largest first.
func (v *view) emitterFindings(e *emitter, groups []*deadletter.Group) (all []apitype.Finding) {
	if !e.Ledger.Balanced {
		all = append(all, unbalanced.of(apitype.Critical, apitype.Finding{
			Title:       "The ledger of " + e.String() + " does not balance",
			Consequence: "Its counts cannot be trusted. This is a bug in Penstock.",
			Remedy:      "Please report it, with the ledger and the state hash of every node.",
			Command:     "penstock ledger " + e.Channel + " --output json",
		}))
	}

	// Behind poison, that finding would blame the first event that waits, and advise discarding it.
	if f, ok := v.stateFinding(e); ok && !e.stoppedAtPoison() {
		f.Event = v.example(e, e.progress.oldest.seq)
		losing := e.loses() && (emitterDown.is(f) || emitterFailing.is(f))
		if (e.Retrying > 0 || losing) && e.LastFailure != nil {
			f.Remedy += redirectAdvice(e.LastFailure.Status)
		}
		all = append(all, f)
	}
	if e.mismatch != nil {
		all = append(all, v.mismatchFinding(e))
	}
	if f, ok := v.jobFinding(e, all); ok {
		all = append(all, f)
	}
	all = append(all, v.queueFindings(e)...)
	all = append(all, v.delayFindings(e, fsm.Window)...)

	if e.ParkedKeys > 0 {
		all = append(all, v.parkedFinding(e, groups))
	}
	if b, waits := v.barrierOf(e); waits && !e.Ledger.Held {
		all = append(all, v.barrierFinding(e, b))
	}
	if e.Ledger.Dead > 0 {
		all = append(all, v.deadFinding(e, groups))
	}
	if e.Ledger.Poison > 0 {
		all = append(all, v.poisonFinding(e, groups))
	}

	if f, ok := v.relocatedFinding(e); ok {
		all = append(all, f)
	}
	if f, ok := v.repeatsFinding(e); ok && !slices.ContainsFunc(all, explainsRepeats) {
		all = append(all, f)
	}

	for i := range all {
		all[i].Channel = e.Channel
		all[i].Emitter = e.Name
	}
	return all
}

// stateFinding describes what holds up the pending events, apart from parked keys.
func (v *view) stateFinding(e *emitter) (f apitype.Finding, ok bool) {
	f = apitype.Finding{Since: e.Since, Command: "penstock emitter show " + e.String()}
	var k kind

	// Penstock keeps retrying by itself, so nobody is needed until events are late or lost.
	critical := v.isLate(e)
	orRetry, retryCommand := skipWait(e)

	switch {
	case e.State == apitype.EmitterBlocked:
		k = emitterBlocked
		f.Title = e.String() + " is blocked"
		f.Cause = capitalize(e.Detail, e.Name)
		f.Node = v.nameOf(e.Ledger.Owner)
		f.Remedy = "Fix the cause, and the emitter will resume automatically."
	case e.State == apitype.EmitterDown:
		k = emitterDown
		critical = critical || e.loses()
		f.Title = e.String() + " is down"
		f.Cause = lastFailure(e)
		if !e.Since.IsZero() {
			f.Title = e.String() + " has been down for " + humanize.Duration(v.now.Sub(e.Since))
		}
		f.Remedy = "Fix the destination." + v.next(e, "probe") + orRetry
		f.Command = cmp.Or(retryCommand, f.Command)
	case e.State == apitype.EmitterFailing && v.lacksCredentials(e):
		k = credentialsRejected
		f.Title = "The destination of " + e.String() + " rejects its credentials"
		if e.LastFailure.Status == 0 {
			f.Title = e.String() + " cannot use its credentials"
		}
		f.Cause = lastFailure(e)
		f.Remedy = v.credentialsRemedy(e) + v.next(e, "attempt") + orRetry
		f.Command = cmp.Or(retryCommand, f.Command)
	case e.State == apitype.EmitterBehind && v.isLate(e):
		return v.behindFinding(e), true
	case e.State == apitype.EmitterFailing && e.loses() && e.LastFailure != nil:
		k = emitterFailing
		critical = true
		f.Title = e.String() + " loses events"
		f.Cause = lastFailure(e)
		f.Remedy = "Fix the destination."
		if e.status.LastFailure.Cause.InSpec() {
			f.Remedy = "Fix the emitter's spec."
		}
	case e.State == apitype.EmitterFailing && v.workersLoseEvents(e):
		k = emitterFailing
		critical = true
		f.Title = e.String() + " loses events"
		f.Cause = "Its workers have received events without acknowledging them, and the channel is at-most-once"
		f.Remedy = "Fix the workers, or lengthen the lease."
	case e.State == apitype.EmitterFailing && v.hasBlockedKey(e):
		d := v.blockedKey(e)
		k = emitterFailing
		f.Title = e.String() + " has a failing event that blocks later ones"
		f.Cause = d.cause
		f.Remedy = d.remedy
		f.Command = cmp.Or(d.command, f.Command)
	case e.State == apitype.EmitterFailing && e.Retrying > 0 && v.failuresPersist(e):
		k = emitterFailing
		f.Title = e.String() + " has " + retrying(e) + " to retry"
		f.Cause = v.failures(e)
		f.Remedy = "Fix the destination." + v.next(e, "attempt") + orRetry
		f.Command = cmp.Or(retryCommand, f.Command)
	case e.State == apitype.EmitterPaused && e.Ledger.Pending > 0:
		k = emitterPaused
		critical = false // an operator has chosen to let the events wait
		f.Title = e.String() + " is paused"
		f.Cause = capitalize(e.Detail, e.Name)
		f.Remedy = "Resume it when its destination is ready."
		f.Command = "penstock emitter resume " + e.String()
	default:
		return f, false
	}

	f.Consequence = v.waiting(e)
	if e.loses() && e.LastFailure != nil {
		f.Consequence = "The channel is at-most-once, so each failed attempt loses its events: " + humanize.Number(e.Ledger.Lost) + " so far. " + f.Consequence
	}
	return k.of(severity(critical), f), true
}

// redirectAdvice returns what to add to the remedy for a failure with this status, with a leading space, or "".
func redirectAdvice(status int) string {
	if status != http.StatusFound {
		return ""
	}
	return " " + delivery.RedirectAdvice
}

// tooLargeAdvice is like redirectAdvice, for dead or parked events that the destination found too large.
func tooLargeAdvice(e *spec.Emitter, status int) string {
	if status != http.StatusRequestEntityTooLarge {
		return ""
	}

	advice := " The same request will be too large again, even after you lower batch.bytes, so first raise the destination's size limit."
	if e.Kind == spec.KindWebhook && e.IdempotentBy != spec.ByBatchID {
		advice += " If you can't, and the request is a batch, resend it with batch.events: 1, which gives each event its own request."
	}
	return advice + " See docs/operate/troubleshooting.md#a-request-is-too-large."
}

func lastFailure(e *emitter) string {
	return "The last attempt failed: " + withResponse(e.LastFailure.Error, e.LastFailure.Response)
}

// failuresPersist reports whether an emitter with retries needs attention: its oldest event keeps failing, or many fail in
// a row. In a queue, only a redrive can fail.
func (v *view) failuresPersist(e *emitter) bool {
	return v.oldestKeepsFailing(e) || (!e.Since.IsZero() && e.Retrying >= 8) || (e.Queue != nil && e.LastFailure != nil)
}

// retrying counts the events that wait for a further attempt, or the requests if each has several events.
func retrying(e *emitter) string {
	if e.declared.Batch.Events > 1 {
		return humanize.Count(e.Retrying, "failed request")
	}
	return humanize.Count(e.Retrying, "failed event")
}

// deliversOthers reports whether a failing emitter is also having successes.
func (v *view) deliversOthers(e *emitter) bool {
	return e.Recent.Delivered > 0 && v.now.Sub(e.LastSuccess) < failureGrace/3
}

// failures says whether some attempts fail, or all.
func (v *view) failures(e *emitter) string {
	text := lastFailure(e)
	switch {
	case v.deliversOthers(e):
		return text + ". Other events get through, " + humanize.Rate(e.Recent.Delivered) + " a second"
	case e.LastSuccess.IsZero():
		return text + ". No attempt has succeeded since the emitter started"
	}
	return text + ". The last success was " + humanize.Duration(v.now.Sub(e.LastSuccess)) + " ago"
}

// credentialsRemedy names the references of the emitter's secrets. Every viewer can read them in the audit trail.
func (v *view) credentialsRemedy(e *emitter) string {
	declared, _ := json.Marshal(e.declared) // cannot fail for a spec that was read from JSON
	refs := secret.References(string(declared))

	// If the destination has responded, tls.ca must be right.
	if w := e.declared.Webhook; w != nil && e.LastFailure.Status != 0 {
		refs = slices.DeleteFunc(refs, func(ref string) bool { return ref == w.TLS.CA })
	}
	if len(refs) == 0 {
		return "The emitter has no secret, so give it the one that the destination expects."
	}

	slices.Sort(refs)
	return "Check " + strings.Join(slices.Compact(refs), " and ") + " on " + v.nameOf(e.Ledger.Owner) + ", and on the other nodes."
}

func withResponse(reason, response string) string { return withQuote(reason, response, quoted) }

func withQuote(reason, response string, length int) string {
	if strings.TrimSpace(response) == "" {
		return reason
	}
	return reason + " " + humanize.Quote(response, length)
}

// next says when the next attempt or probe is due, in a sentence with a leading space. It returns "" if none is scheduled.
func (v *view) next(e *emitter, what string) string {
	if !e.NextAttempt.After(v.now) {
		return ""
	}
	return " The next " + what + " is in " + humanize.Duration(e.NextAttempt.Sub(v.now)+time.Second-1) + "."
}

// waiting says how many events wait, and for how long that can go on.
func (v *view) waiting(e *emitter) string {
	if e.due() == 0 {
		return "No events are pending."
	}

	text := humanize.Count(e.due(), "event") + " " + verb(e.due(), "waits", "wait")
	if waited := v.waited(e); waited >= time.Second {
		text += ", the oldest for " + humanize.Duration(waited)
	}

	// While some events are still being delivered, the forecast would be too short.
	left, grows := v.secondsLeft(e)
	stopped := e.status.Down || (e.Recent.Delivered == 0 && e.State != apitype.EmitterFailing)
	if !grows || !stopped {
		return text + "."
	}

	// A channel that is already full has a finding of its own.
	if left < 1 {
		return text + "."
	}
	if left > soon.Seconds() {
		return text + "."
	}

	if own, _ := v.backlog(e).SecondsLeft(); own-left >= 1 {
		return text + ". At this rate the log, which all channels share, will be full in " + humanize.Seconds(left) + "."
	}
	return text + ". At this rate its backlog will be full in " + humanize.Seconds(left) + "."
}

// secondsLeft returns how long an outage may last until the backlog or the log is full, whichever comes first.
// It reports false if no events arrive.
func (v *view) secondsLeft(e *emitter) (float64, bool) {
	left, grows := v.backlog(e).SecondsLeft()
	if ofLog, ok := v.deps.Forecast.Log().SecondsLeft(); ok && grows {
		left = min(left, ofLog)
	}
	return left, grows
}

func verb(n uint64, singular, plural string) string {
	if n == 1 {
		return singular
	}
	return plural
}

// causes summarizes the groups of failed events in one state by describing the cause with the most events.
type causes struct {
	text        string
	first, last time.Time
	example     *apitype.FindingEvent // the newest event of the largest group
	rejected    bool                  // the destination has judged the events of the largest group
	inSpec      bool                  // the emitter's own spec has failed for them
	status      int                   // of the response to them

	// These count the events of all groups that wait for an operator.
	rejectedEvents, exhaustedEvents uint64
}

func (v *view) causesOf(e *emitter, groups []*deadletter.Group, state string) (c causes) {
	var largest apitype.Group
	count := 0
	for _, of := range groups {
		if of.Newest.State != state {
			continue
		}

		// A selector without a calendar keeps the times in the cluster's time, like those of all findings.
		g := of.For(v.consumer(e.Channel), deadletter.Selector{})
		count += of.Causes

		// The rarest causes together may have more events than any other.
		if largest.Events == 0 && !of.Rest {
			c.inSpec = of.Newest.Cause.InSpec()
			c.status = g.Status
			largest = g
			c.example = v.example(e, of.Newest.Seq)
			c.rejected = delivery.RejectedForGood(of.Newest.Class, of.Newest.Cause)
		}

		c.rejectedEvents += of.Rejected
		c.exhaustedEvents += of.Exhausted
		if c.first.IsZero() || g.First.Before(c.first) {
			c.first = g.First
		}
		if g.Last.After(c.last) {
			c.last = g.Last
		}
	}

	length := quoted
	if state == fsm.StateParked && e.declared.Plugin != nil {
		length = quotedAdvice
	}

	c.text = withQuote(largest.Reason, largest.Response, length)
	switch {
	case count == 0:
	case count == 1:
		c.text = "The cause: " + c.text
	default:
		c.text = fmt.Sprintf("The most frequent of %d causes: %s", count, c.text)
	}
	return c
}

// notResent says which of the events wait for an operator, in sentences with a leading space. It returns "" if none does.
func (c causes) notResent() (text string) {
	if c.rejectedEvents > 0 {
		text = " Rejected events are not resent automatically."
	}
	if n := c.exhaustedEvents; n > 0 {
		text += " " + humanize.Count(n, "event") + verb(n, " has exhausted its retries and waits", " have exhausted their retries and wait") +
			" for an operator."
	}
	return text
}

// orDiscard offers to discard the parked events, as the end of a sentence. It returns "" for a sink plugin, which may build on
// each event, as a copy of a table does. A discard would then silently leave its destination wrong.
func (v *view) orDiscard(e *emitter) string {
	if e.declared.Plugin != nil {
		return ""
	}
	return ", or discard " + v.parkedEvents(e)
}

// parkedEvents names what a discard would drop, because one bad event parks its whole batch.
func (v *view) parkedEvents(e *emitter) string {
	batches, events := v.deps.Machine.Parked(e.ref)
	switch batches {
	case events:
		return "the parked events"
	case 1:
		return "a batch of " + humanize.Count(events, "event") + ", including its good ones"
	}
	return humanize.Number(batches) + " batches with " + humanize.Count(events, "event") + ", including the good ones"
}

func (v *view) parkedFinding(e *emitter, groups []*deadletter.Group) apitype.Finding {
	c := v.causesOf(e, groups, fsm.StateParked)
	f := apitype.Finding{
		Title:       e.String() + " has " + humanize.Count(e.ParkedKeys, "parked key"),
		Cause:       c.text,
		Event:       c.example,
		Consequence: "Later events of " + verb(e.ParkedKeys, "this key", "these keys") + " are not sent. " + v.waiting(e),
		Remedy:      "Fix the destination and replay the events" + v.orDiscard(e) + ".",
	}
	if v.resendsParked(e) {
		return whileResending(e, f)
	}

	f.Consequence += c.notResent()
	if c.inSpec {
		f.Remedy = "Fix the emitter's spec" + v.orDiscard(e) + "."
	}
	f.Remedy += redirectAdvice(c.status) + tooLargeAdvice(e.declared, c.status)
	v.adviseReplay(&f, e, groups, fsm.StateParked)
	return keysParked.of(severity(v.isLate(e)), f)
}

func (v *view) deadFinding(e *emitter, groups []*deadletter.Group) apitype.Finding {
	c := v.causesOf(e, groups, fsm.StateDead)
	n := e.Ledger.Dead
	ongoing := v.now.Sub(c.last) < recently
	f := apitype.Finding{
		Title:       e.String() + " has " + humanize.Count(n, "dead letter"),
		Cause:       c.text,
		Since:       c.first,
		Event:       c.example,
		Consequence: humanize.Count(n, "event") + verb(n, " is", " are") + " kept, but not delivered.",
		Remedy:      "Fix the cause and replay them, or discard them.",
	}

	if ongoing && c.rejected {
		f.Title = e.String() + " rejects events"
		f.Consequence = humanize.Count(n, "event") + verb(n, " is a dead letter", " are dead letters") + " so far."
		if v.deliversOthers(e) {
			f.Consequence += " Other events are still being delivered, at " + perSecond(e.Recent.Delivered) + "."
		}
	}
	f.Consequence += c.notResent()
	f.Remedy += redirectAdvice(c.status) + tooLargeAdvice(e.declared, c.status)
	v.adviseReplay(&f, e, groups, fsm.StateDead)

	// Scheduled replays may still deliver the dead letters that the destination has not rejected.
	neverReplayed := c.rejected || e.declared.DeadLetter.MaxRetries == 0
	needPerson := neverReplayed || v.now.Sub(c.first) > e.declared.LateLimit(true)
	keepArriving := v.now.Sub(c.last) < burstWindow
	return deadLetters.of(severity(needPerson && keepArriving && v.hasManyDeadLetters(e, groups)), f)
}

func (v *view) poisonFinding(e *emitter, groups []*deadletter.Group) apitype.Finding {
	c := v.causesOf(e, groups, fsm.StatePoison)
	n := e.Ledger.Poison
	f := apitype.Finding{
		Title:       e.String() + " has " + humanize.Count(n, "poison event"),
		Cause:       c.text,
		Since:       c.first,
		Event:       c.example,
		Consequence: "Poison events are kept, but are not retried automatically.",
		Remedy:      "Fix the producer or the spec. Then replay the events, or discard them.",
		Command:     "penstock dlq " + e.String(),
	}
	if e.stoppedAtPoison() {
		f.Consequence = "The emitter has stopped, because its destination must not miss an event."
		f.Remedy = "Replay the poison once it is valid, or make up for it at the destination and discard it. The emitter then continues by itself."
		return poison.of(apitype.Critical, f)
	}
	if e.loses() {
		f.Remedy = "Fix the producer or the spec. An at-most-once channel can't replay, so export the events and send them again " +
			"(docs/guides/routing.md#send-an-export-again), or discard them."
	}

	ongoing := v.now.Sub(c.last) < recently && c.last.Sub(c.first) >= failureGrace
	return poison.of(severity(ongoing && v.getsOnlyPoison(e)), f)
}
