package api

import (
	"errors"
	"net/http"

	"penstock/node/ingest/intake"
)

// checkProblem converts an error of intake.Checker.
func checkProblem(err error) *problem {
	var v *intake.Violation
	switch {
	case errors.As(err, &v):
		p := newProblem(http.StatusBadRequest, kindBadEvent, "bad event", v.Error()).notCommitted()
		p.Ordinal, p.Field = &v.Ordinal, v.Field
		return p
	case errors.Is(err, intake.ErrSchema):
		return newProblem(http.StatusInternalServerError, kindInternal, intake.ErrSchema.Error(), err.Error()).notCommitted()
	case isBusy(err):
		return busy(err)
	}
	return newProblem(http.StatusServiceUnavailable, kindNotCommitted, "out of time", "the deadline passed while the events were checked").notCommitted()
}
