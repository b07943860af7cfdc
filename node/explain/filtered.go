package explain

import (
	"context"
	"fmt"
	"strings"

	"penstock/fsm"
	"penstock/internal/expr"
	"penstock/internal/limit/cores"
	"penstock/internal/spec"
)

// nextNotSelected is all that a verdict in the log says.
const nextNotSelected = "nothing: the emitter did not select it"

// whyNotSelected tries the emitter's present types and filter on the event, because the log has no reason. Only a
// consumer learns what the filter makes of the data.
func whyNotSelected(ctx context.Context, f found, em fsm.EmitterInfo, consumer bool) string {
	if !f.readable || cores.Spend(ctx, len(f.event.Data)) != nil {
		return nextNotSelected
	}

	// If the selection has changed since, it might give a reason that did not apply at the time.
	if f.seq <= em.SelectionSeq {
		return nextNotSelected + "; its types or filter have changed since, and penstock audit shows how"
	}

	// The event was filtered, so under the rules of its own time nothing has failed, and the lenient rules give the same verdict.
	input := expr.NewInput(f.event).Lenient(true)
	types, _ := expr.Compile(spec.Selection{Types: em.Spec.Types}) // only an expression can fail
	if types.Match(input).Verdict != expr.Match {
		return fmt.Sprintf("nothing: its type %.100q is not among the emitter's types (%.200s)", f.event.Type, strings.Join(em.Spec.Types, ", "))
	}

	if em.Spec.Filter != "" && !consumer {
		return nextNotSelected + "; its filter is " + em.Spec.Filter
	}
	expression, err := expr.Compile(spec.Selection{Filter: em.Spec.Filter})
	if err != nil {
		return nextNotSelected
	}

	switch result := expression.Match(input); {
	case result.Verdict == expr.NoMatch && result.Missing != "":
		return fmt.Sprintf("nothing: the event has no field %q, so it does not match the filter %s", result.Missing, em.Spec.Filter)
	case result.Verdict == expr.NoMatch:
		return "nothing: it does not match the filter " + em.Spec.Filter
	case em.Spec.Draining:
		return "nothing: the emitter is draining"
	}
	return nextNotSelected + " with the spec of that time; penstock audit shows the changes since"
}
