package pending

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/google/uuid"

	"penstock/client/apitype"
	"penstock/cluster/peer"
	"penstock/emit"
	"penstock/emit/factory"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/internal/untrusted"
)

const retryMethod peer.Method[retryRequest, apitype.Retried] = "emitter.retry"

type retryRequest struct {
	Ref delivery.EmitterRef `json:"ref"`
}

// Retry asks an emitter's owner to end its waits; see emit.Control.RetryAll. A second call does no harm.
func (s *Service) Retry(ctx context.Context, e fsm.EmitterInfo) (apitype.Retried, error) {
	return retryMethod.Call(ctx, s.deps.Cluster, e.Owner, retryRequest{Ref: e.EmitterRef})
}

func (s *Service) retryHere(ctx context.Context, q retryRequest) (apitype.Retried, error) {
	// Leave time for the response to travel back.
	ctx, cancel := context.WithTimeout(ctx, peer.TimeLeft(ctx)*9/10)
	defer cancel()

	control, err := s.currentControl(ctx, q.Ref)
	if err != nil {
		return apitype.Retried{}, err
	}

	keys, probe, err := control.RetryAll(ctx)
	return apitype.Retried{Keys: keys, Probe: probe}, err
}

const inspectMethod peer.Method[inspectRequest, emit.Waiting] = "emitter.inspect"

type inspectRequest struct {
	Ref      delivery.EmitterRef `json:"ref"`
	Seq      uint64              `json:"seq"`
	OrderKey uint64              `json:"order_key"`
}

// Inspect asks the owner why a pending delivery waits; see emit.Control.Inspect. It fails if the emitter is not running.
func (s *Service) Inspect(ctx context.Context, owner string, ref delivery.EmitterRef, seq, orderKey uint64) (emit.Waiting, error) {
	return inspectMethod.Call(ctx, s.deps.Cluster, owner, inspectRequest{Ref: ref, Seq: seq, OrderKey: orderKey})
}

func (s *Service) inspectHere(ctx context.Context, q inspectRequest) (emit.Waiting, error) {
	control, err := s.control(q.Ref)
	if err != nil {
		return emit.Waiting{}, err
	}
	return control.Inspect(ctx, q.Seq, q.OrderKey)
}

const testMethod peer.Method[testRequest, tested] = "emitter.test"

type testRequest struct {
	Ref    delivery.EmitterRef `json:"ref"`
	Within time.Duration       `json:"within"`
	Sample *apitype.Sample     `json:"sample,omitempty"`
	// Version is that of the channel's spec at the node that asks.
	Version uint64 `json:"version,omitempty"`
}

type tested struct {
	apitype.EmitterTest
	RawResponse untrusted.Text `json:"response,omitzero"`
}

// Test tries the destination of an emitter other than a plugin; see factory.Try. It runs on the owner, because the owner's
// network and secrets are the ones that matter. ctx must have a deadline. sample may be nil.
func (s *Service) Test(ctx context.Context, e fsm.EmitterInfo, sample *apitype.Sample, consumer bool) (apitype.EmitterTest, error) {
	deadline, _ := ctx.Deadline()
	request := testRequest{Ref: e.EmitterRef, Within: time.Until(deadline) * 8 / 10, Sample: sample, Version: e.ChannelVersion}

	out, err := testMethod.Call(ctx, s.deps.Cluster, cmp.Or(e.Owner, s.deps.NodeID), request)
	out.Response = out.RawResponse.For(consumer)
	return out.EmitterTest, err
}

func (s *Service) testHere(ctx context.Context, q testRequest) (tested, error) {
	ctx, cancel := context.WithTimeout(ctx, q.Within)
	defer cancel()

	// A test often follows a change, which this node may not have applied yet.
	if e, _ := s.deps.Machine.Emitter(q.Ref); e.ChannelVersion < q.Version {
		if _, err := s.deps.Cluster.ReadIndex(ctx); err != nil {
			return tested{}, fmt.Errorf("catch up with the log: %w", err)
		}
	}

	e, ok := s.deps.Machine.Emitter(q.Ref)
	if !ok {
		return tested{}, errors.New("node " + s.deps.Name + " does not know the emitter")
	}

	id := "test-" + uuid.NewString()
	began := time.Now()
	sample := cmp.Or(q.Sample, &apitype.Sample{})
	result := factory.Try(ctx, e.Spec, s.deps.Sinks.For(e.EmitterRef, e.Epoch), factory.TestEvent(id, sample.Type, sample.Data))

	out := apitype.EmitterTest{
		OK:     result.OK,
		Node:   s.deps.Name,
		Status: result.Status,
		Detail: result.Reason,
		Took:   apitype.Duration(time.Since(began).Round(time.Millisecond)),
	}
	if q.Sample == nil && result.Cause == delivery.CauseTransform {
		out.Detail += ". The test's own event has none of your fields: give one with penstock emitter test CHANNEL/EMITTER --data FILE"
	}
	if !result.OK && result.Status == http.StatusFound {
		out.Detail += ". " + delivery.RedirectAdvice
	}

	out.Skipped = e.Spec.Kind == spec.KindQueue || e.Spec.Kind == spec.KindStdout
	if e.Spec.Webhook != nil {
		out.EventID = id
	}
	if e.Spec.Webhook.FetchesCredentials() {
		out.SignIn = signInStep(result)
	}
	if out.SignIn == apitype.SignInFailed {
		out.EventID = ""
	}
	return tested{out, result.Body}, nil
}

// signInStep tells from the result of a webhook how its sign-in went. It is "" if the attempt ended before that.
func signInStep(r emit.Result) string {
	switch {
	case r.Status == 0 && r.Class == delivery.ClassAuth:
		return apitype.SignInFailed
	case r.Status != 0, r.Class == delivery.ClassTransient && !r.NotMade:
		return apitype.SignInPassed
	}
	return ""
}
