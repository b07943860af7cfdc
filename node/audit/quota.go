package audit

import (
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"penstock/fsm"
)

// The trail has a fixed size and drops its oldest records, so an operator could erase an act by burying it under
// others. The quota prevents that by refusing acts instead (docs/internals/decisions/0012-the-audit-trail-refuses-floods.md).
//
// Records younger than the window are protected. Each one is charged to an account, and an account may add a
// record only while it uses less than is still free. One account can therefore fill half of the trail, the next
// a quarter, and so on. Usage is read from the replicated trail, so restarts and other nodes do not reset it.
const (
	// A tenth is spare, for outcomes and for other nodes' intents that this node has not applied yet.
	quotaRecords = fsm.MaxAuditRecords * 9 / 10
	quotaBytes   = fsm.MaxAuditBytes * 9 / 10
	// maxUnfinished keeps one account from taking all the open intents that the state machine allows.
	maxUnfinished = 200
	// pendingLife is how long an intent stays charged if the result of its proposal is unknown.
	pendingLife = 10 * time.Minute
)

// ErrQuota means that the actor has used its share of the audit trail.
var ErrQuota = errors.New("audit quota reached")

type quota struct {
	machine *fsm.Machine
	window  atomic.Int64 // nanoseconds

	mu      sync.Mutex
	pending map[[16]byte]*fsm.AuditRecord // proposed by this node and not applied here yet
}

type usage struct{ records, bytes, open int }

func (u *usage) add(r *fsm.AuditRecord) {
	u.records++
	u.bytes += r.Size()
	if r.Open {
		u.open++
	}
}

// chargedWith reports whether r belongs to the account of the new record next. Each actor has one account per
// subject (dlq, emitter, channel, cluster), so that a mass replay cannot block the removal of a dead member.
// All refusals share one account.
func chargedWith(next, r *fsm.AuditRecord) bool {
	if next.Result == fsm.AuditRejected {
		return r.Result == fsm.AuditRejected
	}
	return r.Actor == next.Actor && subject(r.Action) == subject(next.Action)
}

func subject(action string) string {
	s, _, _ := strings.Cut(action, ".")
	return s
}

// reserve charges a new record, or returns an error that wraps ErrQuota.
func (q *quota) reserve(next *fsm.AuditRecord) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	window := time.Duration(q.window.Load())
	var own, all usage
	count := func(r *fsm.AuditRecord) {
		if !r.Open && next.At-r.At >= int64(window) {
			return
		}
		all.add(r)
		if chargedWith(next, r) {
			own.add(r)
		}
	}
	q.machine.ScanAudit(func(r *fsm.AuditRecord) {
		delete(q.pending, r.ID)
		count(r)
	})
	maps.DeleteFunc(q.pending, func(_ [16]byte, r *fsm.AuditRecord) bool { return next.At-r.At >= int64(pendingLife) })
	for _, r := range q.pending {
		count(r)
	}
	switch {
	case own.open >= maxUnfinished:
		return fmt.Errorf("%w: %s has %d unfinished acts", ErrQuota, next.Actor, own.open)
	case own.records >= quotaRecords-all.records, own.bytes+next.Size() > quotaBytes-all.bytes:
		return fmt.Errorf("%w: %s has %d %s records of %d bytes within limits.audit_window (%s); wait, or ask another operator",
			ErrQuota, next.Actor, own.records, subject(next.Action), own.bytes, window)
	}
	q.pending[next.ID] = next
	return nil
}

// cancel releases the charge for an intent that was certainly not committed.
func (q *quota) cancel(id [16]byte) {
	q.mu.Lock()
	defer q.mu.Unlock()
	delete(q.pending, id)
}
