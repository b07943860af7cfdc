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

	last := v.deps.Machine.Calendar().Time(since).UTC().Format(time.RFC3339)
	return []apitype.Finding{clusterHeld.of(apitype.Critical, apitype.Finding{
		Title:       "The cluster is held after a restore or a recovery",
		Cause:       "It lacks all changes after " + last + ", which may include specs, purges and cancellations",
		Consequence: "Producers get 503, sources read nothing, and emitters send nothing.",
		Remedy: "Make sure that the old cluster is stopped, apply your files, and repeat purges, discards, pauses and cancellations. " +
			"Then run penstock cluster resume. See \"After a restore\" in docs/operate/recover.md#after-a-restore.",
		Command: "penstock cluster resume",
	})}
}
