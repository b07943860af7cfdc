package console

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"penstock/client/apitype"
	"penstock/internal/browser"
	"penstock/internal/humanize"
	"penstock/internal/moment"
)

// rangeCountTimeout limits the dry run of a range. The page then shows an upper bound, as the command line does.
const rangeCountTimeout = 15 * time.Second

// rangeAction returns the button that opens the page for replaying a range of an emitter's events.
func (v *visit) rangeAction(state channelState, channel, emitter string) action {
	a := v.operatorAction(channel, action{
		Label: "Replay a range…",
		Help:  "Sends the events of a period again, for example after the destination has lost them. You see a dry run first.",
		URL:   link("range", "channel", channel, "emitter", emitter),
		Opens: true,
	})

	a.deny(state.whyNoResend(emitter))
	return state.jobAction(emitter, a)
}

type rangeView struct {
	Channel, Emitter string
	Open             action // says whether the page can be used
	Mistake          string

	// These are set after a dry run.
	Request apitype.JobRequest // with times instead of ages
	Preview *apitype.JobPreview
	Start   action
}

// previewRange shows the form for a range, and the dry run of what it was filled with.
func (v *visit) previewRange() error {
	view := rangeView{Channel: v.Param("channel"), Emitter: v.Param("emitter")}
	if _, err := v.api.Emitter(v.ctx, view.Channel, view.Emitter); err != nil {
		return err
	}
	if err := v.loadStatus(0); err != nil {
		return err
	}

	view.Open = v.rangeAction(v.stateOf(view.Channel), view.Channel, view.Emitter)
	if view.Open.Denied == "" && v.query.Has("since") {
		if err := v.countRange(&view); err != nil {
			view.Mistake = problemOf(err).Detail
		}
	}
	return v.show("range", "Replay a range to "+view.Channel+" / "+view.Emitter, view)
}

// countRange makes the dry run, and builds the button for exactly its period.
func (v *visit) countRange(view *rangeView) error {
	// Another site could make the node read its log, and guess the types and keys of events by timing the response.
	if browser.Foreign(v.r) {
		return errors.New("this address may have come from another site, so check the form and press Count the events")
	}

	request, err := v.rangeRequest()
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(v.ctx, rangeCountTimeout)
	defer cancel()

	var partial apitype.JobPreview
	preview, err := v.api.WatchJobPreview(ctx, request, func(p apitype.JobPreview) { partial = p })
	if err != nil && (ctx.Err() == nil || !partial.DryRun) {
		return err
	}
	if err != nil {
		preview = partial
	}

	view.Request, view.Preview = request, &preview
	view.Start = action{
		Label:   "Replay " + humanize.Count(preview.Selected, "event"),
		URL:     v.With("since", request.Since, "until", request.Until),
		Command: rangeCommand(request),
	}
	if !preview.Complete {
		view.Start.Label = "Replay up to " + humanize.Count(preview.Total, "event")
	} else if preview.Selected == 0 {
		view.Start.deny("This range has no event that can be sent.")
	}
	return nil
}

// rangeRequest reads the form. It turns ages into times, and ends an open range now, so that the replay covers the
// period that was counted, however long the page has been open.
func (v *visit) rangeRequest() (apitype.JobRequest, error) {
	if v.filter("since") == "" {
		return apitype.JobRequest{}, errors.New("enter when the range begins, such as 2h for two hours ago")
	}

	since, err := v.pastTime("since", "")
	if err != nil {
		return apitype.JobRequest{}, err
	}
	until, err := v.pastTime("until", "0s")
	if err != nil {
		return apitype.JobRequest{}, err
	}

	return apitype.JobRequest{
		Kind: apitype.JobDelivered,
		Selector: apitype.Selector{
			Channel: v.Param("channel"),
			Emitter: v.Param("emitter"),
			Type:    v.filter("type"),
			Key:     v.Param("key"),
			Since:   since,
			Until:   until,
		},
		Rate:             rateOf(v.Param("rate")),
		NewIDs:           v.Param("new-ids") != "",
		IncludeCancelled: v.Param("include-cancelled") != "",
		Reschedule:       v.Param("reschedule") != "",
		Force:            v.Param("force") != "",
	}, nil
}

// pastTime returns the time in a parameter, in the API's format. It needs the status, whose time an age counts back from.
func (v *visit) pastTime(name, fallback string) (string, error) {
	text := cmp.Or(v.filter(name), fallback)
	m, err := moment.Parse(text)
	if err != nil {
		return "", fmt.Errorf("%s: got %.64q, %w", name, text, err)
	}

	if name == "until" {
		m = m.AsEnd(v.Status.At)
	}
	if m.IsAge() {
		return apitype.Timestamp(m.Before(v.Status.At).UnixNano()), nil
	}
	return m.Query, nil
}

func rangeCommand(r apitype.JobRequest) string {
	args := []string{
		"replay", r.Channel + "/" + r.Emitter,
		"--since", r.Since, "--until", r.Until, "--type", r.Type, "--event-key", r.Key, "--rate", r.Rate,
	}

	var switches []string
	for flag, on := range map[string]bool{
		"--new-ids": r.NewIDs, "--include-cancelled": r.IncludeCancelled, "--reschedule": r.Reschedule, "--force": r.Force,
	} {
		if on {
			switches = append(switches, flag)
		}
	}
	slices.Sort(switches)

	return command(slices.Concat(args, switches, []string{"--wait"})...)
}

func (v *visit) replayRange() error {
	// Only the button of a dry run has both.
	if v.Param("since") == "" || v.Param("until") == "" {
		return errNoSuchAction
	}
	if err := v.loadStatus(0); err != nil {
		return err
	}

	request, err := v.rangeRequest()
	if err != nil {
		return rejection(http.StatusBadRequest, err.Error())
	}
	request.Reason = v.field("reason")

	job, err := v.startJob(request)
	if err != nil {
		return err
	}
	return v.showStarted(job, rangeCommand(request))
}
