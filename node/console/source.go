package console

import (
	"cmp"
	"net/http"
	"slices"
	"strconv"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/humanize"
)

func sourcePage(channel, name string) string { return link("source", "channel", channel, "name", name) }

type sourceView struct {
	apitype.Source
	Channel string
	Chart   chart
	Actions []action
}

func (v *visit) source() error {
	if err := v.loadStatus(0); err != nil {
		return err
	}

	channel := v.Param("channel")
	all, err := v.sourcesOf(channel)
	if err != nil {
		return err
	}

	at := slices.IndexFunc(all, func(s apitype.Source) bool { return s.Name == v.Param("name") })
	if at < 0 {
		return rejection(http.StatusNotFound, "The channel has no source with this name.")
	}

	view := sourceView{
		Source:  all[at],
		Channel: channel,
		Chart:   newChart("Events per second in the whole channel", v.history(channel, ""), rateAxis, accepted),
	}

	verbs := []string{"test", pauseVerb(view.State == "paused")}
	state := "is " + view.State
	if view.State == "unknown" {
		state = "is in an unknown state"
	}
	if !view.GapSince.IsZero() {
		verbs = append(verbs, "retry", "skip")
		state = "has stopped at a gap"
	}
	for _, verb := range verbs {
		a := v.sourceAction(verb, channel, view.Name)
		if verb == "skip" {
			a.URL += "&gap=" + gapID(view.Source)
		}
		view.Actions = append(view.Actions, a)
	}

	v.Live.Every = slowRefresh
	return v.show("source", "Source "+channel+" / "+view.Name+" "+state, view)
}

// sourcesOf returns the latest state of a channel's sources. Without a leader, it returns what this node knows.
func (v *visit) sourcesOf(channel string) (all []apitype.Source, err error) {
	if !v.Leaderless {
		all, err = v.api.Sources(v.ctx, channel)
		if client.NotFound(err) || v.loaded("The latest state of the source", err) {
			return all, err
		}
	}

	status, err := v.api.StatusOf(v.ctx, channel, maxRows)
	for _, s := range status.Sources {
		if s.Channel == channel {
			all = append(all, s.Source)
		}
	}
	return all, err
}

var sourceActions = map[string]action{
	"test":   {Label: "Test", Help: "Tests the connection of each of the channel’s plugins from this node."},
	"pause":  {Label: "Pause", Help: "Stops reading. The source keeps its checkpoint."},
	"resume": {Label: "Resume", Help: "Continues reading from the checkpoint.", Class: "primary"},
	"retry":  {Label: "Retry now", Help: "Looks for the missing records again. Repair the other system first."},
	"skip": {
		Label:   "Skip the gap…",
		Class:   "dead",
		Confirm: "Accept the loss",
		Reason:  true,
		Help:    "Continues reading after the gap. The missing records will never become events.",
	},
}

func (v *visit) sourceAction(verb, channel, name string) action {
	a := sourceActions[verb]
	a.URL = link("source", "channel", channel, "name", name, "do", verb)
	a.Command = command("source", verb, channel+"/"+name)
	a.Denied = v.Needs("operator", channel)
	switch verb {
	case "test":
		a.Command = command("connector", "check", channel)
		a.Denied = v.Needs("admin", "")
	case "skip":
		a.Command += " --reason TEXT"
	}
	a.Denied = cmp.Or(a.Denied, v.needsLeader())
	return a
}

func (v *visit) controlSource() (err error) {
	verb, channel, name := v.Param("do"), v.Param("channel"), v.Param("name")
	n := notice{Title: channel + " / " + name}
	switch verb {
	case "test":
		n, err = v.checkConnectors(channel)
	case "pause":
		n.Title = "Paused " + n.Title
		err = v.api.PauseSource(v.ctx, channel, name, "")
	case "resume":
		n.Title = "Resumed " + n.Title
		err = v.api.ResumeSource(v.ctx, channel, name, "")
	case "retry":
		n.Title += " is restarting"
		err = v.api.RetryGap(v.ctx, channel, name, v.field("reason"))
	case "skip":
		n.Title += " is restarting"
		err = v.skipGap(channel, name)
	default:
		err = errNoSuchAction
	}
	if err != nil {
		return err
	}

	n.Command = v.sourceAction(verb, channel, name).Command
	return v.done(sourcePage(channel, name), n)
}

// gapID distinguishes a source's present gap from its earlier and later ones.
func gapID(s apitype.Source) string { return strconv.FormatInt(s.GapSince.UnixMilli(), 10) }

// skipGap accepts only the gap that the form was made for, because a live refresh leaves an open form alone.
func (v *visit) skipGap(channel, name string) error {
	// A caller without the role goes straight to the API, which rejects and audits the request.
	if v.Caller.Has("operator", channel) {
		sources, err := v.api.Sources(v.ctx, channel)
		if err != nil {
			return err
		}

		isAtThatGap := func(s apitype.Source) bool { return s.Name == name && gapID(s) == v.Param("gap") }
		if !slices.ContainsFunc(sources, isAtThatGap) {
			return rejection(http.StatusConflict, "The source is no longer at the gap that this form was for. Reload its page.")
		}
	}

	return v.api.SkipGap(v.ctx, channel, name, v.field("reason"))
}

func (v *visit) checkConnectors(channel string) (notice, error) {
	check, err := v.api.CheckConnectors(v.ctx, channel, nil)
	n := notice{Title: "The test passed", Text: check.Node + " ran " + humanize.Count(len(check.Findings), "check") + "."}
	for _, step := range check.Findings {
		if !step.OK {
			n.Title, n.Tone = "The test failed", "dead"
		}
		if !step.OK || step.Warning {
			n.Quoted += step.Path + ", " + step.Subject + ": " + step.Detail + "\n"
		}
	}
	return n, err
}
