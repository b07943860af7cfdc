package console

import (
	"penstock/client/apitype"
)

const (
	// overviewTop is the number of channels and emitters on the overview, however many there are.
	overviewTop = 6

	// flowCandidates is the number of channels whose rates the overview loads. It needs more than it shows, because an
	// emitter with a problem may belong to a quiet channel.
	flowCandidates = 100

	// openFindings is the number of findings that are shown without a click. Critical findings are always shown.
	openFindings = 5
)

type overviewView struct {
	Findings, MoreFindings []finding
	Stats                  []stat
	Flow                   flow
}

func (v *visit) overview() (err error) {
	pattern := v.Param("channel")
	if v.Status, err = v.api.StatusOf(v.ctx, pattern, flowCandidates); err != nil {
		return err
	}
	v.Status.Emitters = v.Status.Emitters[:min(len(v.Status.Emitters), overviewTop)]

	// Nodes keep no history for a pattern, so its figures have no curves.
	var history apitype.History
	if pattern == "" {
		history = v.history("", "")
	}

	findings := v.findings(v.Status.Findings)
	open := min(len(findings), openFindings)
	for open < len(findings) && findings[open].Severity == apitype.Critical {
		open++
	}

	v.Live.Every = slowRefresh
	return v.show("overview", v.Status.Headline, overviewView{
		Findings:     findings[:open],
		MoreFindings: findings[open:],
		Stats:        stats(whilePending(v.Status.Totals.Recent, v.Status.Totals.Pending), history, v.oldestPendingEmitter()),
		Flow:         v.flow(),
	})
}

// oldestPendingEmitter names the emitter with the oldest pending event, if it is among those of the status.
func (v *visit) oldestPendingEmitter() string {
	for _, e := range v.Status.Emitters {
		if e.Recent.OldestSeconds == v.Status.Totals.Recent.OldestSeconds {
			return e.Channel + " / " + e.Name
		}
	}
	return ""
}

// finding adds buttons and links to a finding of the API.
type finding struct {
	apitype.Finding
	Fix      *action
	Open     choice // the page with the details
	EventURL string // the page of Event, if there is one
	Brief    bool   // omits the consequence, which the subject's own page shows
}

func (v *visit) findings(all []apitype.Finding) (out []finding) {
	for _, f := range all {
		out = append(out, v.finding(f))
	}
	return out
}

// failedStates has the state of the failed events that a kind of finding is about.
var failedStates = map[string]string{"dead-letters": "dead", "poison": "poison", "keys-parked": "parked"}

func (v *visit) finding(f apitype.Finding) finding {
	out := finding{Finding: f}
	if f.Event != nil {
		out.EventURL = eventPage(f.Channel, f.Event.Position)
	}

	letters := func(label, state string) choice {
		return choice{Label: label, URL: link("dead-letters", "channel", f.Channel, "emitter", f.Emitter, "state", state)}
	}
	mayOperate := v.Caller.Has("operator", f.Channel)
	switch state := failedStates[f.Kind]; {
	case state != "" && !mayOperate:
		out.Open = letters("Inspect", state)
		out.Command = "" // It may be a replay.
	case state != "":
		out.Open = letters("Inspect and replay", state)
	case f.Emitter != "" && v.name != "emitter":
		out.Open = choice{Label: "Open emitter", URL: emitterPage(f.Channel, f.Emitter)}
	case f.Source != "":
		out.Open = choice{Label: "Open source", URL: sourcePage(f.Channel, f.Source)}
	case f.Channel != "" && f.Emitter == "" && v.name != "channel":
		out.Open = choice{Label: "Open channel", URL: channelPage(f.Channel)}
	case f.Node != "" && f.Emitter == "" && v.name != "cluster":
		out.Open = choice{Label: "Open cluster", URL: "cluster"}
	}

	for _, a := range []action{v.emitterAction("retry", f.Channel, f.Emitter), v.emitterAction("resume", f.Channel, f.Emitter)} {
		if a.Command != f.Command {
			continue
		}
		if !mayOperate {
			out.Command = ""
		} else if !v.Leaderless {
			out.Fix = &a
		}
	}
	if f.Kind == "cluster-held" && v.Caller.Has("admin", "") && !v.Leaderless {
		out.Fix = new(v.resumption())
		out.Command = "" // The form has it.
	}

	hasOwnPage := (v.name == "" && f.Channel != "") || (v.name == "channel" && f.Emitter != "")
	out.Brief = hasOwnPage && f.Cause != ""
	return out
}
