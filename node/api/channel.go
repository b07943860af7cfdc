package api

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"time"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/expr"
	"penstock/internal/secret"
	"penstock/internal/spec"
	"penstock/node/audit"
	"penstock/node/diagnose"
	"penstock/node/ingest"
	"penstock/node/storage/retention"
)

// channelAPI shows and changes channels and their emitters.
type channelAPI struct {
	*backend
	diagnosis *diagnose.Service
	forecast  *retention.Forecast
	ingester  *ingest.Service
	plugins   *pluginChecker
	secrets   *secret.Store

	// This node's settings, which decide what a spec may ask for and which warnings it gets.
	checkSettings func(*spec.Channel) error
	inDataDir     func(spec.Emitter) bool
	deadline      retention.Deadline
	scan          time.Duration
	oneDisk       bool
	servesSQS     bool
}

// maxSpecBytes bounds the body of a channel's spec.
const maxSpecBytes = 256 << 10

func (a channelAPI) channelOf(c fsm.ChannelInfo, forAdmin bool) apitype.Channel {
	visible := c.Spec.Redacted
	if forAdmin {
		visible = c.Spec.ForAdmins
	}

	return apitype.Channel{
		Name:           c.Name,
		Index:          c.Index,
		Version:        c.Version,
		Accepted:       c.Accepted,
		Dedup:          channelDedupOf(c),
		Spec:           specJSON(visible()),
		RetryWindows:   a.retryWindows(&c.Spec),
		FilesInDataDir: a.filesInDataDir(&c.Spec),
	}
}

func specJSON(c spec.Channel) json.RawMessage {
	text, _ := json.Marshal(c) // cannot fail for a spec that was read from JSON
	return text
}

func (a channelAPI) listChannels(r *http.Request) (list[apitype.ChannelList], *problem) {
	ctx, cancel := a.requestContext(r)
	defer cancel()

	if prob := a.freshIfAsked(ctx, r); prob != nil {
		return list[apitype.ChannelList]{}, prob
	}
	if prob := waitForCore(ctx); prob != nil {
		return list[apitype.ChannelList]{}, prob
	}

	isAdmin := a.isAdmin(r)
	describe := func(c fsm.ChannelInfo) apitype.Channel { return a.channelOf(c, isAdmin) }
	return listOf(apitype.ChannelList{Channels: []apitype.Channel{}}, a.machine.Channels(), describe), nil
}

func (a channelAPI) getChannel(r *http.Request) (apitype.Channel, *problem) {
	ctx, cancel := a.requestContext(r)
	defer cancel()

	if prob := a.freshIfAsked(ctx, r); prob != nil {
		return apitype.Channel{}, prob
	}
	ch, prob := a.channelOfPath(ctx, r)
	if prob != nil {
		return apitype.Channel{}, prob
	}

	out := a.channelOf(ch, a.isAdmin(r))
	out.Outage = outageOf(a.forecast, ch)
	return out, nil
}

type putResponse = either[apitype.Applied, apitype.ChannelPreview]

func (a channelAPI) putChannel(r *http.Request, in body[spec.Channel]) (putResponse, *problem) {
	text, prob := in.bytes()
	if prob != nil {
		return putResponse{}, prob
	}

	action, prob := channelAction(r, audit.ChannelPut)
	if prob != nil {
		return putResponse{}, prob
	}

	ctx, cancel := a.changeContext(r)
	defer cancel()

	// Validation compiles the schema, which is CPU-heavy.
	if prob := waitForCore(ctx); prob != nil {
		return putResponse{}, prob
	}
	edit, err := channelSpec(r.PathValue("channel"), text)
	if err != nil {
		return putResponse{}, a.rejectSpec(ctx, r, action, badSpec(err.Error()))
	}
	if err := a.checkSettings(&edit); err != nil {
		return putResponse{}, a.rejectSpec(ctx, r, action, badSpec(err.Error()))
	}

	return a.applySpec(ctx, r, action, &edit)
}

// rejectSpec records the rejection of a spec, unless the request is a dry run.
func (a channelAPI) rejectSpec(ctx context.Context, r *http.Request, action audit.Action, prob *problem) *problem {
	if isOn(r, "dry_run") {
		return prob
	}
	return a.reject(ctx, action, prob)
}

