package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/jepsen/history"
)

// In the step incidentName, a destination rejects all events for two causes. The operator replays one group, disturbs and cancels
// that job, replays the rest, and then replays the other group, which fails in a new way. The step, its channel and its emitter
// share one name. The step judges itself, and the other checks don't follow that channel.
const incidentName = "incident"

var incidentKind = kind{
	name:     incidentName,
	harmless: true,
	targets:  func(p plan) []string { return only(!p.Tight && !p.Flood, []string{incidentName}) },
	do:       handleIncident,
}

const (
	incidentEvents = 48
	// quietTime is long enough for a job to commit the results that it has.
	quietTime = 2 * time.Second
	// faultEcho is how long after its end a fault may still cut an attempt off, or delay a commit.
	faultEcho = 30 * time.Second
)

// drawIncident gives the step to every second suitable plan.
func (p *plan) drawIncident() {
	d := newDice(p.Seed ^ 1<<55) // its own dice, so that it does not shift the other draws
	if len(incidentKind.targets(*p)) == 0 || d.oneIn(2) {
		return
	}

	p.Steps = append(p.Steps, step{At: d.upTo(p.Time / 2), Kind: incidentName, Target: incidentName, Seed: d.Uint64()})
	slices.SortStableFunc(p.Steps, func(a, b step) int { return cmp.Compare(a.At, b.At) })
}

// incidentChannel has the settings of the step's channel.
type incidentChannel struct {
	ordered, parks     bool
	batch, concurrency int
}

func incidentChannelOf(s step) incidentChannel {
	d := newDice(^s.Seed)
	if d.oneIn(3) {
		return incidentChannel{ordered: true, parks: true, batch: pick(d, 1, 1, 4), concurrency: 8}
	}
	return incidentChannel{ordered: d.oneIn(3), batch: pick(d, 1, 1, 4), concurrency: 8}
}

func (c incidentChannel) spec() []byte {
	s := object{"name": incidentName, "semantics": "at-least-once", "order": "none", "dedup": object{"window": "168h"}}
	if c.ordered {
		s["order"] = "key"
	}
	if c.ordered && !c.parks {
		s["on_key_failure"] = "skip"
	}

	s["emitters"] = []object{{
		"name":        incidentName,
		"kind":        "webhook",
		"webhook":     object{"url": "http://" + destinationAddr + "/d/" + incidentName, "timeout": "8s"},
		"concurrency": c.concurrency,
		"batch":       object{"events": c.batch},
		"retry":       object{"backoff": object{"min": "1m", "max": "2m"}}, // so that a 500 lasts until the cancel
	}}
	return made(json.Marshal(s))
}

// incident is the step while it runs, and until its responses are checked.
type incident struct {
	*action
	*incidentDestination
	channel incidentChannel
	began   int64
	level2  bool // the cluster had reached feature level 2 at the beginning
	jobs    []string
}

func handleIncident(a *action) {
	in := &incident{action: a, incidentDestination: a.destinations.incident, channel: incidentChannelOf(a.step), began: a.clock.Now()}
	in.level2 = a.remembersDiscards()

	if !in.failAll() {
		return
	}
	a.operator.mu.Lock()
	a.operator.incident = in
	a.operator.mu.Unlock()

	if in.channel.parks && !in.level2 {
		return // Below that level, parked events have only their status as their cause, and no job takes them.
	}
	fixable, lasting, ok := in.twoGroups()
	if ok && in.checkSelection() && in.replayFixable(fixable, lasting) && in.replayLasting(lasting) {
		a.confirm("%+v, undisturbed: %t", in.channel, in.undisturbed())
	}
}

