package ingest

import (
	"context"
	"errors"
	"fmt"
	"net/url"

	"penstock/event"
	"penstock/fsm"
	"penstock/internal/limit/cores"
	"penstock/internal/limit/unauthenticated"
	"penstock/internal/signature"
	"penstock/node/ingest/inbound"
	"penstock/node/ingest/intake"
)

// WebhookReceipt describes a verified inbound webhook, or a test of the URL.
type WebhookReceipt struct {
	Receipt
	// Verified is false for an unsigned test of the URL.
	Verified bool
	// Reply is set if the sender must get it instead of the receipt.
	Reply *inbound.Reply
}

// WebhookChannel looks up a channel that takes inbound webhooks. On a miss it catches up and looks again, but all
// callers share one catch-up a second. Its error does not tell an unauthenticated caller whether the channel exists.
func (s *Service) WebhookChannel(ctx context.Context, name string) (fsm.ChannelInfo, error) {
	if ch, err := s.localWebhookChannel(name); err == nil {
		return ch, nil
	}

	// Release the core, because we may have to wait for another request's catch-up.
	cores.Leave(ctx)
	if err := s.forUnauthenticated.do(ctx, s.deps.Cluster.TryReadIndex); err != nil {
		return fsm.ChannelInfo{}, &Error{NotCaughtUp, err}
	}
	return s.localWebhookChannel(name)
}

func (s *Service) latestWebhookChannel(ctx context.Context, name string) (fsm.ChannelInfo, error) {
	if err := s.catchUp(ctx); err != nil {
		return fsm.ChannelInfo{}, err
	}
	return s.localWebhookChannel(name)
}

func (s *Service) localWebhookChannel(name string) (fsm.ChannelInfo, error) {
	if s.deps.Machine.Held() {
		return fsm.ChannelInfo{}, ErrHeld
	}

	ch, _ := s.deps.Machine.Channel(name)
	if ch.Restore.Placeholder {
		return ch, errRestoring
	}
	if ch.Spec.Inbound == nil {
		return ch, reject(NoChannel, "no channel of this name has an inbound part")
	}
	return ch, nil
}

// AcceptWebhook verifies the signature of an inbound webhook, and commits its events, like Accept. ch is a result
// of WebhookChannel. An invalid event becomes poison, because the sender would never correct it.
//
// If the webhook becomes several events, they may need more capacity. freeCapacity is then called as in EnterWebhook.
func (r *Request) AcceptWebhook(ctx context.Context, ch fsm.ChannelInfo, request inbound.Request, freeCapacity func() bool) (WebhookReceipt, error) {
	s := r.service
	var events []event.Event // none before the signature is verified
	latest := func() (fsm.ChannelInfo, error) { return s.latestWebhookChannel(ctx, ch.Name) }
	receipt, err := UntilCurrent(ch, latest, func(ch fsm.ChannelInfo) (receipt WebhookReceipt, err error) {
		if request.IsUnsignedProbe(ch.Spec.Inbound) {
			receipt.Reply = &inbound.Reply{}
			return receipt, nil
		}

		// Verify on every try, because a new spec may have new secrets.
		keys, err := s.verify(ctx, ch, request)
		if err != nil {
			return receipt, err
		}
		receipt.Verified = true

		message := request.Message(&ch.Spec, s.deps.Machine.IDKey(ch.Index))
		receipt.Reply, err = message.Handshake(keys)
		if err != nil {
			return receipt, &Error{BadSignature, err}
		}
		if receipt.Reply != nil {
			return receipt, nil
		}

		if ch.Spec.Inbound.SignatureScheme().EmptyResponse {
			receipt.Reply = &inbound.Reply{}
		}

		s.dropped.note(ch.Index, message.DroppedParameters(MaxDroppedParameters), request.Received)
		events = message.Events(s.Limits(), NewID)
		if len(events) == 0 { // an empty array
			receipt.Receipt, err = s.confirmEmpty(ctx, ch)
			return receipt, err
		}

		event.AddTrace(events, event.TraceOfHeader(request.Header))
		if err := r.keepElements(ctx, events, freeCapacity); err != nil {
			return receipt, err
		}

		// The first trace span starts here, so an unauthenticated caller cannot cause one.
		receipt.Receipt, err = s.commit(ctx, ch, submission{
			in:        plainRequest,
			events:    events,
			policy:    intake.KeepInvalid,
			conflicts: Conflicts{content: message.Content(), idHeaders: ch.Spec.Inbound.IDHeaders()},
		})
		return receipt, err
	})

	s.events.count(len(events), &receipt.RequestResult, err)
	return receipt, err
}

