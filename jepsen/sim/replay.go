package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"time"

	"penstock/client/apitype"
	"penstock/jepsen/client"
	"penstock/jepsen/history"
)

// letters lists the target's dead letters in one state. It returns none if the cluster does not respond.
func (a *action) letters(state string) []client.DeadLetter {
	c, _ := a.channel()
	list, _ := a.anyClient().AllDeadLetters(a.ctx, url.Values{"channel": {c.Name}, "emitter": {a.Target}, "state": {state}})
	return list
}

// someLetters returns the ids of up to 50 dead letters, their positions by id, and the number of their events.
func (a *action) someLetters() (ids []string, positions map[string]string, events int, state string) {
	positions = map[string]string{}
	states := []string{"dead", "poison", "parked", "retrying"}
	a.Shuffle(len(states), func(i, j int) { states[i], states[j] = states[j], states[i] })
	states = append(some(a.dice, 2, "parked", "poison"), states...) // favour the rarer states

	for _, state = range states {
		list := some(a.dice, pick(a.dice, 1, 3), a.letters(state)...)
		for _, d := range list[:min(len(list), 50)] {
			ids = append(ids, d.ID)
			positions[d.ID] = d.Position
			events += max(d.Events, 1)
		}
		if ids != nil {
			break
		}
	}
	return ids, positions, events, state
}

// receiver picks the emitter that receives a replay, which is usually the target itself. to is empty in that case.
func (a *action) receiver() (name, to string) {
	c, _ := a.channel()
	if e := pick(a.dice, c.Emitters...); a.oneIn(2) && e.Kind != "file" && e.Name != a.Target {
		return e.Name, e.Name
	}
	return a.Target, ""
}

// settle notes the end of a request about dead letters.
func (a *action) settle(record *history.Action, result apitype.ActionResult, err error, state string) {
	if !errors.Is(err, errUnknown) && result.Counts["unknown"] == 0 {
		record.To = a.clock.Now()
	}
	if err != nil {
		return
	}

	if result.Intent != "" {
		record.Reason = a.reason()
	}
	for status := range result.Counts {
		a.reach(responseStates[fmt.Sprintf("%s of %s: %s", record.Kind, state, status)])
	}

	a.confirm("%s: %v", state, result.Counts)
}

func replayByID(a *action) {
	ids, _, _, state := a.someLetters()
	if ids == nil {
		return
	}

	record := a.record(history.Replay)
	request := apitype.ActionRequest{IDs: ids, Reason: a.reason(), Force: !a.oneIn(4)}
	record.Receiver, record.Force = a.Target, request.Force

	var result apitype.ActionResult
	err := a.post(a.ctx, "/v1/dlq/replay", request, &result)
	a.settle(record, result, err, state)
}

func discard(a *action) {
	ids, positions, events, state := a.someLetters()
	if ids == nil {
		return
	}

	record := a.record(history.Discard)
	record.Events = events

	var result apitype.ActionResult
	err := a.post(a.ctx, "/v1/dlq/discard", apitype.ActionRequest{IDs: ids, Reason: a.reason()}, &result)
	a.settle(record, result, err, state)

	for _, r := range result.Results {
		if r.Status == "discarded" {
			record.Letters = append(record.Letters, positions[r.ID])
		}
	}
}

func replayLetters(a *action) {
	record := a.record(history.LettersJob)
	request := apitype.JobRequest{Kind: apitype.JobDeadLetters, Force: a.oneIn(2)}
	record.Receiver, request.To = a.receiver()
	record.Force = request.Force
	request.IncludeCancelled = request.To != "" && a.oneIn(4)
	if request.To == "" {
		letters := a.letters("dead")
		if request.Force {
			letters = append(letters, a.letters("poison")...)
		}
		for _, d := range letters {
			record.Letters = append(record.Letters, d.Position)
		}
	}

	a.runJob(record, request)
}

func replayDelivered(a *action) {
	record := a.record(history.DeliveredJob)
	record.Receiver, record.Force = a.Target, a.oneIn(2)
	a.runJob(record, apitype.JobRequest{
		Kind:             apitype.JobDelivered,
		FromIndex:        1,
		Force:            record.Force,
		NewIDs:           a.oneIn(2),
		IncludeCancelled: a.oneIn(4),
	})
}

