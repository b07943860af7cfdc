package audit

import (
	"context"
	"time"

	"penstock/fsm"
	"penstock/internal/loop"
)

const (
	archiveInterval = time.Minute
	// openRecordTimeout is how long an open record holds the archive back. After a crash, its outcome never comes.
	openRecordTimeout = time.Hour
)

// ArchiveStore keeps audit records as JSON lines. Its methods retry until ctx ends.
type ArchiveStore interface {
	LastAudit(ctx context.Context) (uint64, error)
	PutAudit(ctx context.Context, last uint64, lines []byte) error
}

// Archive copies the audit trail to a store until ctx ends, with one line per record. It serves nodes whose disk,
// and so the file of Mirror, may be lost. now is the cluster's time.
func Archive(ctx context.Context, m *fsm.Machine, store ArchiveStore, now func() time.Time) {
	last, err := store.LastAudit(ctx)
	for err == nil {
		var lines []byte
		for _, r := range m.Audit(fsm.AuditQuery{After: last, Limit: mirrorPage}) {
			if r.Open && now().Sub(time.Unix(0, r.At)) < openRecordTimeout {
				break
			}
			last = r.Seq
			lines = appendLine(lines, r, m.Calendar())
		}

		if len(lines) > 0 {
			err = store.PutAudit(ctx, last, lines)
			continue
		}
		if !loop.Sleep(ctx, archiveInterval) {
			return
		}
	}
}
