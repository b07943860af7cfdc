package ingest

import (
	"context"
	"errors"
	"fmt"

	"penstock/event"
	"penstock/fsm"
	"penstock/internal/cores"
	"penstock/internal/spec"
	"penstock/internal/stranger"
	"penstock/node/ingest/inbound"
	"penstock/node/ingest/intake"
)

// WebhookReceipt describes a verified inbound webhook.
type WebhookReceipt struct {
	Receipt
	// Scheme is the signature scheme that verified it.
	Scheme string
	// Challenge is set if the sender only tests the URL. It holds the answer, and nothing was committed.
	Challenge *string
}

// WebhookChannel looks up a channel that takes inbound webhooks. On a miss it catches up and looks again, but all
// callers share one catch-up a second. Its error does not tell a stranger whether the channel exists.
func (s *Service) WebhookChannel(ctx context.Context, name string) (fsm.ChannelInfo, error) {
	if ch, err := s.localWebhookChannel(name); err == nil {
		return ch, nil
	}
	cores.Leave(ctx)
	if err := s.forStrangers.do(ctx, s.deps.Cluster.TryReadIndex); err != nil {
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
	ch, _ := s.deps.Machine.Channel(name)
	if ch.Spec.Inbound == nil {
		return ch, refuse(NoChannel, "no channel of this name has an inbound part")
	}
	return ch, nil
}

// AcceptWebhook verifies the signature of an inbound webhook, and commits its events, like Accept. ch is a result
// of WebhookChannel. An invalid event becomes poison, because the sender would never correct it.
//
// If the webhook becomes several events, it calls reserve with their size. It returns ErrNoRoom if that reports false.
func (s *Service) AcceptWebhook(
	ctx context.Context, ch fsm.ChannelInfo, request inbound.Request, reserve func(bytes int64) bool,
) (WebhookReceipt, error) {
	latest := func() (fsm.ChannelInfo, error) { return s.latestWebhookChannel(ctx, ch.Name) }
	return untilCurrent(ch, latest, func(ch fsm.ChannelInfo) (r WebhookReceipt, err error) {
		if err := s.verify(ctx, ch, request); err != nil { // for each try, because a new spec may have new secrets
			return r, err
		}
		r.Scheme = ch.Spec.Inbound.Scheme
		message := request.Message(&ch.Spec)
		if answer, ok := message.Challenge(); ok {
			r.Challenge = &answer
			return r, nil
		}
		events := message.Events(s.Limits(), NewID)
		if len(events) == 0 { // an empty array
			r.Index, _ = s.deps.Machine.Applied()
			return r, nil
		}
		event.AddTrace(events, event.TraceOfHeader(request.Header))
		if err := payForElements(ctx, events, reserve); err != nil {
			return r, err
		}
		r.Receipt, err = s.commit(ctx, ch, nil, events, intake.KeepInvalid) // the first span, so a stranger causes none
		return r, err
	})
}

// payForElements takes memory and a core for the events of a split body. Thousands of short elements cost far more than
// the size of the body suggests.
func payForElements(ctx context.Context, events []event.Event, reserve func(bytes int64) bool) error {
	if len(events) == 1 {
		return nil
	}
	size := bytesOf(events)
	if !reserve(size) {
		return ErrNoRoom
	}
	if err := cores.Spend(ctx, int(size)); err != nil {
		return &Error{Busy, err}
	}
	return nil
}

// verify checks the signature. An unusable secret does not hinder the other one. But it may be the sender's, so a
// mismatch is then the node's fault.
func (s *Service) verify(ctx context.Context, ch fsm.ChannelInfo, request inbound.Request) error {
	keys, unusable := s.webhookKeys(ctx, ch.Spec.Inbound)
	if unusable != nil {
		s.secretWarnings.Do(func() { s.deps.Logger.Warn("cannot use an inbound secret", "channel", ch.Name, "error", unusable) })
	}
	if err := cores.Spend(ctx, len(request.Body)+len(request.Compressed)); err != nil {
		return &Error{Busy, err}
	}
	switch err := request.Verify(ch.Spec.Inbound, keys); {
	case err == nil:
		stranger.Vouch(ctx)
		return nil
	case unusable != nil:
		return refuse(SecretUnusable, "this node cannot use a secret of the channel; its log has the reason")
	default:
		return &Error{BadSignature, err}
	}
}

// webhookKeys returns the keys of the usable secrets, and the errors of the others.
func (s *Service) webhookKeys(ctx context.Context, in *spec.Inbound) (keys [][]byte, unusable error) {
	for _, ref := range in.Secrets {
		var key []byte
		text, err := s.deps.Secrets.Read(ctx, ref)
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
