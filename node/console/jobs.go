package console

import (
	"slices"
	"strconv"
	"strings"

	"penstock/client/apitype"
	"penstock/internal/humanize"
)

func jobPage(id string) string { return link("job", "id", id) }

func jobLink(j apitype.Job) choice { return choice{Label: "Open the job", URL: jobPage(j.ID)} }

func isUnfinished(j apitype.Job) bool { return j.State == "running" || j.State == "paused" }

// rateOf reads the rate of a job from a form, where a number without a unit means events per second.
func rateOf(typed string) string {
	typed = strings.TrimSpace(typed)
	if _, err := strconv.Atoi(typed); err == nil {
		return typed + "/s"
	}
	return typed
}

func (v *visit) startJob(request apitype.JobRequest) (apitype.Job, error) {
	job, err := v.api.StartJob(v.ctx, request)
	if err != nil {
		return job, v.withJobInTheWay(err, request.Channel, request.Emitter)
	}
	return job, nil
}

// showStarted leads to the page of a replay that has just started.
func (v *visit) showStarted(job apitype.Job, command string) error {
	return v.done(jobPage(job.ID), notice{Title: "The replay has started", Tone: "pending", Text: sentences(job.Warnings...), Command: command})
}

func (v *visit) jobs() error {
	jobs, err := v.api.Jobs(v.ctx)
	if err != nil {
		return err
	}

	differs := func(name, value string) bool { return v.filter(name) != "" && v.filter(name) != value }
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
	if len(v.query) > 0 {
		title += " match"
	}
	if len(jobs) > 0 {
		title = humanize.Count(len(jobs), "job") + ", " + humanize.Number(running) + " running"
	}

	v.Live.Every = slowRefresh
	return v.show("jobs", title, jobs)
}

type jobView struct {
	apitype.Job
	Success string // the word for the events that the job counts as delivered
	Actions []action
}

// successOf returns what has really happened to the events that a job counts as delivered.
func successOf(j apitype.Job) string {
	switch {
	case j.Kind == apitype.JobMove:
		return "moved"
	case j.Deferred == apitype.JobQueues:
		return "queued"
	case j.Deferred == apitype.JobSchedules:
		return "delivered or scheduled"
	}
	return "delivered"
}

func (v *visit) job() error {
	j, err := v.api.Job(v.ctx, v.Param("id"))
	if err != nil {
		return err
	}

	view := jobView{Job: j, Success: successOf(j)}
	if isUnfinished(j) {
		view.Actions = []action{v.controlAction(pauseVerb(j.State == "paused"), j), v.controlAction("cancel", j)}
	}

	// A cancelled job's counts still change until its last attempts have finished.
	if j.EndedAt == "" {
		v.Live.Every = fastRefresh
	}

	title := "The replay is " + j.State + ": " + humanize.Number(j.Delivered) + " " + view.Success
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

func (v *visit) controlAction(verb string, j apitype.Job) action {
	a := jobActions[verb]
	a.URL = link("job", "id", j.ID, "do", verb)
	a.Command = command("job", verb, j.ID)
	return v.operatorAction(j.Channel, a)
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
	return v.done(jobPage(id), notice{Title: "The job is " + state, Command: command("job", verb, id)})
}

// Unmoved counts the events that a move task has not taken out of its queue.
func (j jobView) Unmoved() uint64 { return j.Failed + j.Skipped + j.Pending }