// replayOne sends one event again that a search has listed as delivered. Earlier events may still be pending.
func replayOne(a *action) {
	c, _ := a.channel()
	var found apitype.SearchResult
	err := a.anyClient().GetJSON(a.ctx, "/v1/channels/"+c.Name+"/search", url.Values{"emitter": {a.Target}, "delivery": {"delivered"}}, &found)
	if err != nil || len(found.Events) == 0 {
		return
	}

	position := pick(a.dice, found.Events...).Position
	record := a.record(history.DeliveredJob)
	record.Receiver = a.Target
	record.Position = position.String()
	a.runJob(record, apitype.JobRequest{Kind: apitype.JobDelivered, Position: position, NewIDs: a.oneIn(2)})

	if record.Job != nil && record.Job.Total > 1 {
		a.violation(a.Target, "a job for the event at %s has selected %d events", position, record.Job.Total)
	}
}

// runJob starts a job, and may pause or cancel it. A slow rate lets other steps meet it.
func (a *action) runJob(record *history.Action, request apitype.JobRequest) {
	c, _ := a.channel()
	slow := fmt.Sprintf("%.0f/s", max(2*c.Rate, 1))
	request.Channel = record.Channel
	request.Emitter = a.Target
	request.Reason = a.reason()
	request.Rate = pick(a.dice, "", "100/s", slow, slow)

	record.IncludeCancelled = request.IncludeCancelled
	record.BelowLevel2 = !a.remembersDiscards()
	record.DiscardedBefore = int(a.rowOf(a.ctx, record.Receiver).Discarded)

	var job history.Job
	if err := a.post(a.ctx, "/v1/jobs", request, &job); err != nil {
		a.settle(record, apitype.ActionResult{}, err, "")
		return
	}

	record.Job, record.Reason = &job, a.reason()
	a.confirm("%d events", job.Total)

	before := a.rowOf(a.ctx, a.Target).Epoch
	switch a.IntN(8) {
	case 0:
		_ = a.controlJob(a.ctx, job.ID, "pause") // the end of the run resumes it in any case
		a.lasting(func() { _ = a.controlJob(a.ctx, job.ID, "resume") })
	case 1:
		a.lasting(func() { _ = a.controlJob(a.ctx, job.ID, "cancel") })
	}

	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(time.Second) {
		epoch := a.rowOf(a.ctx, a.Target).Epoch
		if a.anyClient().GetJSON(a.ctx, "/v1/jobs/"+job.ID, nil, &job) == nil && job.State != "running" {
			if job.State != "paused" {
				record.To = a.clock.Now()
			}
			return
		}
		if before != 0 && epoch > before {
			a.reach(ownerChangedDuringJob)
		}
	}
}

func (r *run) controlJob(ctx context.Context, id, verb string) error {
	return r.post(ctx, "/v1/jobs/"+id+"/"+verb, apitype.ReasonRequest{Reason: verb}, nil)
}

// scheduleResumes demands that scheduled replays go on once the destinations are fixed. Each emitter that has a dead
// letter without a failed replay must deliver something. Poison, parked and rejected events do not count.
func (r *run) scheduleResumes() {
	before := map[string]int{} // by emitter
	awaitsReplay := func(d client.DeadLetter) bool { return d.Redeliveries == 0 && !d.Rejected }

	r.within("scheduled replays", 5*time.Minute, func(ctx context.Context) (waiting error) {
		for name, e := range r.contracts {
			// Select the emitter here, because the API rejects the name of one that has drained and been removed.
			list, err := r.anyClient().AllDeadLetters(ctx, url.Values{"channel": {e.Channel}, "state": {"dead"}})
			if err != nil {
				return err
			}
			list = slices.DeleteFunc(list, func(d client.DeadLetter) bool { return d.Emitter != name })

			before[name] = max(before[name], len(list))
			if len(list) < before[name] {
				r.reach(scheduleDelivered)
			} else if !e.AtMostOnce && e.Timing.ExpireAfter == 0 && slices.ContainsFunc(list, awaitsReplay) {
				waiting = fmt.Errorf("%s still has its %d dead letters", name, len(list))
			}
		}
		return waiting
	})
}

// jobsEnded resumes the paused jobs, and gives each action the last state of its job.
func (r *run) jobsEnded(ctx context.Context) error {
	var list struct{ Jobs []history.Job }
	if err := r.anyClient().GetJSON(ctx, "/v1/jobs", nil, &list); err != nil {
		return err
	}

	for _, j := range list.Jobs {
		if j.State == "paused" {
			return errors.Join(fmt.Errorf("a job is paused: %+v", j), r.controlJob(ctx, j.ID, "resume"))
		}
		if j.State == "running" {
			return fmt.Errorf("a job is running: %+v", j)
		}

		for _, a := range r.actions {
			if a.Job != nil && a.Job.ID == j.ID {
				a.Job = &j
			}
		}
	}
	return nil
}
