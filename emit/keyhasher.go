package emit

import (
	"penstock/event"
	"penstock/internal/spec"
)

// keyHasher replaces order keys by keyed hashes, which group events in the same way but can't be tested against a guess.
type keyHasher struct {
	secret  func() event.IDKey
	isQueue bool
	// onlyCopies is set for a queue with a transform whose spec doesn't mention keys. Its channel need not have the key_from
	// that gave a redriven or moved event its key.
	onlyCopies bool
}

// newKeyHasher returns nil if the emitter hashes no key.
func newKeyHasher(e *spec.Emitter, deps ExpressionDeps) *keyHasher {
	onlyCopies := e.Keys == "" && e.Queue != nil && e.Transform != ""
	if e.Keys != spec.KeysHashed && !onlyCopies {
		return nil
	}

	secret := func() event.IDKey { return deps.IDKey(deps.ChannelIndex) }
	return &keyHasher{secret: secret, isQueue: e.Queue != nil, onlyCopies: onlyCopies}
}

// hide also hashes a key that the producer has set, because it must stay in one group with an equal key from key_from. It does
// not write to the array of e.Extensions.
func (h *keyHasher) hide(e *event.Event) {
	_, redriven := e.Extension(event.ExtensionFrom)
	_, wasHashed := e.Extension(event.ExtensionHashed)
	sentAsItIs := h.isQueue && e.IsMessage()
	if e.OrderKey() == "" || sentAsItIs || (h.onlyCopies && !redriven && !wasHashed) {
		return
	}

	// If the event has no room for the attribute, it is left without one, which reveals nothing.
	e.SetKey(h.secret().ID("order key for a destination", []byte(e.OrderKey())))
}
