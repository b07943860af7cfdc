package diagnose

import (
	"time"

	"penstock/client/apitype"
)

// holdFindings reports the hold after a restore or a recovery. It is critical, because only a person can end it.
func (v *view) holdFindings() []apitype.Finding {
	since := v.deps.Machine.HeldSince()
	if since == 0 {
		return nil
	}

	return []apitype.Finding{clusterHeld.of(apitype.Critical, apitype.Finding{
		Title:       "The cluster is held after a restore or a recovery",
		Cause:       "Its state may be older than your latest specs, purges and cancellations",
		Consequence: "Producers get 503, sources read nothing, and emitters send nothing.",
		Remedy: "Make sure that the old cluster is stopped, apply your files, and repeat purges, discards, pauses and cancellations. " +
			"Then run penstock cluster resume. See \"After a restore\" in docs/operate/recover.md#after-a-restore.",
		Command: "penstock cluster resume",
		Since:   time.Unix(0, since).UTC(),
	})}
}
