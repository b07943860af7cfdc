package emit

import (
	"context"
	"strconv"

	"penstock/event"
	"penstock/internal/calendar"
	"penstock/internal/expr"
	"penstock/internal/limit/semaphore"
	"penstock/internal/spec"
)

// ExpressionDeps holds what a [Transformer] or a [Timetable] needs from its node. The zero value is usable.
type ExpressionDeps struct {
	// Turns, if set, limits each channel to one core for its expressions. The semaphore's owners are channels.
	Turns *semaphore.Fair
	// ChannelIndex is the channel whose turn the expressions wait for.
	ChannelIndex uint64
	// Calendar returns the present calendar, for due times. nil means that calendar times are equal to stamps.
	Calendar func() calendar.Calendar
	// IDKey returns the key of a channel. It is required for an emitter that hashes order keys.
	IDKey func(channelIndex uint64) event.IDKey
}

// Transformer applies an emitter's transform when its events leave. It is safe for concurrent use.
type Transformer struct {
	transform *expr.Transform
	turns     *semaphore.Fair
	channel   string
	keys      *keyHasher // nil if all keys stay as they are
}

// NewTransformer returns a Transformer for the emitter's transform and its hashed keys, or nil if it has neither.
func NewTransformer(e *spec.Emitter, deps ExpressionDeps) *Transformer {
	return newTransformer(e.Transformation().WithoutTime(), newKeyHasher(e, deps), deps)
}

func newTransformer(expressions spec.Transform, keys *keyHasher, deps ExpressionDeps) *Transformer {
	if expressions.Empty() && keys == nil {
		return nil
	}

	t := &Transformer{
		transform: expr.NewTransform(expressions),
		turns:     deps.Turns,
		keys:      keys,
		channel:   strconv.FormatUint(deps.ChannelIndex, 10),
	}
	if t.turns == nil {
		t.turns = semaphore.NewFair(1, 1)
	}
	return t
}

// Apply waits for the channel's turn. It fails like expr.Transform.Apply, or because ctx has ended.
func (t *Transformer) Apply(ctx context.Context, e event.Event) (expr.Output, error) {
	return t.apply(ctx, expr.NewInput(e))
}

func (t *Transformer) apply(ctx context.Context, in *expr.Input) (expr.Output, error) {
	if err := t.turns.Acquire(ctx, t.channel); err != nil {
		return expr.Output{}, err
	}
	defer t.turns.Release(t.channel)

	out, err := t.transform.Apply(in)
	if err == nil && t.keys != nil {
		t.keys.hide(&out.Event)
	}
	return out, err
}