// keepElements takes memory and a core for the events of a split body. Thousands of short elements cost far more than
// the size of the body suggests. The body stays reserved, because the next try verifies it again.
func (r *Request) keepElements(ctx context.Context, events []event.Event, freeCapacity func() bool) error {
	if len(events) == 1 {
		return nil
	}

	size := bytesOf(events)
	for !r.reservation.raise(size) {
		if !freeCapacity() {
			return r.service.NoCapacityError()
		}
	}
	return spend(ctx, size)
}

// ProbeWebhook handles a GET of a channel's inbound URL. It returns the reply if the query is a handshake, and otherwise nil.
func (s *Service) ProbeWebhook(ctx context.Context, channel string, query url.Values) (*inbound.Reply, error) {
	ch, err := s.WebhookChannel(ctx, channel)
	if err != nil {
		return nil, err
	}
	if !inbound.IsSubscription(ch.Spec.Inbound, query) {
		return nil, nil
	}

	tokens, err := s.webhookKeys(ctx, ch, ch.Spec.Inbound.VerifyToken)
	if err != nil {
		return nil, err
	}

	reply, err := inbound.ConfirmSubscription(query, tokens[0])
	if err != nil {
		return nil, &Error{BadSignature, err}
	}
	return reply, nil
}

// verify checks the signature against the secrets that this node can use, and returns their keys. If one is unusable, it
// may be the one that the sender signed with, so a mismatch is then reported as the node's fault.
func (s *Service) verify(ctx context.Context, ch fsm.ChannelInfo, request inbound.Request) ([][]byte, error) {
	keys, unusable := s.webhookKeys(ctx, ch, ch.Spec.Inbound.Secrets...)

	if err := spend(ctx, int64(len(request.Body)+len(request.Compressed))); err != nil {
		return nil, err
	}

	err := request.Verify(ch.Spec.Inbound, keys)
	if err == nil {
		unauthenticated.MarkAuthenticated(ctx)
		return keys, nil
	}

	// A sender that waits for the Basic challenge must still get it, because its password may be the usable secret.
	if unusable != nil && !errors.Is(err, signature.ErrNoPassword) {
		return nil, unusable
	}
	return nil, &Error{BadSignature, err}
}

// webhookKeys returns the keys of the usable secrets. If there are others, it also returns an error for the sender, and
// logs the reasons, which the sender must not see.
func (s *Service) webhookKeys(ctx context.Context, ch fsm.ChannelInfo, refs ...string) ([][]byte, error) {
	var keys [][]byte
	var unusable error
	for _, ref := range refs {
		key, err := s.webhookKey(ctx, ch.Spec.Inbound.Scheme, ref)
		if err != nil {
			unusable = errors.Join(unusable, fmt.Errorf("secret %s: %w", ref, err))
			continue
		}
		keys = append(keys, key)
	}

	if unusable != nil {
		s.secretWarnings.Do(func() { s.deps.Logger.Warn("cannot use an inbound secret", "channel", ch.Name, "error", unusable) })
		return keys, reject(SecretUnusable, "this node cannot use a secret of the channel; its log has the reason")
	}
	return keys, nil
}

func (s *Service) webhookKey(ctx context.Context, scheme, ref string) ([]byte, error) {
	text, err := s.deps.Secrets.Read(ctx, ref)
	if err != nil {
		return nil, err
	}
	return signature.Key(scheme, text)
}

// UnusableSecrets returns the references with which this node cannot verify webhooks of the scheme. It leaves out those that it
// has no time to check.
func (s *Service) UnusableSecrets(ctx context.Context, scheme string, refs []string) (unusable []string) {
	for _, ref := range refs {
		if _, err := s.webhookKey(ctx, scheme, ref); err != nil && ctx.Err() == nil {
			unusable = append(unusable, ref)
		}
	}
	return unusable
}
