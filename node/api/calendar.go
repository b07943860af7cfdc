package api

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"time"

	"penstock/client/apitype"
	"penstock/dlq"
	"penstock/fsm/command"
	"penstock/internal/calendar"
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

	cal := a.deps.Machine.Calendar()
	if !cal.Unconfirmed() {
		return apitype.ConfirmedTime{Time: cal.Convert(a.deps.Cluster.Now())}, nil
	}

	change, agreed := a.deps.WallClocks()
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
	var converted []byte
	for line := range bytes.Lines(lines) {
		// Parsing costs far more than copying, and only a response can quote a path.
		if w.calendar.Revision == 0 && !bytes.Contains(line, []byte(`"response`)) {
			converted = append(converted, line...)
			continue
		}

		record, err := dlq.ParseLine(line)
		if err != nil {
			return 0, fmt.Errorf("parse a record: %w", err)
		}

		changed := w.calendar.Revision != 0
		for i, attempt := range record.Attempts {
			record.Attempts[i].Body = w.paths.Hide(record.EmitterRef, attempt.Body)
			changed = changed || !record.Attempts[i].Body.Equal(attempt.Body)
		}
		if !changed {
			converted = append(converted, line...)
			continue
		}

		record.ConvertTimes(w.calendar.Convert)
		if converted, err = record.AppendLine(converted); err != nil {
			return 0, fmt.Errorf("encode record %s: %w", record.ID, err)
		}
	}

	if _, err := w.to.Write(converted); err != nil {
		return 0, err
	}
	return len(lines), nil
}
