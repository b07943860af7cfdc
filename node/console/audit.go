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
		return rejection(http.StatusBadRequest, "before: want the number of a record")
	}
	if err := v.loadStatus(0); err != nil { // first, so that a rejection has the whole frame
		return err
	}
	page, err := v.api.AuditPage(v.ctx, client.AuditOptions{
		Action: v.Param("action"), Actor: v.Param("actor"), Target: v.Param("target"), Result: v.Param("result"),
		Newest: true, Limit: 50, Before: before,
	})
	if err != nil {
		return err
	}
	return v.show("audit", "Who did what", page)
}
