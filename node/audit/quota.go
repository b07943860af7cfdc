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
	"penstock/internal/limit/fairshare"
)

// The trail has a fixed size and drops its oldest records, so an operator could erase an action by burying it under
// others. The quota prevents that by rejecting actions instead
// (docs/internals/design/security.md#the-audit-trail).
//
// Records younger than the window are protected. Each caller has one account, and a second one for deleting channels.
// A caller at the quota can thus still clean up.
// The accounts share the trail by the rule of package fairshare. Usage is read from the replicated trail, so restarts
// and other nodes do not reset it.
var (
	// common is the allowance for all actions. With adminReserve it leaves a tenth of the trail spare, for outcomes and
	// for other nodes' intents that this node has not applied yet.
	common = usage{
		records: fsm.MaxAuditRecords * 8 / 10,
		bytes:   fsm.MaxAuditBytes * 8 / 10,
		open:    fsm.MaxOpenIntents * 8 / 10,
	}
	// adminReserve is the allowance that only an admin's actions may use.
	adminReserve = usage{records: fsm.MaxAuditRecords / 10, bytes: fsm.MaxAuditBytes / 10, open: fsm.MaxOpenIntents / 10}
)

const (
	// maxUnfinished keeps one account from taking all the open intents that the state machine allows.
	maxUnfinished = 200
	// pendingTTL is how long an intent stays charged if the result of its proposal is unknown.
	pendingTTL = 10 * time.Minute
)

// ErrQuota means that the actor has used its quota of the audit trail.
var ErrQuota = errors.New("audit quota reached")

type quota struct {
	machine *fsm.Machine
	window  atomic.Int64 // nanoseconds

	mu      sync.Mutex
	pending map[[16]byte]*fsm.AuditRecord // proposed by this node and not applied here yet
}

type usage struct{ records, bytes, open int64 }

func (u *usage) add(r *fsm.AuditRecord) {
	u.records++
	u.bytes += int64(r.Size())
	if r.Open {
		u.open++
	}
}

// holding is the use of one allowance, by all accounts and by the account of a new record.
type holding struct{ all, own usage }

func (h *holding) add(r *fsm.AuditRecord, own bool) {
	h.all.add(r)
	if own {
		h.own.add(r)
	}
}

func (h holding) fits(allowance usage, next *fsm.AuditRecord) bool {
	return fairshare.Use{Limit: allowance.records, Used: h.all.records, Own: h.own.records}.Fits(1) &&
		fairshare.Use{Limit: allowance.bytes, Used: h.all.bytes, Own: h.own.bytes}.Fits(int64(next.Size())) &&
		fairshare.Use{Limit: allowance.open, Used: h.all.open, Own: h.own.open}.Fits(1)
}

// AdminAction reports whether only an admin, or a node that repairs the cluster, may perform the action.
func AdminAction(action string) bool {
	switch subject, _, _ := strings.Cut(action, "."); subject {
	case "channel", "connector":
		return true
	case "offsets":
		return action != "offsets.release"
	case "cluster":
		return action != "cluster.dedup"
	}
	return false
}

func byAdmin(r *fsm.AuditRecord) bool { return !isRejection(r) && AdminAction(r.Action) }

// isRejection reports whether r is a record that any caller can cause. All of these share one account, which may use only
// a quarter of the common allowance.
func isRejection(r *fsm.AuditRecord) bool { return r.Result == fsm.AuditRejected }

// chargedWith reports whether r belongs to the account of the new record next.
func chargedWith(next, r *fsm.AuditRecord) bool {
	if isRejection(next) {
		return isRejection(r)
	}
	return r.Actor == next.Actor && (r.Action == ChannelDelete) == (next.Action == ChannelDelete)
}

// reserve charges a new record, or returns an error that wraps ErrQuota. The record of a routine action fits only while its
// account holds less than an eighth of the common allowance, so that the rest remains for the caller's other actions.
func (q *quota) reserve(next *fsm.AuditRecord, routine bool) error {
	q.mu.Lock()
	defer q.mu.Unlock()

	window := time.Duration(q.window.Load())

	// Counting visits every record. It is not needed if next would fit even with the whole trail on its account.
	whole := q.wholeLocked(next)
	err := admit(next, routine, holding{all: whole, own: whole}, holding{all: adminReserve, own: adminReserve}, window)
	if err != nil {
		actions, admin := q.countLocked(next, window)
		if err := admit(next, routine, actions, admin, window); err != nil {
			return err
		}
	}

	q.pending[next.ID] = next
	return nil
}

// admit decides about a new record, given the use of the common allowance and of the admins' reserve.
func admit(next *fsm.AuditRecord, routine bool, actions, admin holding, window time.Duration) error {
	own := actions.own
	overEighth := own.records >= common.records/8 || own.bytes >= common.bytes/8
	overQuarter := own.records >= common.records/4 || own.bytes >= common.bytes/4

	switch {
	case routine && overEighth:
		return fmt.Errorf("%w: %s has too many records for that of a routine action", ErrQuota, next.Actor)
	case byAdmin(next) && admin.fits(adminReserve, next):
		return nil
	case own.open >= maxUnfinished:
		return fmt.Errorf("%w: %s has %d unfinished actions", ErrQuota, next.Actor, own.open)
	case !actions.fits(common, next), isRejection(next) && overQuarter:
		account := next.Actor
		if isRejection(next) {
			account = "rejections"
		}
		return fmt.Errorf("%w: the account of %s has reached its quota of the audit trail, %d records of %d bytes within limits.audit_window (%s); "+
			"wait, ask another operator, or lower that window", ErrQuota, account, own.records, own.bytes, window)
	}
	return nil
}

// wholeLocked returns an upper bound for the use by all accounts. It forgets the pending records that no longer count.
func (q *quota) wholeLocked(next *fsm.AuditRecord) usage {
	maps.DeleteFunc(q.pending, func(id [16]byte, r *fsm.AuditRecord) bool {
		_, applied := q.machine.AuditOf(id)
		return applied || next.At-r.At >= int64(pendingTTL)
	})

	records, bytes, open := q.machine.AuditSize()
	whole := usage{records: int64(records), bytes: int64(bytes), open: int64(open)}
	for _, r := range q.pending {
		whole.add(r)
	}
	return whole
}

// countLocked returns the use of the common allowance and of the admins' reserve. An admin's actions fill the reserve first.
func (q *quota) countLocked(next *fsm.AuditRecord, window time.Duration) (actions, admin holding) {
	count := func(r *fsm.AuditRecord) {
		if !r.Open && next.At-r.At >= int64(window) {
			return
		}
		actions.add(r, chargedWith(next, r))
		if byAdmin(r) {
			admin.add(r, chargedWith(next, r))
		}
	}

	q.machine.ScanAudit(func(r *fsm.AuditRecord) {
		delete(q.pending, r.ID)
		count(r)
	})
	for _, r := range q.pending {
		count(r)
	}

	actions.all.records -= min(admin.all.records, adminReserve.records)
	actions.all.bytes -= min(admin.all.bytes, adminReserve.bytes)
	actions.all.open -= min(admin.all.open, adminReserve.open)
	return actions, admin
}

// cancel releases the charge for an intent that was certainly not committed.
func (q *quota) cancel(id [16]byte) {
	q.mu.Lock()
	defer q.mu.Unlock()
	delete(q.pending, id)
}
