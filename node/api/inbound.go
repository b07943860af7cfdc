package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	"golang.org/x/time/rate"

	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/cores"
	"penstock/internal/spec"
	"penstock/node/ingest/inbound"
	"penstock/node/ingest/intake"
)

// inboundAPI accepts the webhooks of other services. Their signature replaces the token, so the node must read a
// stranger's body. These requests therefore have an admission of their own, and cannot take the room of producers.
type inboundAPI struct {
	ingestAPI
	warnings *rate.Sometimes // about unusable secrets
	uploads  *uploads
}

// inboundLimits returns the size of that admission.
func inboundLimits(cfg Config) (requests int, bytes int64) {
	return max(1, cfg.InFlight/4), cfg.InFlightBytes / 4
}

// receive answers 200 only after the event is committed, like ingest.
func (a inboundAPI) receive(w http.ResponseWriter, r *http.Request) {
	prob := a.serve(w, r)
	if prob == nil {
		return
	}
	switch prob.Status {
	case http.StatusNotFound:
	case http.StatusUnauthorized:
		a.metrics.refusals.WithLabelValues("signature").Inc()
	default:
		a.metrics.refusals.WithLabelValues("inbound").Inc()
	}
	closeUnread(w, r)
	prob.write(w)
}

// serve writes the answer unless it returns a problem.
func (a inboundAPI) serve(w http.ResponseWriter, r *http.Request) *problem {
	name := r.PathValue("channel")
	host, _, _ := net.SplitHostPort(r.RemoteAddr)
	ctx, cancel := a.changeContext(r)
	defer cancel()
	upload := a.uploads.newUpload(w, host)
	defer close(upload.left)
	held, ok := a.admit.enter(host)
	for !ok && upload.makeRoom(ctx) {
		held, ok = a.admit.enter(host)
	}
	if !ok {
		return a.overloaded()
	}
	defer held.leave()
	ch, prob := a.inboundChannel(ctx, name, false)
	if prob != nil {
		return prob
	}
	body, err := upload.read(func() ([]byte, error) {
		return event.ReadRaw(uploadBody{countedBody{r.Body, ctx, &held}, upload}, a.config().Limits)
	})
	if err != nil {
		return a.uploadProblem(w, err)
	}
	request := inbound.Request{Header: r.Header, Body: body, Received: time.Now()}
	for range staleSpecRetries {
		if prob := a.verify(ctx, ch, request); prob != nil {
			return prob
		}
		if stale, prob := a.take(ctx, w, r, ch, request.Message(&ch.Spec)); !stale {
			return prob
		}
		if ch, prob = a.inboundChannel(ctx, name, true); prob != nil {
			return prob
		}
	}
	return channelChanging()
}

// inboundChannel looks up a channel that has an inbound part, and catches up first if necessary. Its problems
// tell a stranger nothing about other channels or about the cluster.
func (a inboundAPI) inboundChannel(ctx context.Context, name string, stale bool) (fsm.ChannelInfo, *problem) {
	ch, _ := a.deps.Machine.Channel(name)
	if stale || ch.Spec.Inbound == nil {
		if prob := a.readIndex(ctx); prob != nil {
			prob.Detail = ""
			return ch, prob
		}
		ch, _ = a.deps.Machine.Channel(name)
	}
	if ch.Spec.Inbound == nil {
		return ch, newProblem(http.StatusNotFound, kindNoSuchChannel, "no such channel",
			"no channel of this name has an inbound part").notCommitted()
	}
	return ch, nil
}

// verify checks the signature. An unusable secret does not hinder the other one. But it may be the sender's, so a
// mismatch is then the node's fault.
func (a inboundAPI) verify(ctx context.Context, ch fsm.ChannelInfo, request inbound.Request) *problem {
	keys, unusable := a.inboundKeys(ctx, ch.Spec.Inbound)
	if unusable != nil {
		a.warnings.Do(func() { a.deps.Logger.Warn("cannot use an inbound secret", "channel", ch.Name, "error", unusable) })
	}
	if err := cores.Spend(ctx, len(request.Body)); err != nil {
		return busy(err)
	}
	switch err := request.Verify(ch.Spec.Inbound, keys); {
	case err == nil:
		return nil
	case unusable != nil:
		return newProblem(http.StatusServiceUnavailable, kindNotReady, "signature not verified",
			"this node cannot use a secret of the channel; its log has the reason").notCommitted()
	default:
		return newProblem(http.StatusUnauthorized, kindUnauthorized, "no valid signature", err.Error()).notCommitted()
	}
}

// inboundKeys returns the keys of the usable secrets, and the errors of the others.
func (a inboundAPI) inboundKeys(ctx context.Context, in *spec.Inbound) (keys [][]byte, unusable error) {
	for _, ref := range in.Secrets {
		var key []byte
		text, err := a.deps.Secrets.Read(ctx, ref)
		if err == nil {
			key, err = inbound.Key(in.Scheme, text)
		}
		if err != nil {
			unusable = errors.Join(unusable, fmt.Errorf("secret %s: %w", ref, err))
			continue
		}
		keys = append(keys, key)
	}
	return keys, unusable
}

// take answers a challenge, or commits the message and answers. stale means that it did neither, because the
// channel's spec has changed.
func (a inboundAPI) take(ctx context.Context, w http.ResponseWriter, r *http.Request, ch fsm.ChannelInfo, m inbound.Message) (stale bool, prob *problem) {
	if answer, ok := m.Challenge(); ok {
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		_, _ = io.WriteString(w, answer)
		return false, nil
	}
	events, poison, prob := a.validate(ctx, ch, []event.Event{m.Event(a.config().Limits, newID)}, intake.KeepInvalid)
	if prob != nil {
		return false, prob
	}
	result, prob := a.commit(ctx, ch, nil, events, poison)
	if prob != nil {
		return false, prob
	}
	if result.Status == command.StaleSpec {
		return true, nil
	}
	answer, prob := a.answer(r, result, events)
	if prob == nil && ch.Spec.Inbound.Scheme != spec.SchemeSlack { // Slack would show the body to its user
		writeJSON(w, answer)
	}
	return false, prob
}
