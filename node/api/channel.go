package api

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/filter"
	"penstock/internal/spec"
	"penstock/node/audit"
)

// channelAPI shows and changes channels and their emitters.
type channelAPI struct{ *backend }

// maxSpecBytes bounds the body of a channel's spec.
const maxSpecBytes = 256 << 10

type channelAnswer struct {
	Name     string       `json:"name"`
	Index    uint64       `json:"index"`
	Version  uint64       `json:"version"`
	Accepted uint64       `json:"accepted"`
	Dedup    channelDedup `json:"dedup"`
	Spec     spec.Channel `json:"spec"`

	RepeatWindows map[string]spec.Duration `json:"repeat_windows"`
	Outage        *outageAnswer            `json:"outage,omitempty"` // not in lists
}

func (a channelAPI) channelOf(c fsm.ChannelInfo) channelAnswer {
	return channelAnswer{
		Name: c.Name, Index: c.Index, Version: c.Version, Accepted: c.Accepted, Dedup: channelDedupOf(c), Spec: c.Spec.Redacted(),
		RepeatWindows: a.repeatWindows(&c.Spec),
	}
}

func (a channelAPI) listChannels(r *http.Request) (any, *problem) {
	ctx, cancel := a.requestContext(r)
	defer cancel()
	if prob := waitForCore(ctx); prob != nil {
		return nil, prob
	}
	out := []channelAnswer{}
	for _, c := range a.deps.Machine.Channels() {
		out = append(out, a.channelOf(c))
	}
	return map[string]any{"channels": out}, nil
}

func (a channelAPI) getChannel(r *http.Request) (any, *problem) {
	ctx, cancel := a.requestContext(r)
	defer cancel()
	ch, prob := a.channelOfPath(ctx, r)
	if prob != nil {
		return nil, prob
	}
	out := a.channelOf(ch)
	out.Outage = outageOf(a.deps.Forecast, ch)
	return versioned{body: out, index: ch.Index, version: ch.Version}, nil
}

func (a channelAPI) putChannel(r *http.Request) (any, *problem) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return nil, bodyProblem(err).notCommitted()
	}
	act, prob := channelAct(r, "channel.put")
	if prob != nil {
		return nil, prob
	}
	ctx, cancel := a.changeContext(r)
	defer cancel()
	if prob := waitForCore(ctx); prob != nil { // validation compiles the schema
		return nil, prob
	}
	dryRun := isOn(r, "dry_run")
	want, err := channelSpec(r.PathValue("channel"), body)
	if err == nil {
		err = a.deps.CheckStorage(&want)
	}
	switch {
	case err != nil && dryRun:
		return nil, badSpec(err.Error())
	case err != nil:
		return nil, a.reject(ctx, act, badSpec(err.Error()))
	}
	return a.applySpec(ctx, r, act, &want)
}

// applySpec makes a valid spec the channel's, or only describes the change in a dry run.
func (a channelAPI) applySpec(ctx context.Context, r *http.Request, act audit.Act, want *spec.Channel) (any, *problem) {
	if prob := a.readIndex(ctx); prob != nil {
		return nil, prob
	}
	a.awaitFeatures(ctx)
	have, _ := a.deps.Machine.Channel(want.Name)
	version, prob := ifMatch(r, have)
	if prob != nil {
		return nil, prob
	}
	a.defaultMissingKey(want, &have.Spec)
	want.Retention.KeepFormerDefaults(have.Spec.Retention)
	cmd := command.ChannelPut{Spec: want.Canonical(), Discard: discards(r), IfVersion: version}
	if prob := a.requireEnabled(cmd, "channel not changed"); prob != nil {
		return nil, prob
	}
	if prob := a.verifyPlugins(ctx, want); prob != nil {
		if isOn(r, "dry_run") {
			return nil, prob
		}
		return nil, a.reject(ctx, act, prob)
	}
	if isOn(r, "dry_run") {
		return a.withWarnings(ctx, want, a.dryRun(want, discards(r))), nil
	}
	ch, same := a.deps.Machine.ChannelIs(want.Name, cmd.Spec)
	result := command.ChannelResult{Index: ch.Index, Version: ch.Version}
	if !same {
		if result, prob = a.changeChannel(ctx, act, want, discards(r), cmd); prob != nil {
			return nil, prob
		}
	}
	return versioned{
		body:  a.withWarnings(ctx, want, a.changeAnswer(want.Name, result)),
		index: result.Index, version: result.Version, created: result.Changed && result.Version == 1,
	}, nil
}

func (a channelAPI) withWarnings(ctx context.Context, want *spec.Channel, answer map[string]any) map[string]any {
	if warnings := a.warnings(ctx, want); len(warnings) > 0 {
		answer["warnings"] = warnings
	}
	return answer
}

func discards(r *http.Request) bool { return isOn(r, "discard") }

func channelAct(r *http.Request, action string) (audit.Act, *problem) {
	reason := r.URL.Query().Get("reason")
	act := actOf(r, action, reason, pathTargets(r)...)
	if discards(r) {
		act.Reason = "discarding: " + reason
	}
	return act, checkReason(reason, maxActReason)
}

