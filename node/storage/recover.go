package storage

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"

	"penstock/cluster/datadir"
	"penstock/cluster/replica"
	"penstock/cluster/rescue"
	"penstock/cluster/uid"
	"penstock/fsm/command"
	"penstock/node/config"
	"penstock/node/storage/backup"
	"penstock/wal"
	"penstock/wal/bucket"
)

// RecoverOptions control the recovery of a cluster from one node after the loss of its majority.
type RecoverOptions struct {
	// Do performs the recovery. Without it, Recover only plans.
	Do bool
	// CutUnknown, if not 0, cuts the log at that index. It must be the first entry unknown to this version.
	CutUnknown uint64
	// NoPause lets the cluster accept and deliver events as soon as it starts, instead of coming up held.
	NoPause bool
	// IgnoreBackup recovers even if backup.s3 has entries that the log lacks, or cannot be listed.
	IgnoreBackup bool
	// BackupBucket takes the place of the store that backup.s3 names.
	BackupBucket bucket.Store
	// Actor and Reason go into the report, and into the audit trail once the node leads.
	Actor, Reason string
	Logger        *slog.Logger
}

// RecoverReport describes a recovery. NewClusterID is set only when the recovery is complete.
type RecoverReport struct {
	rescue.Recovery
	MayLose []string `json:"may_lose"`
	Actor   string   `json:"actor"`
	Reason  string   `json:"reason"`
	// Backup is nil without backup.s3.
	Backup *BackupCheck `json:"backup,omitempty"`
	// Held means that the cluster accepts and sends nothing until an operator resumes it.
	Held bool `json:"held"`
	// CannotHold means that a pinned feature level rules out the hold, so the recovery is refused.
	CannotHold bool `json:"cannot_hold,omitempty"`
	// RaisesLevel means that the last release can't open the data directory afterwards.
	RaisesLevel bool `json:"raises_level,omitempty"`
	// DamagedLog is the new path of the damaged log, if the log was rewritten.
	DamagedLog string `json:"damaged_log,omitempty"`
	// Path is the path of the report's file. It is empty after a dry run.
	Path string `json:"-"`
}

// LastKept returns the end of the log without the entries that the recovery cuts off.
func (r *RecoverReport) LastKept() uint64 {
	if r.CutAt > 0 {
		return min(r.LastIndex, r.CutAt-1)
	}
	return r.LastIndex
}

// The report of a recovery stays in the data directory. A marker file with the suffix auditDue exists until the recovery
// has been added to the audit trail.
const (
	reportPattern = "recovered-*.json"
	auditDue      = ".audit-due"
)

// Recover works offline on the data directory of a node, which must not run (exit code 12 if it does).
func Recover(cfg config.Config, opts RecoverOptions) (report *RecoverReport, err error) {
	if cfg.WAL.Storage == config.StorageS3 {
		return nil, errors.New("with wal.storage: s3 the node reads the log from the bucket; if the bucket is damaged, keep the data directory and see docs/reference/bucket.md")
	}

	s, err := OpenOffline(cfg, opts.Logger)
	if err != nil {
		return nil, err
	}
	defer func() {
		if closing := s.CloseOffline(); closing != nil {
			err = errors.Join(err, datadir.ExitDuring(datadir.ExitDisk, "recover", closing))
		}
	}()

	plan, err := s.planRecover(opts)
	if err != nil {
		return nil, OpenError("recover", err)
	}

	report = &RecoverReport{Recovery: *plan, MayLose: plan.MayLose(), Actor: opts.Actor, Reason: opts.Reason}
	report.Backup = s.checkBackup(report, opts.BackupBucket)
	report.RaisesLevel = s.safeguardsRaiseLevel()
	report.Held = !opts.NoPause && s.maySafeguard()
	report.CannotHold = !opts.NoPause && !report.Held
	if !opts.Do {
		return report, nil
	}

	if report.CannotHold {
		return report, ErrCannotHold
	}
	if plan.Unknown != nil && plan.CutAt != plan.Unknown.Index {
		return report, OpenError("recover", unknownEntry(plan.Unknown))
	}
	if err := report.Backup.refusal(); err != nil && !opts.IgnoreBackup {
		return report, err
	}

	err = s.RecoverFrom(report, s.RewriteLog)
	return report, err
}

