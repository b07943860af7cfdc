package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"penstock/cluster/datadir"
	"penstock/cluster/replica"
	"penstock/cluster/rescue"
	"penstock/cluster/uid"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/loop"
	"penstock/node/audit"
	"penstock/node/config"
	"penstock/node/storage/backup"
	"penstock/wal"
)

// RecoverOptions control the recovery of a cluster from one node after the loss of its majority.
type RecoverOptions struct {
	// Do performs the recovery. Without it, Recover only plans.
	Do bool
	// CutUnknown, if not 0, cuts the log at that index. It must be the first entry unknown to this version.
	CutUnknown uint64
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
	// DamagedLog is the new path of the damaged log, if the log was rewritten.
	DamagedLog string `json:"damaged_log,omitempty"`
	// Path is the path of the report's file. It is empty after a dry run.
	Path string `json:"-"`
}

// The report of a recovery stays in the data directory. While the second name is there, its audit record is still due.
const (
	reportPattern = "recovered-*.json"
	auditDue      = ".audit-due"
)

// Recover works offline on the data directory of a node, which must not run (exit code 12 if it does).
func Recover(cfg config.Config, opts RecoverOptions) (report *RecoverReport, err error) {
	if cfg.WAL.Storage == config.StorageS3 {
		return nil, errors.New("with wal.storage: s3 the node reads the log from the bucket; if the bucket is damaged, keep the data directory and see docs/operate/bucket.md")
	}
	s, err := openOffline(cfg, opts.Logger)
	if err != nil {
		return nil, err
	}
	defer func() {
		if closing := s.closeOffline(); closing != nil {
			err = errors.Join(err, datadir.ExitDuring(datadir.ExitDisk, "recover", closing))
		}
	}()
	plan, err := s.planRecover(opts)
	if err != nil {
		return nil, startError("recover", err)
	}
	report = &RecoverReport{Recovery: *plan, MayLose: plan.MayLose(), Actor: opts.Actor, Reason: opts.Reason}
	if opts.Do {
		if plan.Unknown != nil && plan.CutAt != plan.Unknown.Index {
			return report, startError("recover", unknownEntry(plan.Unknown))
		}
		err = s.recoverFrom(report, s.rewriteLog)
	}
	return report, err
}

// openOffline locks the data directory and opens the log and the state, damaged or not.
func openOffline(cfg config.Config, log *slog.Logger) (_ *storage, err error) {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	if _, err := os.Stat(cfg.Node.DataDir); err != nil {
		return nil, fmt.Errorf("node.data_dir: %w", err)
	}
	s := newStorage(cfg, log, func(code int, err error) { log.Error("recover", "error", err, "exit_code", code) })
	if s.lock, err = datadir.LockDir(s.dir.Path); err != nil {
		return nil, startError("data directory", err)
	}
	if err := backup.CheckFinished(s.dir); err != nil {
		return nil, errors.Join(err, s.unlock())
	}
	// Opening the log replaces a lost mark. So the loss is recorded first, even in a dry run and in a
	// cluster of one: otherwise the next start would take a log of unknown length for complete.
	if err := s.openWAL(0, s.noteLostMark, nil); err != nil {
		return nil, errors.Join(startError("log", err), s.closeOffline())
	}
	if err := s.openCheckpoint(); err != nil {
		return nil, errors.Join(startError("state", err), s.closeOffline())
	}
	return s, nil
}

func (s *storage) closeOffline() error { return errors.Join(s.closeFiles(), s.unlock()) }

func (s *storage) recoverConfig() rescue.Config {
	return rescue.Config{
		NodeID: s.cfg.MemberID(), Name: s.cfg.Cluster.Name, DataDir: s.cfg.Node.DataDir, Lost: lostEntries(s.wal), Mark: owedByMark(s.wal), Logger: s.log,
	}
}

// recoverFrom carries out the report's plan. rewriteLog is Node.rewriteLog. The report and a reminder for its audit
// record are durable before the first change (P9), so an interrupted recovery is audited too. At the end, the
// report is written again with the results.
func (s *storage) recoverFrom(report *RecoverReport, rewriteLog func(found rescue.Recovery, last uint64) (*wal.Log, error)) error {
	if err := report.write(s.dir); err != nil {
		return startError("recover", fmt.Errorf("%w; nothing was changed", err))
	}
	if err := s.wal.Repair(nil); err != nil { // damage that cost no entry is not in the plan, but blocks appends
		return startError("recover", fmt.Errorf("repair the log: %w; nothing was changed", err))
	}
	var fresh *wal.Log
	cfg := s.recoverConfig()
	cfg.Unknown = report.Unknown
	// New events reuse the positions of lost ones, but must not reuse their batch ids. Stamp 0 keeps the time.
	cfg.FirstEntry = func(id uid.ID) []byte {
		return command.AppendEntry(nil, 0, [][]byte{initCommand(id, s.cfg.Cluster.Name)})
	}
	cfg.Rewrite = func(found rescue.Recovery, last uint64) (_ replica.Log, err error) {
		fresh, err = rewriteLog(found, last)
		return repairableLog{fresh}, err
	}
	found, err := rescue.Recover(cfg, repairableLog{s.wal}, stateMachine{s.machine})
	if found != nil {
		found.At = report.At // it names the report
		report.Recovery, report.MayLose = *found, found.MayLose()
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
	if err := errors.Join(err, report.write(s.dir)); err != nil {
		return startError("recover", err)
	}
	return nil
}

// owedByMark is how far the log's mark says that it reached. It means nothing beside a log that no damage shortened: a crash while entries were
// taken back leaves it above the end, too.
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

// write makes the report durable, with the note that its audit record is due first.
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

// auditRecoveries adds offline recoveries to the audit trail once this node leads.
func (n *Node) auditRecoveries(ctx context.Context) {
	reports, _ := filepath.Glob(filepath.Join(n.cfg.Node.DataDir, reportPattern+auditDue))
	for _, due := range reports {
		for !n.auditRecovery(ctx, due) {
			if !loop.Sleep(ctx, time.Second) {
				return
			}
		}
	}
}

// auditRecovery is true once the record is in the trail.
func (n *Node) auditRecovery(ctx context.Context, due string) bool {
	if !n.cluster.IsLeader() {
		return false
	}
	var r RecoverReport
	b, err := os.ReadFile(strings.TrimSuffix(due, auditDue))
	if err == nil {
		err = json.Unmarshal(b, &r)
	}
	if err != nil {
		n.log.Error("cannot read a recovery report; its audit record will have no details", "file", due, "error", err)
	}
	act := audit.Act{
		Actor: r.Actor, Action: "cluster.recover", Reason: r.Reason, RequestID: filepath.Base(strings.TrimSuffix(due, auditDue)), Targets: []string{n.cfg.Node.ID},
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
		result, detail = fsm.AuditUnknown, "begun "+detail+"; it was cut short, or failed"
	}
	if err := n.audit.Do(ctx, act, func([16]byte) (string, string) { return result, detail }); err != nil {
		n.log.Warn("cannot write the audit record of a recovery; retrying", "error", err)
		return false
	}
	if err := n.dir.Remove(filepath.Base(due)); err != nil {
		n.log.Warn("the audit record of a recovery was written, and may be repeated after a restart", "error", err)
	}
	return true
}
