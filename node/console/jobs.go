package console

import (
	"slices"

	"penstock/client/apitype"
	"penstock/internal/humanize"
)

func (v *visit) jobs() error {
	jobs, err := v.api.Jobs(v.ctx)
	if err != nil {
		return err
	}

	differs := func(name, value string) bool { return v.Param(name) != "" && v.Param(name) != value }
	jobs = slices.DeleteFunc(jobs, func(j apitype.Job) bool {
		return differs("state", j.State) || differs("channel", j.Channel) || differs("emitter", j.Emitter) || differs("actor", j.Actor)
	})

	running := 0
	for _, j := range jobs {
		if j.State == "running" {
			running++
		}
	}

	title := "No jobs"
	if len(jobs) > 0 {
		title = humanize.Count(len(jobs), "job") + ", " + humanize.Number(running) + " running"
	}

	v.Live.Every = slowRefresh
	return v.show("jobs", title, jobs)
}

type jobView struct {
	apitype.Job
	Actions []action
}

func (v *visit) job() error {
	j, err := v.api.Job(v.ctx, v.Param("id"))
	if err != nil {
		return err
	}

	view := jobView{Job: j}
	if j.State == "running" || j.State == "paused" {
		view.Actions = []action{v.jobAction(pauseVerb(j.State == "paused"), j), v.jobAction("cancel", j)}
	}

	// A cancelled job's counts still change until its last attempts have finished.
	if j.EndedAt == "" {
		v.Live.Every = fastRefresh
	}

	title := "The replay is " + j.State + ": " + humanize.Number(j.Delivered) + " delivered"
	if j.Failed > 0 {
		title += ", " + humanize.Number(j.Failed) + " failed"
	}
	if j.Kind == apitype.JobMove {
		title = "The move is " + j.State + ": " + humanize.Number(j.Delivered) + " of " + humanize.Count(j.Total, "event") + " moved"
	}
	return v.show("job", title, view)
}

var jobActions = map[string]action{
	"pause":  {Label: "Pause", Help: "Pauses once the attempts in flight have finished."},
	"resume": {Label: "Resume", Help: "Continues from where the job stopped.", Class: "primary"},
	"cancel": {Label: "Cancel", Help: "Ends the job. Events that have not been sent yet are left unchanged.", Class: "dead"},
}

func (v *visit) jobAction(verb string, j apitype.Job) action {
	a := jobActions[verb]
	a.URL = link("job", "id", j.ID, "do", verb)
	a.Command = command("job", verb, j.ID)
	a.Denied = v.Needs("operator", j.Channel)
	return a
}

func (v *visit) controlJob() error {
	verb, id := v.Param("do"), v.Param("id")
	if _, ok := jobActions[verb]; !ok {
		return errNoSuchAction
	}

	state, err := v.api.ControlJob(v.ctx, id, verb, "")
	if err != nil {
		return err
	}
	return v.done(link("job", "id", id), notice{Title: "The job is " + state, Command: command("job", verb, id)})
}

// Unmoved counts the events that a move task has not taken out of its queue.
func (j jobView) Unmoved() uint64 { return j.Failed + j.Skipped + j.Pending }
