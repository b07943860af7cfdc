package humanize

import (
	"fmt"
	"time"

	"penstock/client/apitype"
)

// SoleHistory warns, in complete sentences, of the history that would be lost with a member. It returns "" if there is none.
func SoleHistory(m apitype.Member) string {
	if m.SoleHistoryUntil.IsZero() {
		return ""
	}
	return fmt.Sprintf("%s is the last live member with the oldest history, which can't be searched or replayed without it. "+
		"To preserve that history, keep %[1]s as a non-voter until %s.", m.ID, m.SoleHistoryUntil.UTC().Format(time.RFC3339))
}
