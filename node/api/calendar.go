package api

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"penstock/client/apitype"
	"penstock/dlq"
	"penstock/fsm/command"
	"penstock/internal/calendar"
	"penstock/internal/untrusted"
	"penstock/node/dispatch/deadletter"
)

// confirmTime accepts the time on the wall clocks when the cluster's time is unconfirmed. Otherwise it changes nothing.
func (a clusterAPI) confirmTime(r *http.Request, in body[apitype.ReasonRequest]) (apitype.ConfirmedTime, *problem) {
	ctx, cancel := a.changeContext(r)
	defer cancel()

	req, prob := in.decode()
	action := actionOf(r, "cluster.confirm-time", req.Reason)
	if prob := cmp.Or(prob, checkReason(req.Reason, maxActionReason)); prob != nil {
		return apitype.ConfirmedTime{}, a.reject(ctx, action, prob)
	}
	if prob := a.readIndex(ctx); prob != nil {
		return apitype.ConfirmedTime{}, prob
	}

	cal := a.machine.Calendar()
	if !cal.Unconfirmed() {
		return apitype.ConfirmedTime{Time: cal.Convert(a.cluster.Now())}, nil
	}

	change, agreed := a.wallClocks()
	if !agreed {
		return apitype.ConfirmedTime{}, a.reject(ctx, action, timeNotConfirmed("the clocks of a majority of the voters must agree to within 5 seconds"))
	}

	wall := time.Unix(0, change.Wall).UTC()
	step := wall.Sub(cal.CurrentTime(change.Stamp)).Round(time.Second)
	detail := "the time is " + wall.Format(time.RFC3339) + ", after a step of " + step.String()
	if prob := a.audited(ctx, action, detail, func() *problem { return a.commitCalendar(ctx, change) }); prob != nil {
		return apitype.ConfirmedTime{}, prob
	}
	return apitype.ConfirmedTime{Time: wall, Step: apitype.Duration(step)}, nil
}

func (a clusterAPI) commitCalendar(ctx context.Context, change calendar.Change) *problem {
	result, prob := a.commitPlain(ctx, command.Calendar(change))
	if prob == nil && result.Status != command.OK {
		return timeNotConfirmed(result.Message)
	}
	return prob
}

func timeNotConfirmed(detail string) *problem {
	return newProblem(http.StatusConflict, apitype.KindConflict, "time not confirmed", detail).notCommitted()
}

// recordWriter converts the times in the records of dead letters, which their files hold in the cluster's time, and
// hides the paths of webhooks. Each write must consist of whole lines.
type recordWriter struct {
	to       io.Writer
	calendar calendar.Calendar
	paths    deadletter.PathHider
}

func (w recordWriter) Write(lines []byte) (int, error) {
	for line := range bytes.Lines(lines) {
		converted, err := w.convert(line)
		if err != nil {
			return 0, err
		}
		if _, err := w.to.Write(converted); err != nil {
			return 0, err
		}
	}
	return len(lines), nil
}

// convert returns the line itself if it needs no change, because parsing costs far more than copying.
func (w recordWriter) convert(line []byte) ([]byte, error) {
	emitter, responses, err := dlq.ResponsesOfLine(line)
	if err != nil {
		return nil, fmt.Errorf("parse a record: %w", err)
	}

	quotesPath := slices.ContainsFunc(responses, func(r untrusted.Text) bool { return !w.paths.Hide(emitter, r).Equal(r) })
	if w.calendar.Revision == 0 && !quotesPath {
		return line, nil
	}

	record, err := dlq.ParseLine(line)
	if err != nil {
		return nil, fmt.Errorf("parse a record: %w", err)
	}
	for i, attempt := range record.Attempts {
		record.Attempts[i].Body = w.paths.Hide(record.EmitterRef, attempt.Body)
	}
	record.ConvertTimes(w.calendar.Convert)

	converted, err := record.AppendLine(nil)
	if err != nil {
		return nil, fmt.Errorf("encode record %s: %w", record.ID, err)
	}
	return converted, nil
}
