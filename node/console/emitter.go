package console

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"time"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/humanize"
	"penstock/internal/spec"
)

// maxRows limits every table whose length the API does not limit. A page says so if it leaves rows out.
const maxRows = 500

func firstRows[T any](all []T) []T { return all[:min(len(all), maxRows)] }

func emitterPage(channel, name string) string {
	return link("emitter", "channel", channel, "name", name)
}

type emittersView struct {
	Emitters []apitype.Emitter
	Total    int
	Silent   []string
}

func (v *visit) emitters() error {
	list, err := v.api.Emitters(v.ctx, v.Param("channel"))
	if err != nil {
		return err
	}
	all := slices.DeleteFunc(list.Emitters, func(e apitype.Emitter) bool { return v.Param("state") != "" && e.State != v.Param("state") })

	var unhealthy, healthy []apitype.Emitter
	for _, e := range all {
		if e.State != apitype.EmitterOK || e.Ledger.Dead+e.Ledger.Poison > 0 {
			unhealthy = append(unhealthy, e)
		} else {
			healthy = append(healthy, e)
		}
	}

	title := humanize.Count(len(all), "emitter") + ", all healthy"
	switch {
	case len(all) == 0:
		title = "No emitters"
	case len(unhealthy) > 0:
		title = humanize.Count(len(all), "emitter") + ", " + humanize.Number(len(unhealthy)) + " with undelivered events"
	}

	v.Live.Every = slowRefresh
	return v.show("emitters", title, emittersView{firstRows(append(unhealthy, healthy...)), len(all), list.Silent})
}

type emitterView struct {
	apitype.Emitter
	Findings []finding
	Stats    []stat
	Charts   []chart
	Attempts []attemptRow
	Next     []delayedRow
	Actions  []action
}

func (v *visit) emitter() error {
	load := v.api.Emitter
	if v.Param("attempts") == "failed" {
		load = v.api.EmitterFailures
	}
	e, err := load(v.ctx, v.Param("channel"), v.Param("name"))
	if err != nil {
		return err
	}

	h, err := v.api.History(v.ctx, e.Channel, e.Name, v.timeRange())
	if err != nil {
		return err
	}

	view := emitterView{
		Emitter:  e.Emitter,
		Findings: v.findings(e.Findings),
		Attempts: newestFirst(e.RecentAttempts),
		Next:     v.nextDelayed(e.Emitter),
		Stats: []stat{
			delivered.stat(h, "Delivered", humanize.Rate(e.Recent.Delivered), "per second"),
			pending.stat(h, "Pending", humanize.Number(e.Ledger.Pending), "now"), timeStat(e.Recent, h),
			oldestStat(whilePending(e.Recent, e.Ledger.Pending), h, ""),
		},
		Charts: []chart{
			newChart("Events per second", h, rateAxis, delivered, failed), newChart("Backlog", h, countAxis, pending),
			newChart("Delivery latency", h, timeAxis, meanTime, p99Time),
		},
	}

	if e.Kind != spec.KindQueue {
		view.Actions = append(view.Actions, v.emitterAction("test", e.Channel, e.Name))
		view.Charts[0] = newChart("Events and attempts per second", h, rateAxis, delivered, failedAttempts, failed)
		view.Charts = slices.Insert(view.Charts, 1, newChart("Response time", h, timeAxis, responded))
	}

	view.Actions = append(view.Actions,
		v.retryAction(e.Channel, e.Name, e.Ledger.Parked > 0),
		v.emitterAction(pauseVerb(e.Ledger.Paused), e.Channel, e.Name))
	if e.Kind == spec.KindQueue {
		view.Actions = append(view.Actions, v.emitterAction("move", e.Channel, e.Name))
	}
	view.Actions = append(view.Actions, v.purgeAction(e.Channel, e.Name))
	if !e.Ledger.Draining {
		view.Actions = append(view.Actions, v.emitterAction("drain", e.Channel, e.Name))
	}

	v.Live.Every = slowRefresh
	return v.show("emitter", e.Channel+" / "+e.Name+" "+statePhrase(e), view)
}

// statePhrase completes the title of an emitter's page. It never says that an emitter with a finding is working.
func statePhrase(e apitype.EmitterDetail) string {
	if e.State == apitype.EmitterOK && len(e.Findings) > 0 {
		return "needs attention"
	}
	return cmp.Or(stateInWords[e.State], "is "+e.State)
}

// badge is a coloured label.
type badge struct{ Label, Tone string }

// EmitterBadge shows an emitter's state in the colour of its most urgent finding, so that the two never disagree.
func (v *visit) EmitterBadge(e apitype.Emitter) badge {
	b := badge{capital(e.State), tone(e.State)}
	if e.State == apitype.EmitterOK {
		b.Label = "OK"
	}

	i := slices.IndexFunc(v.Status.Findings, func(f apitype.Finding) bool { return f.Channel == e.Channel && f.Emitter == e.Name })
	if i < 0 {
		return b
	}

	severity := v.Status.Findings[i].Severity
	b.Tone = tone(severity)
	if e.State == apitype.EmitterOK {
		b.Label = capital(severity)
	}
	return b
}