// applySpec makes a valid edit the channel's spec, or only describes the change in a dry run.
func (a channelAPI) applySpec(ctx context.Context, r *http.Request, action audit.Action, edit *spec.Channel) (putResponse, *problem) {
	if prob := a.readIndex(ctx); prob != nil {
		return putResponse{}, prob
	}

	have, _ := a.machine.Channel(edit.Name)
	full, err := edit.WithKept(&have.Spec)
	want := &full
	if a.machine.HashesKeys() {
		want.DefaultKeys(&have.Spec)
	}

	version, prob := putCondition(r, have)
	if prob != nil {
		return putResponse{}, a.mentionRetry(prob, want)
	}
	if err != nil {
		return putResponse{}, a.rejectSpec(ctx, r, action, badSpec(err.Error()))
	}
	if conflict := a.machine.QueueConflict(want); conflict != "" {
		return putResponse{}, a.rejectSpec(ctx, r, action, badSpec(conflict))
	}

	// Pin the version, or the commit could bring back a kept value that somebody has just replaced.
	if edit.KeepsValues() {
		version = have.Version
	}

	cmd := command.ChannelPut{Spec: want.Canonical(), Discard: discards(r), IfVersion: version}
	if prob := a.requireEnabled(cmd, "channel not changed"); prob != nil {
		return putResponse{}, prob
	}

	if prob := a.checkResults(have, want); prob != nil {
		return putResponse{}, a.rejectSpec(ctx, r, action, prob)
	}
	if prob := a.checkInboundSecrets(ctx, have, want); prob != nil {
		return putResponse{}, a.rejectSpec(ctx, r, action, prob)
	}
	if prob := a.checkBarriers(have, want); prob != nil {
		return putResponse{}, a.rejectSpec(ctx, r, action, prob)
	}
	if prob := a.checkBypasses(have, want); prob != nil {
		return putResponse{}, a.rejectSpec(ctx, r, action, prob)
	}
	if prob := a.verifyPlugins(ctx, want); prob != nil {
		return putResponse{}, a.rejectSpec(ctx, r, action, prob)
	}

	ch, same := a.machine.ChannelIs(want.Name, cmd.Spec)
	var trial diagnose.Trial
	var advice []string
	if !same {
		trial = a.diagnosis.TryExpressions(ctx, have, want, a.mayConsume(r, want.Name))
		advice = slices.Concat(trial.Warnings, a.changeWarnings(have, want))
	}

	if isOn(r, "dry_run") {
		preview := a.dryRun(have, edit, want)
		preview.Changed = !same // reordering the emitters is a change, although no field differs
		preview.Warnings = append(advice, a.warnings(ctx, want)...)
		preview.TrialFailed = trial.Failed
		preview.Untried = trial.Untried()
		a.previewLosses(preview, want, cmd.Discard)
		return putResponse{other: preview}, nil
	}

	result := command.ChannelResult{Index: ch.Index, Version: ch.Version}
	if !same {
		if prob := a.checkJobs(ctx, action, want, cmd.Discard); prob != nil {
			return putResponse{}, prob
		}
		if result, prob = a.writeChecked(ctx, action, have, want, cmd); prob != nil {
			return putResponse{}, prob
		}
	}

	out := a.changeResponse(want.Name, result)
	out.RemovedSources = missingSources(&have.Spec, want)
	out.Warnings = append(advice, a.warnings(ctx, want)...)
	return putResponse{usual: &out}, nil
}

// specOf returns the channel's spec, or nil if the channel does not exist.
func specOf(c fsm.ChannelInfo) *spec.Channel {
	if c.Version == 0 {
		return nil
	}
	return &c.Spec
}

func discards(r *http.Request) bool { return isOn(r, "discard") }

func channelAction(r *http.Request, actionName string) (audit.Action, *problem) {
	reason := r.URL.Query().Get("reason")
	action := actionOf(r, actionName, reason, pathTargets(r)...)
	if discards(r) {
		action.Reason = "discarding: " + reason
	}
	return action, checkReason(reason, maxActionReason)
}

func badSpec(detail string) *problem {
	return newProblem(http.StatusBadRequest, apitype.KindBadRequest, "bad channel spec", detail).notCommitted()
}

// dryRun returns the changes that an edit would make. want is the edit with its kept values.
func (a channelAPI) dryRun(have fsm.ChannelInfo, edit, want *spec.Channel) *apitype.ChannelPreview {
	out := &apitype.ChannelPreview{
		Name:      want.Name,
		Semantics: string(want.Semantics),
		DryRun:    true,
		Index:     have.Index,
		Version:   have.Version,
		WouldLose: a.wouldLose(have, want),
	}

	for _, change := range spec.EditDiff(specOf(have), edit, want) {
		out.Changes = append(out.Changes, apitype.Change(change))
	}
	return out
}