// failAll sends the events, and waits until all of them have failed.
func (in *incident) failAll() bool {
	defer in.reserveVolumes()()

	var batch []object
	for n := range incidentEvents {
		batch = append(batch, object{
			"specversion": "1.0", "id": strconv.Itoa(n), "source": "/incident", "type": incidentType(n), "subject": in.keyOf(n), "data": object{},
		})
	}
	if _, sent := in.ingest(in.anyClient, batch); !sent {
		return false
	}

	return in.until("its events have failed", func(ctx context.Context) error {
		row, err := in.ledgerRow(ctx)
		if err == nil && row.Dead+row.Parked != incidentEvents {
			return fmt.Errorf("the ledger is %+v", row)
		}
		return err
	})
}

func (in *incident) ledgerRow(ctx context.Context) (apitype.LedgerRow, error) {
	var ledger apitype.Ledger
	if err := in.anyClient().GetJSON(ctx, "/v1/channels/"+incidentName+"/ledger", nil, &ledger); err != nil {
		return apitype.LedgerRow{}, err
	}
	in.resumeAll(ctx, ledger) // a pause may have taken effect late
	return ledger.Emitters[0], nil
}

func (in *incident) groups() (all []apitype.Group, ok bool) {
	ok = in.until("its groups are listed", func(ctx context.Context) error {
		var list apitype.Groups
		err := in.anyClient().GetJSON(ctx, "/v1/dlq/groups", url.Values{"channel": {incidentName}}, &list)
		all = list.Groups
		return err
	})
	return all, ok
}

// twoGroups requires one group for each error code, whatever the events' types and the orders' numbers.
func (in *incident) twoGroups() (fixable, lasting apitype.Group, ok bool) {
	groups, ok := in.groups()
	if !ok {
		return fixable, lasting, false
	}

	var sizes []int
	for _, g := range groups {
		sizes = append(sizes, int(g.Events))
	}
	if want := []int{len(in.rejectedWith(codeFixable)), len(in.rejectedWith(codeLasting))}; !slices.Equal(sizes, want) {
		in.violation(in.Target, "its groups have %v events, but its causes have %v", sizes, want)
		return fixable, lasting, false
	}
	return groups[0], groups[1], true
}

// replayFixable delivers the first group in two or more jobs, and requires that each of its events arrives once, and no other.
func (in *incident) replayFixable(group, other apitype.Group) bool {
	events := in.rejectedWith(codeFixable)
	in.locked(func() {
		in.mended = true
		in.takes = pick(in.dice, 0, 300*time.Millisecond, 3*time.Second)

		// After a 500, the emitter would retry a parked event by itself, and no job would count its arrival.
		if !in.channel.parks {
			in.stubborn = events[0]
		}
	})

	job, ok := in.startJob(group)
	if !ok {
		return false
	}
	for range in.IntN(3) {
		time.Sleep(in.upTo(2 * time.Second))
		in.disturb(job)
	}

	time.Sleep(in.upTo(2 * time.Second))
	if in.oneIn(2) {
		in.awaitQuiet()
		in.checkDelivered(job)
	}
	_ = in.controlJob(in.ctx, job, "cancel") // Otherwise the job ends by itself.
	in.locked(func() { in.stubborn = -1 })
	if !in.awaitJobs() {
		return false
	}
	in.checkDelivered(job)

	return in.replayAllBut(other) && in.checkArrivals(events)
}

// disturb interrupts a job in a way that must repeat nothing.
func (in *incident) disturb(job string) {
	emitter := func(verb string) {
		_ = in.post(in.ctx, "/v1/emitters/"+incidentName+"/"+incidentName+"/"+verb, apitype.ReasonRequest{Reason: in.reason()}, nil)
	}

	// After a failed request, awaitJobs resumes what is still paused.
	switch in.IntN(3) {
	case 0:
		_ = in.controlJob(in.ctx, job, "pause")
		time.Sleep(in.upTo(time.Second))
		_ = in.controlJob(in.ctx, job, "resume")
	case 1:
		emitter("pause")
		time.Sleep(in.upTo(time.Second))
		emitter("resume")
	default:
		in.channel.concurrency += 2
		in.putSpec(in.ctx, in.anyClient(), incidentName, in.channel.spec())
	}
}