func badSpec(detail string) *problem {
	return newProblem(http.StatusBadRequest, kindBadRequest, "bad channel spec", detail).notCommitted()
}

// dryRun returns the changes that the spec would make, and the reason if it would be refused.
func (a channelAPI) dryRun(want *spec.Channel, discard bool) map[string]any {
	out := map[string]any{"name": want.Name, "semantics": want.Semantics, "dry_run": true}
	changes := spec.Diff(nil, want)
	if ch, ok := a.deps.Machine.Channel(want.Name); ok {
		changes = spec.Diff(&ch.Spec, want)
		out["index"], out["version"] = ch.Index, ch.Version
		if why := a.deliveriesAtRisk(ch, want); why != "" && !discard {
			out["refused"] = why
		}
	}
	out["changed"], out["changes"] = len(changes) > 0, changes
	return out
}

// deliveriesAtRisk describes the unresolved deliveries of the emitters that want removes, or returns "".
func (a channelAPI) deliveriesAtRisk(ch fsm.ChannelInfo, want *spec.Channel) string {
	var all []string
	for _, old := range ch.Spec.Emitters {
		e, ok := a.deps.Machine.EmitterNamed(ch.Index, old.Name)
		stays := slices.ContainsFunc(want.Emitters, func(n spec.Emitter) bool { return n.Name == old.Name })
		if ok && !stays && e.Pending+e.Dead+e.Poison > 0 {
			all = append(all, fmt.Sprintf("emitter %s has %d pending, %d dead and %d poison deliveries", old.Name, e.Pending, e.Dead, e.Poison))
		}
	}
	return strings.Join(all, "; ")
}

func (a channelAPI) deleteChannel(r *http.Request) (any, *problem) {
	act, prob := channelAct(r, "channel.delete")
	if prob != nil {
		return nil, prob
	}
	ctx, cancel := a.changeContext(r)
	defer cancel()
	ch, prob := a.latestChannel(ctx, r.PathValue("channel"))
	if prob != nil {
		return nil, prob
	}
	if _, prob := ifMatch(r, ch); prob != nil {
		return nil, prob
	}
	cmd := command.ChannelDelete{Name: ch.Name, Discard: discards(r)}
	result, prob := a.changeChannel(ctx, act, &spec.Channel{Name: ch.Name}, discards(r), cmd)
	return a.changeAnswer(ch.Name, result), prob
}

// changeChannel commits cmd, which turns the channel into want. It returns once this node has applied the change,
// so that the client's next request sees it.
func (a channelAPI) changeChannel(ctx context.Context, act audit.Act, want *spec.Channel, discard bool, cmd command.Command) (command.ChannelResult, *problem) {
	var detail string
	if ch, ok := a.deps.Machine.Channel(want.Name); ok && discard {
		if lost := a.deliveriesAtRisk(ch, want); lost != "" {
			detail = "discarded: " + lost
		}
	}
	var result command.ChannelResult
	prob := a.audited(ctx, act, detail, func() *problem {
		answer, err := a.propose(ctx, command.Encode(cmd))
		if err == nil {
			result, err = command.DecodeChannelResult(answer)
		}
		if err != nil {
			return a.actProblem(err)
		}
		return channelProblem(result)
	})
	if prob != nil {
		return result, prob
	}
	_ = a.readIndex(ctx) // the change is committed even if this fails
	a.deps.Ingest.ForgetDeleted()
	return result, nil
}

// changeAnswer describes a channel after a change.
func (a channelAPI) changeAnswer(name string, result command.ChannelResult) map[string]any {
	out := map[string]any{"name": name, "index": result.Index, "version": result.Version, "changed": result.Changed}
	if ch, ok := a.deps.Machine.Channel(name); ok {
		out["semantics"], out["spec"] = ch.Spec.Semantics, ch.Spec
	}
	return out
}

func channelProblem(r command.ChannelResult) *problem {
	switch r.Status {
	case command.OK:
		return nil
	case command.NoSuchChannel:
		return newProblem(http.StatusNotFound, kindNoSuchChannel, "no such channel", r.Message).notCommitted()
	case command.VersionMismatch:
		return preconditionFailed(r.Message)
	case command.Malformed:
		return badSpec(r.Message)
	case command.HasDeliveries:
		return newProblem(http.StatusConflict, kindConflict, "channel not changed",
			r.Message+"; set draining: true at an emitter to let it finish first").notCommitted()
	default:
		return newProblem(http.StatusConflict, kindConflict, "channel not changed", r.Message).notCommitted()
	}
}

// channelSpec reads the spec of the channel that the path names.
func channelSpec(name string, body []byte) (spec.Channel, error) {
	c, err := spec.ParseNamedJSON(name, body)
	if err == nil {
		err = c.Validate()
	}
	if err == nil {
		err = filter.Validate(&c)
	}
	if err == nil && c.Name != name {
		err = fmt.Errorf("name: the body says %.128q, the path %.128q", c.Name, name)
	}
	return c, err
}
