package channelrestore

import (
	"context"
	"encoding/hex"
	"fmt"
	"slices"
	"time"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/node/audit"
	"penstock/node/storage/backup/salvage"
)

const maxListedDeletions = 10

// findDeletion returns the deletion to undo, and the time at which it was requested.
func (r *Restore) findDeletion(ctx context.Context) (*salvage.Deletion, time.Time, error) {
	page, err := r.Client.AuditPage(ctx, client.AuditOptions{
		Action: audit.ChannelDelete,
		Target: r.Channel,
		Newest: true,
		Limit:  1000,
	})
	if err != nil {
		return nil, time.Time{}, fmt.Errorf("find the deletion: %w", err)
	}

	deletions := possibleDeletions(page.Records, r.Channel)
	record, err := r.chooseDeletion(deletions)
	if err != nil {
		return nil, time.Time{}, err
	}

	r.ambiguous = r.DeletionSeq == 0 && len(deletions) > 1
	if r.ambiguous {
		r.Terminal.Notef("warning: %s was deleted more than once, and this restores the latest deletion; the others are:", r.Channel)
		for _, d := range deletions[1:min(len(deletions), maxListedDeletions)] {
			r.Terminal.Notef("  --deletion %d   at %s by %s", d.Seq, d.At, d.Actor)
		}
	}

	deletion := &salvage.Deletion{Channel: r.Channel}
	id, err := hex.DecodeString(record.ID)
	if err != nil {
		return nil, time.Time{}, fmt.Errorf("read the id of audit record %d: %w", record.Seq, err)
	}
	copy(deletion.Intent[:], id)

	at, err := time.Parse(time.RFC3339Nano, record.At)
	return deletion, at, err
}

// possibleDeletions returns the records that may have deleted the channel. That includes those without a known outcome,
// because the node may have failed between the deletion and the record of its success.
func possibleDeletions(records []apitype.AuditRecord, channel string) []apitype.AuditRecord {
	return slices.DeleteFunc(records, func(record apitype.AuditRecord) bool {
		failed := record.Result == fsm.AuditRejected || record.Result == fsm.AuditFailure
		return failed || !slices.Contains(record.IDs, channel)
	})
}

// chooseDeletion returns the record that --deletion names, or by default the first, which is the latest.
func (r *Restore) chooseDeletion(deletions []apitype.AuditRecord) (apitype.AuditRecord, error) {
	if len(deletions) == 0 {
		return apitype.AuditRecord{}, fmt.Errorf("the audit trail has no deletion of channel %s: check the name, or choose a moment with --before", r.Channel)
	}

	for _, d := range deletions {
		if r.DeletionSeq == 0 || d.Seq == r.DeletionSeq {
			return d, nil
		}
	}
	return apitype.AuditRecord{}, fmt.Errorf("--deletion: audit record %d is not a deletion of channel %s", r.DeletionSeq, r.Channel)
}