// awaitQuiet waits until the destination has had no request for a while. A job that is only waiting for its emitter to restart
// looks the same, which makes the next check weaker but not wrong.
func (in *incident) awaitQuiet() {
	for time.Sleep(quietTime); in.idleFor() < quietTime && in.ctx.Err() == nil; {
		time.Sleep(quietTime / 4)
	}
}

// checkDelivered requires that the first job counts exactly what the destination has. Attempts must not be running.
func (in *incident) checkDelivered(id string) {
	before := len(in.arrivals())
	var job apitype.Job
	if err := in.anyClient().GetJSON(in.ctx, "/v1/jobs/"+id, nil, &job); err != nil || len(in.arrivals()) != before {
		return
	}

	if int(job.Delivered) > before || (int(job.Delivered) < before && in.level2 && in.undisturbed()) {
		in.violation(in.Target, "a job says %d delivered, but its destination has %d: %+v", job.Delivered, before, job)
	}
}

// replayAllBut replays the other groups until only this one is left.
func (in *incident) replayAllBut(kept apitype.Group) bool {
	for {
		groups, ok := in.groups()
		i := slices.IndexFunc(groups, func(g apitype.Group) bool { return g.Fingerprint != kept.Fingerprint })
		if !ok || i < 0 {
			return ok
		}

		// On an ordered channel, the events of a key can be in several groups. That doesn't stop a job.
		if _, ok := in.startJob(groups[i]); !ok || !in.awaitJobs() {
			return false
		}
	}
}

func (in *incident) checkArrivals(selected []int) bool {
	arrivals := in.arrivals()
	for n := range incidentEvents {
		var retried bool
		in.locked(func() { retried = in.retried[n] })

		switch {
		case !slices.Contains(selected, n):
			if retried {
				in.violation(in.Target, "the replay of a group has sent event %d, which has another cause", n)
			}
		case arrivals[n] == 0:
			in.violation(in.Target, "event %d is no longer listed as failed, but it has not arrived", n)
		case arrivals[n] > 1 && in.level2 && in.undisturbed():
			in.violation(in.Target, "event %d has arrived %d times, without a fault or a late response", n, arrivals[n])
		}
	}
	return !in.failed()
}

// replayLasting requires that the new failure of a replay becomes the cause of its events.
func (in *incident) replayLasting(group apitype.Group) bool {
	if _, ok := in.startJob(group); !ok || !in.awaitJobs() {
		return false
	}
	groups, ok := in.groups()
	if !ok || !in.level2 {
		return ok
	}

	var changed int
	for _, g := range groups {
		if g.Fingerprint != group.Fingerprint {
			changed += int(g.Events)
		}
	}
	if want := len(in.rejectedWith(codeLater)); changed != want {
		in.violation(in.Target, "%d events have failed in a new way, but %d have a new cause: %+v", want, changed, groups)
	}
	return true
}

// startJob starts a job with a group's selector. After an unknown outcome, it takes the job that the list shows.
func (in *incident) startJob(group apitype.Group) (id string, ok bool) {
	request := apitype.JobRequest{Kind: apitype.JobDeadLetters, Selector: *group.Selector, AtMost: group.Events, Reason: in.reason()}

	ok = in.until("a job starts", func(ctx context.Context) error {
		jobs, err := in.listJobs(ctx)
		if err != nil {
			return err
		}
		if len(jobs) > 0 && !slices.Contains(in.jobs, jobs[0].ID) {
			id = jobs[0].ID
			return nil
		}

		var job apitype.Job
		err = in.post(ctx, "/v1/jobs", request, &job)
		id = job.ID
		return err
	})

	in.jobs = append(in.jobs, id)
	return id, ok
}

