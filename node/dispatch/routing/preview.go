package routing

import (
	"context"

	"penstock/event"
	"penstock/internal/expr"
	"penstock/internal/spec"
)

// Previewed is the result of a transform for one event.
type Previewed struct {
	Position event.Position // zero for an event that is not in the log
	Output   expr.Output
	Err      error
}

// SampleOf returns a sample of one event.
func SampleOf(e event.Event, at event.Position, committed int64) Sample {
	return Sample{{Type: e.Type, position: at, input: expr.NewInput(e).CommittedAt(committed)}}
}

// Preview transforms up to limit events of the sample that s matches. It shares the CPU and fails like Try.
func (w *Workers) Preview(ctx context.Context, s spec.Selection, t spec.Transform, sample Sample, limit int) ([]Previewed, error) {
	var all []Previewed
	err := w.transformSample(ctx, s, t, sample, func(p Previewed) bool {
		all = append(all, p)
		return len(all) < limit
	})
	return all, err
}

// transformSample calls visit for each event that s matches, until it returns false or a long turn is over.
func (w *Workers) transformSample(ctx context.Context, s spec.Selection, t spec.Transform, sample Sample, visit func(Previewed) bool) error {
	return w.inLongTurn(ctx, func() error {
		selection, err := expr.Compile(s)
		if err != nil {
			return err
		}

		transform := expr.NewTransform(t)
		for e := range sample.inTime() {
			if selection.Match(e.input).Verdict != expr.Match {
				continue
			}
			out, err := transform.Apply(e.input)
			if !visit(Previewed{e.position, out, err}) {
				break
			}
		}
		return nil
	})
}
