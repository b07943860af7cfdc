package api

import (
	"io"
	"net/http"
	"time"

	"penstock/event"
	"penstock/internal/spec"
	"penstock/internal/stranger"
	"penstock/node/ingest"
	"penstock/node/ingest/inbound"
)

// inboundAPI reads the webhooks of other services, and hands them to ingest.Service. Their signature replaces the token.
type inboundAPI struct {
	ingestAPI
	uploads *uploads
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
	address := stranger.Address(r.RemoteAddr)
	ctx, cancel := a.changeContext(r)
	defer cancel()
	ch, err := a.deps.Ingest.WebhookChannel(ctx, r.PathValue("channel"))
	if err != nil {
		return a.strangerProblem(err)
	}
	upload := a.uploads.newUpload(ctx, cancel, w, address)
	defer close(upload.left)
	held, ok := a.deps.Ingest.Webhooks.Enter(address)
	for !ok && upload.makeRoom(ctx) {
		held, ok = a.deps.Ingest.Webhooks.Enter(address)
	}
	if !ok {
		return a.overloaded()
	}
	defer held.Leave()
	body, err := upload.read(func() ([]byte, error) {
		return event.ReadRaw(uploadBody{held.Body(ctx, r.Body), ctx, upload}, a.deps.Ingest.Limits())
	})
	if err != nil {
		return a.uploadProblem(w, err)
	}
	receipt, err := a.deps.Ingest.AcceptWebhook(ctx, ch, inbound.Request{Header: r.Header, Body: body, Received: time.Now()})
	if err != nil {
		return a.strangerProblem(err)
	}
	answerWebhook(w, r, receipt)
	return nil
}

// strangerProblem is ingestProblem without the details of a failed read, which describe the cluster.
func (a inboundAPI) strangerProblem(err error) *problem {
	prob := a.ingestProblem(err)
	if ingest.ReasonOf(err) == ingest.NotCaughtUp {
		prob.Detail = ""
	}
	return prob
}

func answerWebhook(w http.ResponseWriter, r *http.Request, receipt ingest.WebhookReceipt) {
	switch {
	case receipt.Challenge != nil:
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		_, _ = io.WriteString(w, *receipt.Challenge)
	case receipt.Scheme != spec.SchemeSlack: // Slack would show the body to its user
		writeJSON(w, answerOfReceipt(r, receipt.Receipt))
	}
}
