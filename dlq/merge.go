package dlq

import (
	"context"
	"fmt"
	"slices"

	"penstock/event"
	"penstock/internal/chaos"
	"penstock/internal/delivery"
)

// One delivery can get several records: when it is parked, when it becomes a dead letter, and from each owner that rebuilds
// it. Each may be the only one with some of the attempts, so they are merged instead of replacing each other.

// Merge is Append for records that the volume may have already, in which case it appends the combination of both.
func (v *Volume) Merge(ctx context.Context, records []Record) error {
	return v.mergeRecords(ctx, records, overdraft{})
}

// mergeRecords is Merge with an overdraft.
func (v *Volume) mergeRecords(ctx context.Context, records []Record, extra overdraft) error {
	v.mergeMu.Lock()
	defer v.mergeMu.Unlock()

	var held []string
	for i := range records {
		if v.Holds(records[i].ID) {
			held = append(held, records[i].ID)
		}
	}
	if len(held) == 0 {
		return v.appendRecords(ctx, records, extra)
	}

	// A replay that was written between the read and the append would be superseded.
	v.replaysMu.Lock()
	defer v.replaysMu.Unlock()

	earlier, err := v.withoutEvents(ctx, held)
	if err != nil {
		return fmt.Errorf("merge dead letters: %w", err)
	}

	records = slices.Clone(records)
	for i, r := range records {
		if before, ok := earlier[r.ID]; ok {
			records[i] = merged(before, r)
			records[i].Event = r.Event
		}
	}
	return v.appendRecords(ctx, records, extra)
}

// withoutEvents reads records, and leaves out their events to save memory.
func (v *Volume) withoutEvents(ctx context.Context, ids []string) (map[string]Record, error) {
	records := make(map[string]Record, len(ids))
	return records, v.eachOf(ctx, ids, func(id string, line []byte) error {
		r, err := ParseLine(line)
		r.Event = event.Event{}
		records[id] = r
		return err
	})
}

// mergeOpen merges the records that open accepts, and removes those again that were resolved during the write. It returns
// the number that stay, and may modify records.
func (v *Volume) mergeOpen(ctx context.Context, records []Record, open func(*Record) bool, extra overdraft) (int, error) {
	records = slices.DeleteFunc(records, func(r Record) bool { return !open(&r) })
	if len(records) == 0 {
		return 0, nil
	}

	if err := v.mergeRecords(ctx, records, extra); err != nil {
		return 0, err
	}
	chaos.Point("dlq.in_rebuild")

	var resolved []Change
	for i := range records {
		if !open(&records[i]) {
			resolved = append(resolved, Change{ID: records[i].ID, Resolved: true})
		}
	}
	return len(records) - len(resolved), v.Update(ctx, resolved)
}

// merged combines two records of one delivery.
func merged(a, b Record) Record {
	a.ShrinkBatch(b.BatchEvents)
	b.ShrinkBatch(a.BatchEvents)

	r, other := b, a
	if supersedes(&a, &b) {
		r, other = a, b
	}

	// The cause says whether attempts are missing, so it follows the attempts.
	recovers := r.Rebuilt() && !other.Rebuilt()
	staysIncomplete := other.Rebuilt() && r.AttemptCount > 0 && len(r.Attempts) == 0
	if recovers || staysIncomplete {
		r.Cause = other.Cause
	}

	// A rebuilt record knows the latest failure without listing it.
	if other.AttemptCount > r.AttemptCount && other.LastFailedAt.After(r.LastFailedAt) {
		r.LastFailedAt = other.LastFailedAt
		r.Class, r.Status, r.Reason = other.Class, other.Status, other.Reason
	}

	replays := max(r.RedeliveryCount, other.RedeliveryCount)
	r.countReplays(replays)
	other.countReplays(replays)
	r.AttemptCount = max(r.AttemptCount, other.AttemptCount)
	r.FirstFailedAt = oldest(r.FirstFailedAt, other.FirstFailedAt)

	r.Attempts = slices.Clone(r.Attempts)
	for _, attempt := range other.Attempts {
		r.addAttempt(attempt)
	}
	return r
}

// supersedes reports whether a describes the delivery better than b does.
func supersedes(a, b *Record) bool {
	if a.State == b.State && a.Rebuilt() != b.Rebuilt() {
		return b.Rebuilt()
	}
	return a.At.After(b.At)
}

// countReplays raises the number of failed replays, and with it that of all attempts.
func (r *Record) countReplays(replays int) {
	if replays > r.RedeliveryCount {
		r.AttemptCount += uint32(replays - r.RedeliveryCount)
		r.RedeliveryCount = replays
	}
}

// attemptsKept bounds the attempts that a record lists.
const attemptsKept = 8

// addAttempt inserts a failed attempt, which its time identifies, so adding it again changes nothing.
func (r *Record) addAttempt(a delivery.Attempt) {
	i, known := slices.BinarySearchFunc(r.Attempts, a, func(x, y delivery.Attempt) int { return x.At.Compare(y.At) })
	if known {
		return
	}

	r.Attempts = slices.Insert(r.Attempts, i, a)
	r.AttemptCount = max(r.AttemptCount, uint32(len(r.Attempts)))
	r.Attempts = r.Attempts[max(0, len(r.Attempts)-attemptsKept):]

	if !a.At.Before(r.LastFailedAt) {
		r.LastFailedAt = a.At
		r.Class, r.Status, r.Reason = a.Class, a.Status, a.Reason
	}
}
