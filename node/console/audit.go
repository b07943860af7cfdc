package console

import (
	"cmp"
	"net/http"
	"strconv"

	"penstock/client"
)

// MayAudit reports whether the caller may read the audit trail.
func (v *visit) MayAudit() bool { return v.Caller.Has("operator", "") || v.Caller.Has("admin", "") }

func (v *visit) audit() error {
	before, err := strconv.ParseUint(cmp.Or(v.Param("before"), "0"), 10, 64)
	if err != nil {
		return rejection(http.StatusBadRequest, "before: must be a record number")
	}

	// Load the status first, so that the error page has its full frame if the next call is rejected.
	if err := v.loadStatus(0); err != nil {
		return err
	}

	page, err := v.api.AuditPage(v.ctx, client.AuditOptions{
		Action: v.Param("action"),
		Actor:  v.Param("actor"),
		Target: v.Param("target"),
		Result: v.Param("result"),
		Newest: true,
		Limit:  50,
		Before: before,
	})
	if err != nil {
		return err
	}
	return v.show("audit", "Audit trail", page)
}