var stateInWords = map[string]string{
	apitype.EmitterOK:       "is working",
	apitype.EmitterFailing:  "is failing to deliver some events",
	apitype.EmitterSlowed:   "is slowed by its destination",
	apitype.EmitterParked:   "has parked keys",
	apitype.EmitterDown:     "is down",
	apitype.EmitterBlocked:  "is blocked",
	apitype.EmitterBehind:   "is behind",
	apitype.EmitterDropping: "is dropping every event",
	apitype.EmitterPaused:   "is paused",
	apitype.EmitterHeld:     "is waiting for the cluster to be resumed",
	apitype.EmitterUnknown:  "is starting, or its node is not responding",
}

func pauseVerb(paused bool) string {
	if paused {
		return "resume"
	}
	return "pause"
}

var emitterActions = map[string]action{
	"test":   {Label: "Test", Help: "Sends a test event to a webhook. Other destinations are checked without writing to them."},
	"retry":  {Label: "Retry now", Help: "Retries the destination and all parked keys now, including events that were rejected or have exhausted their retries."},
	"pause":  {Label: "Pause", Help: "Stops delivery. Events stay pending until you resume."},
	"resume": {Label: "Resume", Help: "Resumes delivery of the pending events.", Class: "primary"},
	"move": {
		Label:   "Move…",
		Confirm: "Move the events",
		Reason:  true,
		Move:    true,
		Help:    "Moves the waiting events back to the queues they came from, or to another queue.",
	},
	"purge": {
		Label:  "Purge…",
		Class:  "dead",
		Reason: true,
		Help: "Discards all pending events, including parked and delayed ones. Later arrivals, dead letters and jobs are kept. " +
			"To discard only one type, use the command line with --type.",
	},
	"drain": {
		Label:   "Drain…",
		Class:   "dead",
		Confirm: "Drain this emitter",
		Reason:  true,
		Help:    "Stops routing new events to this emitter, and removes it once it has finished the rest. This sets draining: true in the spec.",
	},
}

// emitterAction returns a button that leads back to this page.
func (v *visit) emitterAction(verb, channel, name string) action {
	a := emitterActions[verb]
	a.URL = link("emitter", "channel", channel, "name", name, "do", verb, "back", v.returnAddress())
	a.Command = command("emitter", verb, channel+"/"+name)
	a.Denied = v.Needs("operator", channel)

	if verb == "purge" {
		a.Command += " --reason REASON"
		if v.Caller.Has("admin", "") {
			a.Denied = ""
		}
	}
	if verb == "move" {
		// Omit the way back, because a move leads to the page of its job.
		a.URL = link("emitter", "channel", channel, "name", name, "do", verb)
	}
	if verb == "drain" {
		// Omit the way back, because the emitter's page may no longer exist afterwards.
		a.URL = link("emitter", "channel", channel, "name", name, "do", verb)
		a.Command = applyCommand(channel)
		a.Denied = v.Needs("admin", "")
	}
	return a
}

// retryAction returns the button for a retry. Like the command line, it asks first if events are parked, because their
// destination may have rejected them.
func (v *visit) retryAction(channel, name string, hasParked bool) action {
	a := v.emitterAction("retry", channel, name)
	if hasParked {
		a.Label += "…"
		a.Confirm = "Resend the parked events"
		a.URL += "&confirmed=1"
	}
	return a
}

// purgeCountTimeout is short because counting needs a leader, and the rest of an emitter's page works without one.
const purgeCountTimeout = time.Second

// purgeAction returns the button for a purge. Its form has the count and the cursor of a dry run, so it spares the events
// that arrive later. A live refresh leaves an open form alone.
func (v *visit) purgeAction(channel, name string) action {
	a := v.emitterAction("purge", channel, name)
	if a.Denied != "" {
		return a
	}

	ctx, cancel := context.WithTimeout(v.ctx, purgeCountTimeout)
	defer cancel()
	counted, err := v.api.Purge(ctx, channel, name, apitype.PurgeRequest{DryRun: true})
	if err != nil {
		a.Denied = "The pending events could not be counted. Check that the cluster has a leader, or use the command line."
		return a
	}

	a.Confirm = "Discard " + humanize.Count(counted.Discarded, "event") + " of " + channel + "/" + name
	a.URL += "&cursor=" + url.QueryEscape(counted.Start)
	return a
}

