package fsm

import (
	"cmp"
	"slices"
	"strings"

	"penstock/fsm/internal/wire"
)

// Limits of the audit trail. They affect the replicated state and must never change.
const (
	MaxOpenIntents  = 1_000
	maxTargets      = 1_000
	MaxAuditRecords = 25_000           // records kept; open intents are never dropped
	MaxAuditBytes   = 40 << 20         // of their text
	intentTimeout   = 10 * 60 * second // after this time an open intent is closed as unknown
)

// The results of an intent.
const (
	AuditSuccess  = "success"
	AuditFailure  = "failure"
	AuditRejected = "rejected"
	AuditTimeout  = "timeout"
	AuditUnknown  = "unknown"

	AuditCancelled = "cancelled" // only for the end of a job
)

// AuditRecord describes one operator action: its intent and, once known, its outcome.
type AuditRecord struct {
	Seq                              uint64 // consecutive record number
	ID                               [16]byte
	At                               int64 // stamp of the intent, unix nanoseconds
	Actor, Action, Reason, RequestID string
	Targets                          []string

	Open     bool   // without an outcome yet
	Result   string // AuditSuccess or another of those constants
	Detail   string
	ClosedAt int64
}

// audit is the trail, ascending by number.
type audit struct {
	records []*AuditRecord
	byID    map[[16]byte]*AuditRecord
	open    int
	bytes   int
}

func newAudit() audit { return audit{byID: map[[16]byte]*AuditRecord{}} }

func auditRow(seq uint64) string { return rowKey(tableAudit, seq) }

// Size returns the number of bytes that the record counts towards MaxAuditBytes.
func (r *AuditRecord) Size() int {
	n := 128 + len(r.Actor) + len(r.Action) + len(r.Reason) + len(r.RequestID) + len(r.Detail)
	for _, t := range r.Targets {
		n += 16 + len(t)
	}
	return n
}

func (a *audit) add(r *AuditRecord) {
	a.records = append(a.records, r)
	a.byID[r.ID] = r
	a.bytes += r.Size()
	if r.Open {
		a.open++
	}
}

// openIntent reports whether the intent exists and has no outcome yet.
func (a *audit) openIntent(id [16]byte) bool {
	r := a.byID[id]
	return r != nil && r.Open
}

func (a *audit) find(seq uint64) (int, bool) {
	return slices.BinarySearchFunc(a.records, seq, func(r *AuditRecord, seq uint64) int { return cmp.Compare(r.Seq, seq) })
}

// appendAuditRecord encodes a record of the audit trail.
//
//	key    number
//	value  id [16], at z, actor s, action s, reason s, request id s, count n, { target s }, open b, result s, detail s,
//	       closed at z
func appendAuditRecord(dst []byte, s *state, id rowID) ([]byte, bool) {
	i, ok := s.audit.find(id.nums[0])
	if !ok {
		return dst, false
	}

	r := s.audit.records[i]
	dst = wire.AppendInt(append(dst, r.ID[:]...), r.At)
	for _, t := range [...]string{r.Actor, r.Action, r.Reason, r.RequestID} {
		dst = wire.AppendString(dst, t)
	}

	dst = wire.AppendUint(dst, uint64(len(r.Targets)))
	for _, t := range r.Targets {
		dst = wire.AppendString(dst, t)
	}

	dst = wire.AppendString(wire.AppendString(wire.AppendBool(dst, r.Open), r.Result), r.Detail)
	return wire.AppendInt(dst, r.ClosedAt), true
}

func readAuditRecord(s *state, id rowID, r *wire.Reader) {
	const text = 1024
	rec := &AuditRecord{Seq: id.nums[0]}
	copy(rec.ID[:], r.Raw(len(rec.ID)))
	rec.At = r.Int()
	rec.Actor = r.String(text)
	rec.Action = r.String(text)
	rec.Reason = r.String(text)
	rec.RequestID = r.String(text)
	for range r.Count(1) {
		rec.Targets = append(rec.Targets, r.String(text))
	}

	rec.Open = r.Bool()
	rec.Result = r.String(text)
	rec.Detail = r.String(text)
	rec.ClosedAt = r.Int()

	if r.Err() == nil {
		s.audit.add(rec)
	}
}

// AuditQuery selects audit records.
type AuditQuery struct {
	After    uint64 // records above this number
	Limit    int    // maximum number of records; 0 means 100
	Newest   bool   // return the newest records, newest first; After still applies
	OpenOnly bool   // only records without an outcome
	Action   string // only this action, or this prefix with a trailing *; "" matches all
	Before   uint64 // records below this number; 0 means no bound
	// Match, unless it is nil, selects further. It runs under the read lock, like the function of ScanAudit.
	Match func(*AuditRecord) bool
}

// Audit returns the matching records, oldest first unless q.Newest is set.
func (m *Machine) Audit(q AuditQuery) []AuditRecord {
	m.mu.RLock()
	defer m.mu.RUnlock()

	if q.Limit <= 0 {
		q.Limit = 100
	}

	records := m.mu.audit.records
	from, found := m.mu.audit.find(q.After)
	if found {
		from++
	}
	to := len(records)
	if q.Before > 0 {
		to, _ = m.mu.audit.find(q.Before)
	}
	records = records[from:max(from, to)]

	var all []AuditRecord
	take := func(r *AuditRecord) bool {
		wanted := (!q.OpenOnly || r.Open) && matches(q.Action, r.Action)
		if wanted && (q.Match == nil || q.Match(r)) {
			c := *r
			c.Targets = slices.Clone(r.Targets)
			all = append(all, c)
		}
		return len(all) < q.Limit
	}

	if q.Newest {
		for i := len(records) - 1; i >= 0 && take(records[i]); i-- {
		}
		return all
	}
	for i := 0; i < len(records) && take(records[i]); i++ {
	}
	return all
}

// ScanAudit calls fn for every record, under the read lock. fn must not change or keep the record, or call m.
func (m *Machine) ScanAudit(fn func(*AuditRecord)) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	for _, r := range m.mu.audit.records {
		fn(r)
	}
}

// AuditSize returns the number of records in the trail, the sum of their sizes, and the number of open intents.
func (m *Machine) AuditSize() (records, bytes, open int) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return len(m.mu.audit.records), m.mu.audit.bytes, m.mu.audit.open
}

// AuditPruned reports whether the trail has dropped records.
func (m *Machine) AuditPruned() bool {
	m.mu.RLock()
	defer m.mu.RUnlock()

	// The numbers are consecutive from 1, and the newest record is never dropped.
	records := m.mu.audit.records
	return len(records) > 0 && records[len(records)-1].Seq > uint64(len(records))
}

func matches(pattern, s string) bool {
	if prefix, ok := strings.CutSuffix(pattern, "*"); ok {
		return strings.HasPrefix(s, prefix)
	}
	return pattern == "" || pattern == s
}

// AuditOf returns the record of an intent, unless it has been pruned.
func (m *Machine) AuditOf(id [16]byte) (AuditRecord, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	r := m.mu.audit.byID[id]
	if r == nil {
		return AuditRecord{}, false
	}

	c := *r
	c.Targets = slices.Clone(r.Targets)
	return c, true
}

// OpenIntents returns the number of open intents and the stamp of the oldest, or zeros.
func (m *Machine) OpenIntents() (n int, oldest int64) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	if m.mu.audit.open == 0 {
		return 0, 0
	}

	for _, r := range m.mu.audit.records {
		if r.Open {
			return m.mu.audit.open, r.At
		}
	}
	return m.mu.audit.open, 0
}
