package console

import (
	"cmp"
	"net/http"
	"strconv"

	"penstock/client"
	"penstock/client/apitype"
)

// MayAudit reports whether the caller may read the audit trail.
func (v *visit) MayAudit() bool { return v.Caller.Has("operator", "") || v.Caller.Has("admin", "") }

const auditPageRecords = 50

type auditView struct {
	apitype.AuditPage
	Mistake string // what is wrong with the filters
}

func (v *visit) audit() error {
	before, err := strconv.ParseUint(cmp.Or(v.Param("before"), "0"), 10, 64)
	if err != nil {
		return rejection(http.StatusBadRequest, "before: must be a record number")
	}

	// Load the status first, so that the error page has its full frame if the caller is rejected.
	if err := v.loadStatus(0); err != nil {
		return err
	}

	if !v.MayAudit() {
		return rejection(http.StatusForbidden, "The audit trail requires the admin role, or the operator role for all channels.")
	}

	o := client.AuditOptions{
		Action: v.Param("action"),
		Actor:  v.Param("actor"),
		Target: v.Param("target"),
		Result: v.Param("result"),
		Newest: true,
		Limit:  auditPageRecords,
		Before: before,
	}

	var view auditView
	view.AuditPage, err = v.api.AuditPage(v.ctx, o)
	if view.Mistake, err = mistakeOf(err); err != nil {
		return err
	}
	return v.show("audit", "Audit trail", view)
}
