package chain

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"penstock/cluster/hraft"
	"penstock/cluster/snapshot"
	"penstock/fsm/command"
	"penstock/internal/loop"
	"penstock/node/storage/backup"
	"penstock/node/storage/backup/archive"
)

const (
	// defaultLogBytes ends an upload of the log, which then usually fits one part. So many new bytes of events also start
	// one before its time.
	defaultLogBytes = 12 << 20
	// entryOverhead is about what an entry costs beside its data, in memory and in an upload.
	entryOverhead = 64
)

// errOtherHistory means that the cluster went back to an old copy of its disks, and has used the same indexes again.
var errOtherHistory = errors.New("the bucket ends with an entry that this cluster never had")

// runLog uploads new entries while this node leads.
func (u *Uploader) runLog(ctx context.Context) {
	var began time.Time // of the last round
	var accepted uint64 // the bytes of events by then
	var err error       // its result
	for range loop.Changes(ctx, lookPause, min(idleLook, u.cfg.LogEvery), u.deps.Machine.Changed) {
		progress, known := u.Progress()
		if !u.deps.Cluster.IsLeader() || !known || u.connected() == nil || u.applied() <= progress.Logged.Index {
			u.noteResult(ctx, logTask, nil)
			continue
		}
		burst := err == nil && u.deps.Machine.AcceptedBytes() >= accepted+uint64(u.cfg.Sizes.LogBytes)
		if !burst {
			wait := u.cfg.LogEvery - time.Since(began)
			if wait > idleLook || !loop.Sleep(ctx, wait) {
				continue
			}
		}
		began = time.Now()
		accepted = u.deps.Machine.AcceptedBytes()
		err = u.uploadLog(ctx)
		u.noteResult(ctx, logTask, err)
	}
}

// uploadLog brings Progress.Logged up to the entry that is applied now, unless the node stops leading. If it no longer
// has the entries for that, or the bucket has other ones, it starts a new chain.
func (u *Uploader) uploadLog(ctx context.Context) error {
	u.uploadingLog.Lock()
	defer u.uploadingLog.Unlock()
	target, hash, _ := u.deps.Machine.StateHash()
	for {
		progress, _ := u.Progress()
		if progress.Logged.Index >= target || !u.deps.Cluster.IsLeader() {
			return nil
		}
		if progress.Logged.Index == 0 {
			u.startChain(Moment{Index: target, Time: u.deps.Cluster.Now().UTC()})
			return nil
		}
		piece, err := u.readLog(progress.Logged, target)
		if errors.Is(err, snapshot.ErrDeleted) || errors.Is(err, errOtherHistory) || err != nil && u.State().GaveUp != "" {
			u.deps.Logger.Warn("the backup in the bucket has a gap; a new full backup follows",
				"first_missing", progress.Logged.Index+1, "last_missing", target, "error", err)
			u.startChain(Moment{Index: target, Time: u.deps.Cluster.Now().UTC()})
			return nil
		}
		if err != nil {
			return fmt.Errorf("read the log: %w", err)
		}
		if piece.header.Index == target {
			piece.header.StateHash = hash
		}
		size, err := u.put(ctx, piece.name(), piece.write)
		if err != nil {
			return err
		}
		u.noteLog(piece.name(), size)
	}
}

// logPiece is the content of one upload of the log. The Created of its header is the time of its latest command.
type logPiece struct {
	header  archive.Header
	entries []archive.Entry
}

func (p logPiece) name() uploadName {
	return uploadName{cluster: p.header.ClusterID, kind: logKind, base: p.header.Base, end: Moment{Index: p.header.Index, Time: p.header.Created}}
}

func (p logPiece) write(w io.Writer) error {
	return archive.Write(w, p.header, strings.NewReader(""), func(index uint64) (archive.Entry, error) {
		return p.entries[index-p.header.Base-1], nil
	})
}

// readLog reads the entries after a moment, up to the command at target, or up to the first command past Sizes.LogBytes.
func (u *Uploader) readLog(after Moment, target uint64) (p logPiece, err error) {
	base := after.Index
	if e, at, err := u.entry(base); err == nil && (!e.Command || at.After(after.Time)) { // every upload ends with a command
		return p, errOtherHistory
	}
	status := u.deps.Cluster.Status()
	p.header = archive.Header{
		Cluster: status.ClusterName, ClusterID: status.ClusterID, Node: status.NodeID, Version: u.deps.Version, Base: base, LogOnly: true,
	}
	if p.header.BaseTerm, err = u.hold.Term(base); err != nil {
		return p, err
	}
	size := 0
	for index := base + 1; index <= target; index++ {
		e, at, err := u.entry(index)
		if err != nil {
			return p, err
		}
		p.entries = append(p.entries, e)
		p.header.Index = e.Index
		p.header.Term = e.Term
		if at.After(p.header.Created) {
			p.header.Created = at
		}
		size += entryOverhead + len(e.Data)
		if e.Command && size >= u.cfg.Sizes.LogBytes {
			break
		}
	}
	return p, nil
}

// entry reads an entry and its time, which is zero unless it is a command.
func (u *Uploader) entry(index uint64) (e archive.Entry, at time.Time, err error) {
	stored, err := u.hold.Read(index)
	if hraft.IsDamage(err) {
		u.deps.Cluster.Repair(index) // for the next attempt
	}
	e = backup.EntryOf(stored)
	if err != nil || !e.Command {
		return e, at, err
	}
	decoded, err := command.DecodeEntry(e.Data)
	return e, time.Unix(0, decoded.Stamp).UTC(), err
}

func (u *Uploader) put(ctx context.Context, name uploadName, write func(io.Writer) error) (int64, error) {
	size, err := put(ctx, u.connected(), u.cfg.EncryptTo, u.cfg.Sizes.PartBytes, name, write)
	if err == nil {
		u.metrics.uploads.WithLabelValues(string(name.kind)).Inc()
		u.metrics.bytes.WithLabelValues(string(name.kind)).Add(float64(size))
	}
	return size, err
}
