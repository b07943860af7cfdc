package api

import (
	"errors"
	"io"
	"net/http"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/cluster"
	"penstock/event"
	"penstock/internal/browser"
	"penstock/internal/limit/unauthenticated"
	"penstock/internal/signature"
	"penstock/node/ingest"
	"penstock/node/ingest/inbound"
)

// inboundAPI reads the webhooks of other services, and hands them to ingest.Service. Their signature replaces the token.
type inboundAPI struct {
	ingestAPI
	uploads *uploads
}

// IsInbound reports whether the request is for a channel's inbound URL. It is for code that runs before the router.
func IsInbound(r *http.Request) bool { return belowChannel(r) == "inbound" }

// IsIngest reports whether the request posts events to a channel. It is for code that runs before the router.
func IsIngest(r *http.Request) bool {
	return r.Method == http.MethodPost && belowChannel(r) == "events"
}

// belowChannel returns the part of the path that follows a channel's name, or "" if the path names no channel.
func belowChannel(r *http.Request) string {
	rest, ok := strings.CutPrefix(r.URL.Path, "/v1/channels/")
	if !ok {
		return ""
	}
	_, below, _ := strings.Cut(rest, "/")
	return below
}

// receive returns 200 only after the event is committed, like ingest.
func (a inboundAPI) receive(w http.ResponseWriter, r *http.Request) {
	if prob := a.serve(w, r); prob != nil {
		closeUnread(w, r)
		prob.forSender().write(w)
	}
}

// probe responds to the GET or HEAD with which some senders test a URL. It tells no more than an unsigned POST.
func (a inboundAPI) probe(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := a.requestContext(r)
	defer cancel()

	reply, err := a.ingester.ProbeWebhook(ctx, r.PathValue("channel"), queryOf(r))
	if err != nil {
		a.unauthenticatedProblem(err).forSender().write(w)
		return
	}

	if reply == nil {
		reply = &inbound.Reply{Body: "Send signed webhooks here with POST.\n"}
	}
	writeReply(w, reply)
}

// serve writes the response unless it returns a problem.
func (a inboundAPI) serve(w http.ResponseWriter, r *http.Request) *problem {
	address := unauthenticated.Address(r.RemoteAddr)
	ctx, cancel := a.changeContext(r)
	defer cancel()

	ch, err := a.ingester.WebhookChannel(ctx, r.PathValue("channel"))
	if err != nil {
		return a.unauthenticatedProblem(err)
	}

	upload := a.uploads.newUpload(ctx, cancel, w, address)
	defer close(upload.left)

	freeCapacity := func() bool { return upload.freeCapacity(ctx) }
	request, err := a.ingester.EnterWebhook(address, freeCapacity)
	if err != nil {
		return a.unauthenticatedProblem(err)
	}
	defer request.Leave()

	webhook := inbound.Request{Header: r.Header, Query: r.URL.RawQuery}
	err = upload.read(func() error {
		return readWebhook(&webhook, uploadBody{request.Body(ctx, r.Body), ctx, upload}, a.ingester.Limits())
	})
	if err != nil {
		return a.readProblem(w, err)
	}

	webhook.Received = time.Now()
	receipt, err := request.AcceptWebhook(ctx, ch, webhook, freeCapacity)
	if err != nil {
		offerBasic(w, r, err)
		return a.unauthenticatedProblem(err)
	}

	if receipt.Verified {
		a.uploads.noteVerified(address)
	}

	if receipt.Reply != nil {
		writeReply(w, receipt.Reply)
		return nil
	}
	writeJSON(w, responseOfReceipt(r, receipt.Receipt))
	return nil
}

// readWebhook sets the request's body. It keeps a body that does not fit its Content-Encoding as it is, because a signed
// webhook must never be lost.
func readWebhook(request *inbound.Request, body uploadBody, limits event.Limits) (err error) {
	request.Body, err = event.ReadRaw(body, limits)
	if err != nil || request.Header.Get("Content-Encoding") == "" {
		return err
	}

	plain, err := event.Decompress(request.Header, request.Body, body, limits)
	if rejected, ok := errors.AsType[*event.Error](err); ok && rejected.Kind != event.TooLarge {
		return nil
	}

	request.Body, request.Compressed = plain, request.Body
	return err
}

// unauthenticatedProblem is ingestProblem for the inbound URL. It omits the details of a failed read or a hold, which describe the cluster.
func (a inboundAPI) unauthenticatedProblem(err error) *problem {
	if errors.Is(err, inbound.ErrBadChallenge) {
		return badRequest(inbound.ErrBadChallenge.Error()).notCommitted()
	}

	// A valid signature is all that a webhook needs, so the leader has refused this node, as it does after a removal.
	if refused, ok := errors.AsType[*cluster.ProposeError](err); ok && refused.Reason == cluster.ReasonForbidden {
		return newProblem(http.StatusServiceUnavailable, apitype.KindNotCommitted, "not committed",
			"the leader takes no events from this node; try another node").notCommitted()
	}

	prob := a.ingestProblem(err)
	if errors.Is(err, signature.ErrNoPassword) {
		return prob.dueTo(faultNoPassword)
	}
	if reason := ingest.ReasonOf(err); reason == ingest.NotCaughtUp || reason == ingest.Held {
		prob.Detail = ""
	}
	return prob
}

// offerBasic adds the Basic challenge if err is about the password. A browser never gets it, because the browser would ask
// its user for a password, and then attach that to the requests of other sites.
func offerBasic(w http.ResponseWriter, r *http.Request, err error) {
	needsPassword := errors.Is(err, signature.ErrNoPassword) || errors.Is(err, signature.ErrWrongPassword)
	if needsPassword && !browser.Sent(r) {
		w.Header().Set("WWW-Authenticate", `Basic realm="penstock"`)
	}
}

func writeReply(w http.ResponseWriter, reply *inbound.Reply) {
	contentType := "text/plain; charset=utf-8"
	if reply.JSON {
		contentType = "application/json"
	}

	w.Header().Set("Content-Type", contentType)
	w.Header().Set("X-Content-Type-Options", "nosniff")
	_, _ = io.WriteString(w, reply.Body)
}