func (v *visit) controlEmitter() (err error) {
	verb, channel, name := v.Param("do"), v.Param("channel"), v.Param("name")
	n := notice{Title: channel + " / " + name}
	page := emitterPage(channel, name)

	switch verb {
	case "test":
		n, err = v.testEmitter(channel, name)
	case "retry":
		n, err = v.retryEmitter(channel, name)
	case "pause":
		n.Title = "Paused " + n.Title
		err = v.api.PauseEmitter(v.ctx, channel, name, "")
	case "resume":
		n.Title = "Resumed " + n.Title
		err = v.api.ResumeEmitter(v.ctx, channel, name, "")
	case "move":
		var task apitype.Job
		task, err = v.api.MoveQueue(v.ctx, channel, name, apitype.MoveRequest{
			To:     v.field("to"),
			Rate:   v.field("rate"),
			Reason: v.field("reason"),
		})
		n.Title = "Started moving the events of " + n.Title
		page = link("job", "id", task.ID)
	case "purge":
		n, err = v.purgeEmitter(channel, name)
	case "drain":
		n.Title += " is draining"
		page = channelPage(channel)
		err = v.drain(channel, name)
		n.Text = "Set draining: true in your own file too, or the next apply will undo this."
	default:
		err = errNoSuchAction
	}
	if err != nil {
		return err
	}

	n.Command = v.emitterAction(verb, channel, name).Command
	return v.done(page, n)
}

func (v *visit) testEmitter(channel, name string) (notice, error) {
	result, err := v.api.TestEmitter(v.ctx, channel, name, "")
	n := notice{
		Title:  "The test passed",
		Quoted: result.Response,
		Text:   fmt.Sprintf("%s It took %s and ran on %s.", capital(humanize.Sentence(result.Detail)), brief(time.Duration(result.Took).Seconds()), result.Node),
	}
	if result.SignIn != "" {
		n.Text = "The sign-in " + result.SignIn + ". " + n.Text
	}

	if !result.OK {
		n.Title, n.Tone = "The test failed", "dead"
		return n, err
	}
	if result.Skipped {
		n.Title, n.Tone = "There is nothing to test", "warn"
		return n, err
	}
	if result.EventID != "" {
		n.Title = "The destination accepted a test event"
		n.Text += " It may still reject events of other types."
	}

	// An error can be ignored here, because the result of the test stands without the findings.
	if e, err := v.api.Emitter(v.ctx, channel, name); err == nil && len(e.Findings) > 0 {
		n.Title += ", but the emitter still needs attention"
		n.Tone = "warn"
	}
	return n, err
}

func (v *visit) purgeEmitter(channel, name string) (notice, error) {
	cursor := v.Param("cursor")
	if cursor == "" {
		return notice{}, errNoSuchAction
	}

	purged, err := v.api.Purge(v.ctx, channel, name, apitype.PurgeRequest{Cursor: cursor, Reason: v.field("reason")})
	n := notice{Title: "Discarded " + humanize.Count(purged.Discarded, "event") + " of " + channel + " / " + name}

	if purged.Kept > 0 {
		n.Text = "The purge kept " + humanize.Count(purged.Kept, "event") + " in a batch that also has newer events and may have been sent. "
	}
	for _, warning := range purged.Warnings {
		n.Text += capital(humanize.Sentence(warning)) + " "
	}
	if n.Text != "" {
		n.Tone = "warn"
	}
	return n, err
}

func (v *visit) retryEmitter(channel, name string) (notice, error) {
	// Events may have been parked since the page was shown. A caller without the role goes on to be rejected and audited.
	if v.Param("confirmed") == "" && v.Caller.Has("operator", channel) {
		e, err := v.api.Emitter(v.ctx, channel, name)
		if err != nil {
			return notice{}, err
		}
		if parked := e.Ledger.Parked; parked > 0 {
			return notice{
				Title: "Nothing was retried",
				Tone:  "warn",
				Text:  "A retry would resend " + humanize.Count(parked, "parked event") + ". Confirm that with Retry now on the emitter's page.",
			}, nil
		}
	}

	result, err := v.api.RetryEmitter(v.ctx, channel, name, "")
	n := notice{Title: channel + " / " + name + " is retrying now", Tone: "pending"}
	if result.Probe {
		n.Text = "It is probing its destination. "
	}
	if result.Keys > 0 {
		n.Text += "It is retrying " + humanize.Count(result.Keys, "key") + ". "
	}
	n.Text = cmp.Or(n.Text, "No retries were scheduled. ") + "The result will appear here in a moment."
	return n, err
}

// drain edits the spec as plain JSON, so that it keeps the fields that only a newer node knows.
func (v *visit) drain(channel, name string) error {
	c, err := v.api.Channel(v.ctx, channel)
	if err != nil {
		return err
	}

	var fields map[string]json.RawMessage
	var emitters []map[string]json.RawMessage
	if err := json.Unmarshal(c.Spec, &fields); err != nil {
		return fmt.Errorf("read the spec: %w", err)
	}
	_ = json.Unmarshal(fields["emitters"], &emitters) // A channel may have no emitters.
	at := slices.IndexFunc(emitters, func(e map[string]json.RawMessage) bool { return string(e["name"]) == `"`+name+`"` })
	if at < 0 {
		return rejection(http.StatusNotFound, "The channel has no emitter with this name.")
	}

	emitters[at]["draining"] = json.RawMessage("true")
	fields["emitters"], _ = json.Marshal(emitters) // Encoding valid JSON cannot fail.
	edited, _ := json.Marshal(fields)
	_, err = v.api.PutChannel(v.ctx, channel, edited, client.PutOptions{Reason: v.field("reason"), IfMatch: c.ETag()})
	return err
}
