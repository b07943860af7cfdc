package diagnose

import (
	"maps"
	"slices"
	"time"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/internal/humanize"
	"penstock/node/storage/backup"
	"penstock/node/storage/backup/chain"
)

// backupReport is what a node knows about its backups.
type backupReport struct {
	backup.State
	// Unwanted is the opposite of backup.warn.
	Unwanted bool `json:"unwanted,omitempty"`
	// Continuous is nil without backup.s3.
	Continuous *chain.State `json:"continuous,omitempty"`
	// Settings is Deps.BackupSettings.
	Settings map[string]string `json:"settings,omitempty"`
}

// backupReport converts the times from this node's wall clock to the cluster's time, which may be far from it.
func (s *Service) backupReport() backupReport {
	state := s.deps.Backups()
	offset := time.Until(s.deps.Cluster.Now())
	if !state.Newest.IsZero() {
		state.Newest = state.Newest.Add(offset).Round(time.Second)
	}
	for trigger, failure := range state.Failures {
		failure.At = failure.At.Add(offset).Round(time.Second)
		state.Failures[trigger] = failure
	}

	r := backupReport{State: state, Unwanted: !s.deps.BackupWarn}
	r.Settings = s.deps.BackupSettings
	if s.deps.ContinuousBackup != nil {
		r.Continuous = s.deps.ContinuousBackup()
	}
	return r
}

// failedRequestLasts is how long a requested backup that has failed stays a finding.
const failedRequestLasts = time.Hour

// backups describes the cluster's backups. One that was requested is known from the audit trail, which outlasts a restart.
func (v *view) backups() (b apitype.Backup) {
	for _, node := range slices.Sorted(maps.Keys(v.reports)) {
		r := v.reports[node].Backup
		if r.Newest.After(b.Newest) {
			b.Newest = r.Newest.UTC()
			b.Node = v.nameOf(node)
		}
	}

	requested := v.deps.Machine.Audit(fsm.AuditQuery{
		Action: "cluster.backup",
		Newest: true,
		Limit:  1,
		Match:  v.isForgottenBackup,
	})
	for _, r := range requested {
		if at := v.startOfDownload(&r); at.After(b.Newest) {
			b.Newest = at.UTC()
			b.Node = r.Targets[0]
		}
	}

	b.Continuous = v.continuousBackup()
	return b
}

// isForgottenBackup reports whether a record is that of a complete download which its node can no longer report itself, because
// it has restarted since, or doesn't respond.
func (v *view) isForgottenBackup(r *fsm.AuditRecord) bool {
	if r.Result != fsm.AuditSuccess || len(r.Targets) == 0 {
		return false
	}

	for node, report := range v.reports {
		if v.nameOf(node) == r.Targets[0] {
			return time.Unix(0, r.At).Before(v.now.Add(-report.Uptime))
		}
	}
	return true
}

// startOfDownload returns the time of a download's data. The result of a long one has a second record, from its end.
func (v *view) startOfDownload(result *fsm.AuditRecord) time.Time {
	first := v.deps.Machine.Audit(fsm.AuditQuery{
		Action: result.Action,
		Before: result.Seq,
		Newest: true,
		Limit:  1,
		Match:  func(r *fsm.AuditRecord) bool { return r.RequestID == result.RequestID && r.Result == fsm.AuditUnknown },
	})
	if len(first) == 0 {
		return time.Unix(0, result.At)
	}
	return time.Unix(0, first[0].At)
}

func (v *view) backupFindings(b apitype.Backup, channels int) (all []apitype.Finding) {
	unwanted := false
	for _, node := range slices.Sorted(maps.Keys(v.reports)) {
		r := v.reports[node].Backup
		unwanted = unwanted || r.Unwanted
		if f, ok := v.failedBackupFinding(v.nameOf(node), r, b.Newest); ok && len(all) == 0 {
			all = append(all, f)
		}
	}

	all = append(all, v.backupSettingsFindings()...)

	// With a continuous backup, an idle cluster stops taking full backups, so their age means nothing.
	if b.Continuous != nil {
		return append(v.continuousBackupFindings(*b.Continuous), all...)
	}

	// A node that does not respond may have taken the newest backup.
	if unwanted || channels == 0 || len(v.reports) < len(v.members) {
		return all
	}

	every := v.deps.BackupEvery
	switch age := v.now.Sub(b.Newest); {
	case b.Newest.IsZero():
		return append(all, noBackup.of(apitype.Warning, apitype.Finding{
			Title:       "No backup is configured",
			Consequence: "If all disks are lost, so are the channels and all undelivered events.",
			Remedy:      "Set backup.s3 on all nodes, or run penstock backup from a timer. If you don't need backups, set backup.warn: false.",
			Command:     "penstock backup --help",
		}))
	case age > 2*every+time.Minute:
		return append(all, backupOverdue.of(apitype.Warning, apitype.Finding{
			Title:       "The newest backup is " + humanize.Duration(age) + " old",
			Since:       b.Newest.Add(2 * every),
			Cause:       "According to backup.every, a backup is due every " + humanize.Duration(every),
			Consequence: "A restore would lose everything since that backup.",
			Remedy:      "Take a backup, and find out why the scheduled one did not run. If your schedule is less frequent, raise backup.every.",
			Command:     "penstock backup --help",
		}))
	}
	return all
}

// failedBackupFinding reports a node's failed backup, unless any node has taken a good one since. newest is the time of the
// newest good one.
func (v *view) failedBackupFinding(node string, r backupReport, newest time.Time) (apitype.Finding, bool) {
	failure := r.Failures[backup.Requested]
	superseded := !newest.Round(time.Second).Before(failure.At) // reports have whole seconds
	if superseded || v.now.Sub(failure.At) > failedRequestLasts {
		return apitype.Finding{}, false
	}

	return backupFailed.of(apitype.Warning, apitype.Finding{
		Title:       "The last requested backup of " + node + " has failed",
		Node:        node,
		Since:       failure.At.UTC(),
		Cause:       capitalize(failure.Error, node),
		Consequence: "A restore would begin at an older backup.",
		Remedy:      "Fix the cause, and take the backup again.",
	}), true
}
