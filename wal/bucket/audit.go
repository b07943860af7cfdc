package bucket

import (
	"context"
	"errors"
	"fmt"
)

// Audit objects are plain JSON lines, named after their last record. Penstock never reads or deletes them.
const (
	auditPrefix = "audit/"
	auditKey    = auditPrefix + "%020d.jsonl"
)

// PutAudit stores the audit records after LastAudit, up to the number last.
func (b *Bucket) PutAudit(ctx context.Context, last uint64, lines []byte) error {
	if _, err := b.put(ctx, fmt.Sprintf(auditKey, last), lines, Absent); !errors.Is(err, ErrCondition) {
		return err
	}
	return nil // a former active node has stored them
}

// LastAudit returns the number of the last stored audit record, or 0.
func (b *Bucket) LastAudit(ctx context.Context) (last uint64, err error) {
	err = b.list(ctx, auditPrefix, func(objects []Listed) error {
		for _, o := range objects {
			var n uint64
			if _, err := fmt.Sscanf(o.Key, auditKey, &n); err == nil {
				last = max(last, n)
			}
		}
		return nil
	})
	return last, err
}
