package console

import (
	"cmp"
	"slices"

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
	case len(all) == 0 && v.Leaderless:
		title = "No emitters are known"
	case len(all) == 0:
		title = "No emitters"
	case len(unhealthy) > 0:
		title = humanize.Count(len(all), "emitter") + ", " + humanize.Number(len(unhealthy)) + " to look at"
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
	Declared spec.Emitter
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

	h := v.history(e.Channel, e.Name)
	state := v.stateOf(e.Channel)
	view := emitterView{
		Emitter:  e.Emitter,
		Findings: v.findings(e.Findings),
		Attempts: newestFirst(e.RecentAttempts),
		Next:     v.nextDelayed(state, e.Emitter),
		Actions:  v.emitterActions(state, e.Emitter),
		Declared: emitterIn(state.spec, e.Name),
		Stats: []stat{
			delivered.rateStat(e.Recent, h, "Delivered", "per second"),
			pending.stat(h, "Pending", humanize.Number(e.Ledger.Pending), "now"), timeStat(e.Recent, h),
			oldestStat(whilePending(e.Recent, e.Ledger.Pending), h, ""),
		},
		Charts: []chart{
			newChart("Events per second", h, rateAxis, delivered, failed), newChart("Backlog", h, countAxis, pending),
			newChart("Delivery latency", h, timeAxis, meanTime, p99Time),
		},
	}

	if e.Kind != spec.KindQueue {
		view.Charts[0] = newChart("Events and attempts per second", h, rateAxis, delivered, failedAttempts, failed)
		view.Charts = slices.Insert(view.Charts, 1, newChart("Response time", h, timeAxis, responded))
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
	apitype.EmitterUnknown:  "is in an unknown state",
}
