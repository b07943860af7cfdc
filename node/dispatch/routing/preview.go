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
	// Selected is the verdict of the emitter's types and filter.
	Selected expr.Result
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

// PreviewAll transforms every event of the sample, whether or not s matches it. A filter that does not compile fails for each
// event. It shares the CPU and fails like Try.
func (w *Workers) PreviewAll(ctx context.Context, s spec.Selection, t spec.Transform, sample Sample) (all []Previewed, err error) {
	err = w.inLongTurn(ctx, func() error {
		selection, compileErr := expr.Compile(s)
		transform := expr.NewTransform(t)

		for e := range sample.inTime() {
			p := Previewed{Position: e.position}
			p.Output, p.Err = transform.Apply(e.input)
			if compileErr != nil {
				p.Selected = expr.Result{Verdict: expr.Failed, Reason: compileErr.Error()}
			} else {
				p.Selected = selection.Match(e.input)
			}
			all = append(all, p)
		}
		return nil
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
			selected := selection.Match(e.input)
			if selected.Verdict != expr.Match {
				continue
			}
			out, err := transform.Apply(e.input)
			if !visit(Previewed{Position: e.position, Output: out, Err: err, Selected: selected}) {
				break
			}
		}
		return nil
	})
}
