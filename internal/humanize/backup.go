package humanize

import "time"

// BackupLoss says what a restore from the continuous backup would lose now. saved is zero without a backup, and
// unsavedSince is zero if nothing has changed since.
func BackupLoss(saved, unsavedSince, now time.Time) string {
	switch {
	case saved.IsZero():
		return "Backup: none of this cluster is known in the bucket. Losing all disks now would lose everything."
	case unsavedSince.IsZero():
		return "Backup: the bucket is up to date. Losing all disks now would lose nothing."
	}
	return "Backup: losing all disks now would lose " + Duration(max(now.Sub(unsavedSince), time.Second)) + " of changes."
}