// listJobs returns the jobs of the step's channel, newest first.
func (in *incident) listJobs(ctx context.Context) ([]apitype.Job, error) {
	var list apitype.JobList
	err := in.anyClient().GetJSON(ctx, "/v1/jobs", nil, &list)
	return slices.DeleteFunc(list.Jobs, func(j apitype.Job) bool { return j.Channel != incidentName }), err
}

func (in *incident) awaitJobs() bool {
	return in.until("its jobs end", func(ctx context.Context) error {
		_, ledgerErr := in.ledgerRow(ctx)
		jobs, err := in.listJobs(ctx)
		for _, j := range jobs {
			if j.State == "paused" {
				_ = in.controlJob(ctx, j.ID, "resume") // The next try sees whether it worked.
			}
			if j.EndedAt == "" {
				return fmt.Errorf("a job has not ended: %+v", j)
			}
		}
		return errors.Join(ledgerErr, err)
	})
}

// plannedChanges are the faults that move emitters or the leadership without cutting an attempt off.
var plannedChanges = []string{"transfer", "demote"}

// undisturbed reports whether no fault of a node or of the network can have met the step so far.
func (in *incident) undisturbed() bool {
	in.events.Lock()
	defer in.events.Unlock()

	ended := map[int]int64{}
	for _, f := range in.events.faults {
		if f.Phase == history.End {
			ended[f.ID] = f.T
		}
	}

	return !slices.ContainsFunc(in.events.faults, func(f history.Fault) bool {
		end, over := ended[f.ID]
		isRecent := !over || end+int64(faultEcho) > in.began
		ofOtherEmitter := len(f.Targets) == 1 && in.plan.channelOf(f.Targets[0]) != ""
		return f.Phase == history.Begin && isRecent && !ofOtherEmitter && !slices.Contains(plannedChanges, f.Kind)
	})
}

// mayHaveLostResponses reports whether the disk with the only copy of a response may be gone, or may have left the cluster.
func (r *run) mayHaveLostResponses() bool {
	wiped := slices.ContainsFunc(r.hosts, func(h *host) bool { return h.everWiped.Load() })
	interrupted := slices.ContainsFunc(r.plan.Steps, func(s step) bool { return s.Kind == "interrupt" || s.Kind == loseVoterKind })
	return r.plan.Bucket || wiped || interrupted
}

// checkResponses requires that each event of the incident that is still open shows a response, once the faults have ended. It
// then deletes the channel.
func (r *run) checkResponses() {
	in := r.operator.incident
	if in == nil {
		return
	}

	if !r.mayHaveLostResponses() && (in.level2 || !in.channel.parks) {
		r.within("responses kept", time.Minute, in.responsesKept)
	}
	r.within("incident deleted", healthTimeout, func(ctx context.Context) error { return r.discardChannel(ctx, incidentName) })
}

// responsesKept wants the last response only without faults, because a crash can lose that of a recent replay.
func (in *incident) responsesKept(ctx context.Context) error {
	query := url.Values{"channel": {incidentName}}
	if in.channel.parks {
		query.Set("state", "parked")
	}
	letters, err := in.anyClient().AllDeadLetters(ctx, query)
	if err != nil {
		return err
	}

	for _, listed := range letters {
		var letter apitype.DeadLetter
		if err := in.anyClient().GetJSON(ctx, "/v1/dlq/"+listed.ID, nil, &letter); err != nil {
			return err
		}

		var responses []string
		for _, f := range letter.Failures {
			responses = append(responses, f.Response)
		}
		all := strings.Join(responses, " ")

		var last string
		in.locked(func() { last = in.codes[made(strconv.Atoi(letter.EventID))] })
		hasFirst := strings.Contains(all, codeFixable) || strings.Contains(all, codeLasting)
		if !hasFirst || (in.undisturbed() && !strings.Contains(all, last)) {
			return fmt.Errorf("event %s last got %s, but has the attempts %+v", letter.EventID, last, letter.Failures)
		}
	}
	return nil
}
