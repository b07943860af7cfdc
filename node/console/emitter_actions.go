package console

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/humanize"
	"penstock/internal/spec"
)

func pauseVerb(paused bool) string {
	if paused {
		return "resume"
	}
	return "pause"
}

var emitterButtons = map[string]action{
	"test":   {Label: "Test", Help: "Sends a test event to a webhook. Other destinations are checked without writing to them."},
	"retry":  {Label: "Retry now", Help: "Retries the pending events that have failed, including parked ones. Dead letters need a replay instead."},
	"pause":  {Label: "Pause", Help: "Stops delivery. Events stay pending until you resume."},
	"resume": {Label: "Resume", Help: "Resumes delivery of the pending events.", Class: "primary"},
	"move": {
		Label:  "Move…",
		Reason: true,
		Move:   true,
		Help:   "Moves the waiting events to another queue. Without a destination, those that a redrive has brought here go back.",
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

// emitterActions returns the buttons of an emitter's page.
func (v *visit) emitterActions(state channelState, e apitype.Emitter) (all []action) {
	if e.Kind != spec.KindQueue && e.Kind != spec.KindStdout {
		all = append(all, v.testAction(e))
	}

	all = append(all, v.retryAction(e), v.emitterAction(pauseVerb(e.Ledger.Paused), e.Channel, e.Name))
	if e.Kind == spec.KindQueue {
		all = append(all, v.moveAction(state, e))
	}

	all = append(all, v.rangeAction(state, e.Channel, e.Name), v.purgeAction(e))
	if !e.Ledger.Draining {
		all = append(all, v.emitterAction("drain", e.Channel, e.Name))
	}
	return all
}

// emitterAction returns a button that leads back to this page.
func (v *visit) emitterAction(verb, channel, name string) action {
	a := emitterButtons[verb]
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

	a.deny(v.needsLeader())
	return a
}

func (v *visit) testAction(e apitype.Emitter) action {
	a := v.emitterAction("test", e.Channel, e.Name)

	// A plugin's test only connects, but any other sends an event.
	if e.Ledger.Held && e.Kind != spec.KindPlugin {
		a.deny(whyStopped(e.Ledger))
	}
	return a
}

// retryAction returns the button for a retry. Like the command line, it asks first if events are parked, because their
// destination may have rejected them.
func (v *visit) retryAction(e apitype.Emitter) action {
	a := v.emitterAction("retry", e.Channel, e.Name)
	a.deny(whyStopped(e.Ledger))

	if parked := e.Ledger.Parked; parked > 0 {
		a.Label += "…"
		a.Confirm = "Resend " + humanize.Count(parked, "parked event")
		a.URL += fmt.Sprint("&confirmed=", parked)
	} else if a.Denied == "" && !e.AwaitsRetry() {
		a.Denied = "No event is waiting for a retry."
		a.Instead = lettersLink(e)
	}
	return a
}

// lettersLink returns the link to an emitter's dead letters, which is empty if it has none.
func lettersLink(e apitype.Emitter) choice {
	failed := e.Ledger.Dead + e.Ledger.Poison
	if failed == 0 {
		return choice{}
	}
	return choice{Label: "Inspect and replay " + humanize.Count(failed, "dead letter"), URL: link("dead-letters", "channel", e.Channel, "emitter", e.Name)}
}

func (v *visit) moveAction(state channelState, e apitype.Emitter) action {
	a := v.emitterAction("move", e.Channel, e.Name)
	a.Confirm = "Move all waiting events (" + humanize.Number(e.Ledger.Pending) + " so far)"
	if e.Ledger.Pending == 0 {
		a.deny("The queue is empty.")
	}
	return state.jobAction(e.Name, a)
}

// purgeCountTimeout is short because counting needs a leader, and the rest of an emitter's page works without one.
const purgeCountTimeout = time.Second

// purgeAction returns the button for a purge. Its form has the count and the cursor of a dry run, so it spares the events
// that arrive later. A live refresh leaves an open form alone.
func (v *visit) purgeAction(e apitype.Emitter) action {
	channel, name := e.Channel, e.Name
	a := v.emitterAction("purge", channel, name)
	if e.Ledger.Pending == 0 {
		a.deny("No event is pending.")
	}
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
		n.Title, n.Tone = "Started moving the events of "+n.Title, "pending"
		page, err = v.moveQueue(channel, name)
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

	// The command of a move depends on its form.
	if verb != "move" {
		n.Command = v.emitterAction(verb, channel, name).Command
	}
	return v.done(page, n)
}

// moveQueue starts a move task, and returns its page.
func (v *visit) moveQueue(channel, name string) (string, error) {
	task, err := v.api.MoveQueue(v.ctx, channel, name, apitype.MoveRequest{
		To:     strings.TrimSpace(v.field("to")),
		Rate:   rateOf(v.field("rate")),
		Reason: v.field("reason"),
	})
	if err != nil {
		return "", v.withJobInTheWay(err, channel, name)
	}
	return jobPage(task.ID), nil
}

func (v *visit) testEmitter(channel, name string) (notice, error) {
	result, err := v.api.TestEmitter(v.ctx, channel, name, "")
	n := notice{
		Title:  "The test passed",
		Quoted: result.Response,
		Text:   fmt.Sprintf("It took %s and ran on %s: %s", brief(time.Duration(result.Took).Seconds()), result.Node, humanize.Sentence(result.Detail)),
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
		n.Text = "The purge kept " + humanize.Count(purged.Kept, "event") + " in a batch that also has newer events and may have been sent."
	}

	n.Text = sentences(n.Text, sentences(purged.Warnings...))
	if n.Text != "" {
		n.Tone = "warn"
	}
	return n, err
}

func (v *visit) retryEmitter(channel, name string) (notice, error) {
	before, err := v.api.Emitter(v.ctx, channel, name)
	if err != nil {
		return notice{}, err
	}

	// Events may have been parked since the page was shown. A caller without the role goes on to be rejected and audited.
	confirmed, _ := strconv.ParseUint(v.Param("confirmed"), 10, 64) // 0 if the page had no parked event
	if parked := before.Ledger.Parked; parked > confirmed && v.Caller.Has("operator", channel) {
		return notice{
			Title: "Nothing was retried",
			Tone:  "warn",
			Text:  "A retry would resend " + humanize.Count(parked, "parked event") + ". Confirm that with Retry now on the emitter's page.",
		}, nil
	}

	result, err := v.api.RetryEmitter(v.ctx, channel, name, "")
	if err != nil {
		return notice{}, err
	}
	if result.Keys == 0 && !before.AwaitsRetry() {
		return notice{Title: channel + " / " + name + " has no events to retry", Tone: "warn", Link: lettersLink(before.Emitter)}, nil
	}

	var steps []string
	if result.Probe {
		steps = append(steps, "It is probing its destination")
	}
	if result.Keys > 0 {
		steps = append(steps, "It is retrying "+humanize.Count(result.Keys, "key"))
	}
	steps = append(steps, "The emitter’s page will show the result")
	return notice{Title: "A retry of " + channel + " / " + name + " was requested", Tone: "pending", Text: sentences(steps...)}, nil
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
