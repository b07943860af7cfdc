package api

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/internal/spec"
	"penstock/node/audit"
	"penstock/node/diagnose"
	"penstock/node/dispatch/pending"
	"penstock/node/storage/logread"
)

// emitterAPI retries, tests and purges emitters.
type emitterAPI struct {
	*backend
	diagnosis *diagnose.Service
	pending   *pending.Service
	plugins   *pluginChecker
	reader    *logread.Reader
}

// emitterOfAction returns the emitter that an operator's action is for. It audits a rejection.
func (a emitterAPI) emitterOfAction(ctx context.Context, r *http.Request, in body[apitype.ReasonRequest], actionName string) (fsm.EmitterInfo, audit.Action, *problem) {
	req, prob := in.decode()
	return a.emitterOfReason(ctx, r, req.Reason, prob, actionName)
}

// emitterOfReason is like emitterOfAction, for a body that the caller has already decoded. invalid is the problem that the
// caller found in the body, if any.
func (a *backend) emitterOfReason(ctx context.Context, r *http.Request, reason string, invalid *problem, actionName string) (fsm.EmitterInfo, audit.Action, *problem) {
	action := actionOf(r, actionName, reason, pathTargets(r)...)
	if prob := cmp.Or(invalid, checkReason(reason, maxReason)); prob != nil {
		return fsm.EmitterInfo{}, action, a.reject(ctx, action, prob)
	}

	if prob := a.readIndex(ctx); prob != nil {
		return fsm.EmitterInfo{}, action, prob
	}
	e, prob := a.localEmitter(r.PathValue("channel"), r.PathValue("emitter"))
	if prob != nil {
		return e, action, a.reject(ctx, action, prob)
	}
	return e, action, nil
}

func (a emitterAPI) retry(r *http.Request, in body[apitype.ReasonRequest]) (apitype.Retried, *problem) {
	ctx, cancel := a.changeContext(r)
	defer cancel()

	var out apitype.Retried
	e, action, prob := a.emitterOfAction(ctx, r, in, "emitter.retry")
	if prob != nil {
		return out, prob
	}

	switch {
	case e.Held:
		return out, a.reject(ctx, action, notWhileHeld("not retried"))
	case e.Paused:
		return out, a.reject(ctx, action, newProblem(http.StatusConflict, apitype.KindConflict, "not retried", "the emitter is paused; resume it").notCommitted())
	case e.Owner == "":
		return out, ownerProblem("the emitter has no owner now").notCommitted()
	}

	prob = a.audited(ctx, action, "", func() *problem {
		var err error
		defer a.diagnosis.Refresh()
		if out, err = a.pending.Retry(ctx, e); err != nil {
			return ownerProblem(err.Error())
		}
		return nil
	})
	return out, prob
}

// ownerProblem lets the client try again, because a retry or a test that happens twice does no harm.
func ownerProblem(detail string) *problem {
	return newProblem(http.StatusServiceUnavailable, apitype.KindNotReady, "no response from the emitter's owner", detail)
}

// test handles a request to test an emitter, and audits the outcome. It continues even if the client disconnects.
func (a emitterAPI) test(r *http.Request, in body[apitype.EmitterTestRequest]) (apitype.EmitterTest, *problem) {
	timeout, _ := timeoutOf(r, maxReplayWait) // already validated by the guard
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), timeout)
	defer cancel()

	req, prob := in.decode()
	if prob == nil && req.Sample != nil {
		prob = a.checkTestSample(r, req.Sample)
	}
	e, action, prob := a.emitterOfReason(ctx, r, req.Reason, prob, "emitter.test")
	if prob != nil {
		return apitype.EmitterTest{}, prob
	}

	// A plugin's test only connects, but any other sends an event.
	if e.Held && e.Spec.Plugin == nil {
		return apitype.EmitterTest{}, a.reject(ctx, action, notWhileHeld("not tested"))
	}

	var out apitype.EmitterTest
	err := a.auditor.Do(ctx, action, func([16]byte) (result, detail string) {
		if out, prob = a.try(ctx, e, req.Sample, a.mayConsume(r, e.Channel)); prob != nil {
			return fsm.AuditUnknown, prob.Detail
		}

		detail = strings.TrimSpace(out.Detail + " " + out.EventID)
		if !out.OK {
			return fsm.AuditFailure, detail
		}
		return fsm.AuditSuccess, detail
	})
	if err != nil {
		return out, a.actionProblem(err)
	}
	return out, prob
}

// checkTestSample requires the role producer, because the destination gets the sample with a valid signature.
func (a emitterAPI) checkTestSample(r *http.Request, sample *apitype.Sample) *problem {
	if err := a.access.Allow(callerOf(r.Context()).Actor, needProducer, r.PathValue("channel")); err != nil {
		return notAllowed(err)
	}
	if err := checkSample(sample); err != nil {
		return badRequest(err.Error())
	}
	return nil
}

func (a emitterAPI) try(ctx context.Context, e fsm.EmitterInfo, sample *apitype.Sample, consumer bool) (apitype.EmitterTest, *problem) {
	if e.Spec.Plugin != nil {
		return a.checkPlugin(ctx, e, consumer), nil
	}

	out, err := a.pending.Test(ctx, e, sample, consumer)
	if err != nil {
		return out, ownerProblem(err.Error())
	}
	return out, nil
}

// checkPlugin runs the connector's own check on this node. The channel's sources run too, because a sink compares
// itself with what they send.
func (a emitterAPI) checkPlugin(ctx context.Context, e fsm.EmitterInfo, consumer bool) apitype.EmitterTest {
	ch, _ := a.machine.ChannelByIndex(e.ChannelIndex)
	ch.Spec.Emitters = []spec.Emitter{e.Spec}

	began := time.Now()
	steps := slices.DeleteFunc(a.plugins.check(ctx, &ch.Spec), func(s apitype.CheckStep) bool { return s.Path != "emitters["+e.Emitter+"]" })

	var failed []string
	for _, s := range steps {
		if !s.OK {
			failed = append(failed, s.Subject+": "+s.Detail)
		}
	}

	out := apitype.EmitterTest{
		OK:     len(failed) == 0,
		Node:   a.nodeID,
		Took:   apitype.Duration(time.Since(began).Round(time.Millisecond)),
		Detail: fmt.Sprintf("%d of %d steps of the connector's check passed", len(steps)-len(failed), len(steps)),
	}
	if consumer {
		out.Response = strings.Join(failed, "\n")
	}
	return out
}
