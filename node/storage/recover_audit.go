package storage

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"penstock/fsm"
	"penstock/internal/loop"
	"penstock/node/audit"
)

// AuditRecoveries adds offline recoveries to the audit trail once this node leads. It returns when none is due, or
// ctx ends.
func (s *Storage) AuditRecoveries(ctx context.Context, trail *audit.Trail, isLeader func() bool) {
	reports, _ := filepath.Glob(filepath.Join(s.cfg.Node.DataDir, reportPattern+auditDue))
	for _, due := range reports {
		for !isLeader() || !s.auditRecovery(ctx, trail, due) {
			if !loop.Sleep(ctx, time.Second) {
				return
			}
		}
	}
}

// auditRecovery writes the audit record for one recovery, and reports whether it is now in the trail.
func (s *Storage) auditRecovery(ctx context.Context, trail *audit.Trail, due string) bool {
	var r RecoverReport
	b, err := os.ReadFile(strings.TrimSuffix(due, auditDue))
	if err == nil {
		err = json.Unmarshal(b, &r)
	}
	if err != nil {
		s.log.Error("cannot read a recovery report; its audit record will have no details", "file", due, "error", err)
	}

	action := audit.Action{
		Actor:     r.Actor,
		Name:      "cluster.recover",
		Reason:    r.Reason,
		RequestID: filepath.Base(strings.TrimSuffix(due, auditDue)),
		Targets:   []string{s.cfg.Node.ID},
	}

	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()

	detail := fmt.Sprintf("offline at %s: %d entries kept, voters before %v, cluster id before %s", r.At.Format(time.RFC3339), r.LastIndex, r.Voters, r.OldClusterID)
	if r.Unknown != nil {
		detail += fmt.Sprintf("; the log was cut at entry %d, which that version did not know: %s", r.Unknown.Index, r.Unknown.Why)
	}
	if r.Doubt != nil {
		detail += "; the node was in doubt: " + r.Doubt.Why
	}

	result := fsm.AuditSuccess
	if r.NewClusterID == "" {
		result = fsm.AuditUnknown
		detail = "begun " + detail + "; it was cut short, or failed"
	}

	if err := trail.Do(ctx, action, func([16]byte) (string, string) { return result, detail }); err != nil {
		s.log.Warn("cannot write the audit record of a recovery; retrying", "error", err)
		return false
	}

	if err := s.Dir.Remove(filepath.Base(due)); err != nil {
		s.log.Warn("the audit record of a recovery was written, and may be written again after a restart", "error", err)
	}
	return true
}