func (a channelAPI) deleteChannel(r *http.Request) (apitype.Applied, *problem) {
	action, prob := channelAction(r, audit.ChannelDelete)
	if prob != nil {
		return apitype.Applied{}, prob
	}

	ctx, cancel := a.changeContext(r)
	defer cancel()

	ch, prob := a.latestChannel(ctx, r.PathValue("channel"))
	if prob != nil {
		return apitype.Applied{}, prob
	}
	version, prob := ifMatch(r, ch)
	if prob != nil {
		return apitype.Applied{}, prob
	}

	cmd := command.ChannelDelete{Name: ch.Name, Discard: discards(r)}
	if ch.Restore.Placeholder {
		// The next restore looks for the latest deletion in the audit trail, and must not find this one.
		action.Name = actionRestoreCancel
		version = ch.Version
	}
	if version != 0 {
		cmd.IfIndex = ch.Index
		cmd.IfVersion = version
	}

	if prob := a.checkJobs(ctx, action, &spec.Channel{Name: ch.Name}, cmd.Discard); prob != nil {
		return apitype.Applied{}, prob
	}
	result, prob := a.changeChannel(ctx, action, "", cmd)
	if prob != nil {
		return apitype.Applied{}, prob
	}

	out := a.changeResponse(ch.Name, result)
	out.RemovedSources = missingSources(&ch.Spec, &spec.Channel{})
	return out, nil
}

// writeSpec is changeChannel for a command that gives the channel have the spec want. Every spec that comes from a caller
// must be committed here, because the audit record of its changes is the only check on where an admin sends secrets.
func (a channelAPI) writeSpec(ctx context.Context, action audit.Action, detail string, have fsm.ChannelInfo, want *spec.Channel,
	cmd command.Command,
) (command.ChannelResult, *problem) {
	action.Changes = spec.AuditedChanges(specOf(have), want)
	return a.changeChannel(ctx, action, detail, cmd)
}

// changeChannel commits and audits cmd, and on success records what the change has discarded, or else detail. It returns
// once this node has applied the change, so that the client's next request sees it.
func (a channelAPI) changeChannel(ctx context.Context, action audit.Action, detail string, cmd command.Command) (command.ChannelResult, *problem) {
	var result command.ChannelResult
	prob := a.auditedWith(ctx, action, func() (_ string, prob *problem) {
		if result, prob = commit[command.ChannelResult](ctx, a.backend, cmd); prob != nil {
			return "", prob
		}
		if result.Status == command.OK && result.Message != "" {
			return "discarded: " + result.Message, nil
		}
		return detail, channelProblem(result)
	})
	if prob != nil {
		return result, prob
	}

	// The change is committed even if catching up fails.
	_ = a.readIndex(ctx)
	a.ingester.ForgetDeleted()
	return result, nil
}

// changeResponse describes a channel after a change, for an admin.
func (a channelAPI) changeResponse(name string, result command.ChannelResult) apitype.Applied {
	out := apitype.Applied{
		Name:        name,
		Index:       result.Index,
		Version:     result.Version,
		Changed:     result.Changed,
		Discarded:   result.Losses.Events,
		AbortedJobs: result.Losses.Jobs,
	}

	if ch, ok := a.machine.Channel(name); ok {
		out.Semantics = string(ch.Spec.Semantics)
		out.Spec = specJSON(ch.Spec.ForAdmins())
	}
	return out
}

func channelProblem(r command.ChannelResult) *problem {
	switch r.Status {
	case command.OK:
		return nil
	case command.NoSuchChannel:
		return newProblem(http.StatusNotFound, apitype.KindNoSuchChannel, "no such channel", r.Message).notCommitted()
	case command.VersionMismatch:
		return preconditionFailed(r.Message)
	case command.Malformed:
		return badSpec(r.Message)
	case command.HasDeliveries:
		return newProblem(http.StatusConflict, apitype.KindHasDeliveries, "channel not changed", r.Message+drainAdvice).notCommitted()
	default:
		return newProblem(http.StatusConflict, apitype.KindConflict, "channel not changed", r.Message).notCommitted()
	}
}

// channelSpec parses and validates the spec of the named channel. The result may still contain REDACTED placeholders.
func channelSpec(name string, text []byte) (spec.Channel, error) {
	c, err := spec.ParseNamedJSON(name, text)
	if err != nil {
		return c, err
	}

	if err := c.ValidateEdit(); err != nil {
		return c, err
	}
	if err := expr.Validate(&c); err != nil {
		return c, err
	}
	if c.Name != name {
		return c, fmt.Errorf("name: the body says %.128q, the path %.128q", c.Name, name)
	}
	return c, nil
}