// OpenOffline locks the data directory and opens the log and the state, damaged or not. log may be nil.
func OpenOffline(cfg config.Config, log *slog.Logger) (*Storage, error) {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	if _, err := os.Stat(cfg.Node.DataDir); err != nil {
		return nil, fmt.Errorf("node.data_dir: %w", err)
	}

	s := New(cfg, Host{}, log, func(code int, err error) { log.Error("recover", "error", err, "exit_code", code) })
	if err := s.lock(); err != nil {
		return nil, err
	}
	if err := backup.CheckFinished(s.Dir); err != nil {
		return nil, errors.Join(err, s.Unlock())
	}

	// Opening the log replaces a lost mark. So the loss is recorded first, even in a dry run and in a
	// cluster of one: otherwise the next start would take a log of unknown length for complete.
	if err := s.openWAL(forCommand, s.noteLostMark, nil); err != nil {
		return nil, errors.Join(OpenError("log", err), s.CloseOffline())
	}
	if err := s.openCheckpoint(); err != nil {
		return nil, errors.Join(OpenError("state", err), s.CloseOffline())
	}
	return s, nil
}

// CloseOffline undoes OpenOffline.
func (s *Storage) CloseOffline() error { return errors.Join(s.CloseFiles(), s.Unlock()) }

func (s *Storage) recoverConfig() rescue.Config {
	return rescue.Config{
		NodeID:  s.cfg.MemberID(),
		Name:    s.cfg.Cluster.Name,
		DataDir: s.cfg.Node.DataDir,
		FS:      s.host.FS,
		Lost:    lostEntries(s.WAL),
		Mark:    owedByMark(s.WAL),
		Logger:  s.log,
	}
}

// RecoverFrom carries out the report's plan. rewrite is normally RewriteLog. The report and a reminder for its audit
// record are durable before the first change (P9), so an interrupted recovery is audited too. At the end, the
// report is written again with the results.
func (s *Storage) RecoverFrom(report *RecoverReport, rewrite func(found rescue.Recovery, last uint64) (*wal.Log, error)) error {
	if err := report.write(s.Dir); err != nil {
		return OpenError("recover", fmt.Errorf("%w; nothing was changed", err))
	}

	// Damage that lost no entry is not in the plan, but it still blocks appends.
	if err := s.WAL.Repair(nil); err != nil {
		return OpenError("recover", fmt.Errorf("repair the log: %w; nothing was changed", err))
	}

	var fresh *wal.Log
	cfg := s.recoverConfig()
	cfg.Unknown = report.Unknown

	// New events reuse the positions of lost ones, but must not reuse their batch ids. Stamp 0 keeps the time.
	cfg.FirstEntry = func(id uid.ID) []byte {
		return command.AppendEntry(nil, 0, append([][]byte{InitCommand(id, s.cfg.Cluster.Name)}, s.safeguards(report.Held)...))
	}
	cfg.Rewrite = func(found rescue.Recovery, last uint64) (_ replica.Log, err error) {
		fresh, err = rewrite(found, last)
		return repairableLog{fresh}, err
	}

	found, err := rescue.Recover(cfg, repairableLog{s.WAL}, s.StateMachine())
	if found != nil {
		found.At = report.At // it names the report
		report.Recovery = *found
		report.MayLose = found.MayLose()
	}

	if fresh != nil {
		err = errors.Join(err, fresh.Close())
	}
	if err == nil && fresh != nil {
		report.DamagedLog, err = s.replaceLog(report.At)
	}
	if err != nil {
		report.NewClusterID = "" // it is not done
	}
	if err := errors.Join(err, report.write(s.Dir)); err != nil {
		return OpenError("recover", err)
	}
	return nil
}

// owedByMark returns the index that the log had reached according to its mark, or 0 if no damage has shortened the log. The
// mark of an undamaged log means nothing, because a crash during a truncation also leaves it beyond the end.
func owedByMark(l *wal.Log) uint64 {
	r := l.Recovery()
	if !r.Short && len(r.Damaged) == 0 {
		return 0
	}
	return r.MarkIndex
}

func lostEntries(l *wal.Log) []rescue.LostEntries {
	var out []rescue.LostEntries
	for _, d := range l.Damage() {
		if d.First > 0 {
			out = append(out, rescue.LostEntries{First: d.First, Last: d.Last})
		}
	}
	return out
}

// write makes the report durable, after first writing the marker that says that its audit record is due.
func (r *RecoverReport) write(dir datadir.Dir) error {
	b, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return fmt.Errorf("encode the report: %w", err)
	}

	r.Path = dir.Join(r.name())
	if err := dir.Write(r.name()+auditDue, nil); err != nil {
		return err
	}
	return dir.Write(r.name(), append(b, '\n'))
}

func (r *RecoverReport) name() string {
	return "recovered-" + r.At.Format("20060102T150405.000Z") + ".json"
}
