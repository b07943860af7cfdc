package postgres

import (
	"context"
	"errors"
	"fmt"
	"math"
	"regexp"
	"strings"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"

	"penstock/plugin"
)

// An LSN only identifies a change within one history of the server. After a failover or a restore, the server writes
// different changes at the same LSNs, and a disk that was rolled back even keeps its timeline.
//
// The stream therefore starts at the slot, which was rolled back along with the server, rather than at the checkpoint. If
// the slot has not yet passed the last transaction in the channel, the server must send that transaction again. Everything
// after it is new, whichever history it belongs to. See docs/internals/design/connectors.md#the-postgresql-source for the full
// argument.

// errDiverged means that the server did not replay the last transaction in the channel.
var errDiverged = errors.New("the server has another history")

const (
	stateNoSuchObject = "42704"
	stateInUse        = "55006"
)

// history is the server's response to IDENTIFY_SYSTEM, seen from a checkpoint.
type history struct {
	stream   string
	timeline int32
	end      uint64 // of the WAL
	fork     uint64 // the server's WAL is on the checkpoint's timeline up to here
}

// identify reads the server's identity and WAL position, and finds where its history left the given timeline.
func identify(ctx context.Context, conn *pgconn.PgConn, publication string, timeline int32) (history, error) {
	system, err := pglogrepl.IdentifySystem(ctx, conn)
	if err != nil {
		return history{}, fmt.Errorf("identify the server: %w", err)
	}

	h := history{
		stream:   eventSource(system.SystemID, system.DBName, publication),
		timeline: system.Timeline,
		end:      uint64(system.XLogPos),
	}
	if timeline == 0 || timeline == h.timeline {
		h.fork = math.MaxUint64
	} else if timeline < h.timeline {
		h.fork, err = endOfTimeline(ctx, conn, timeline, h.timeline)
	}
	return h, err
}

// endOfTimeline returns the LSN at which the server left the old timeline, or 0 if that is not an ancestor of the current
// one.
func endOfTimeline(ctx context.Context, conn *pgconn.PgConn, old, current int32) (uint64, error) {
	file, err := pglogrepl.TimelineHistory(ctx, conn, current)
	if err != nil {
		return 0, fmt.Errorf("read the history of timeline %d: %w", current, err)
	}

	for line := range strings.Lines(string(file.Content)) {
		if fields := strings.Fields(line); len(fields) > 1 && fields[0] == fmt.Sprint(old) {
			end, err := pglogrepl.ParseLSN(fields[1])
			return uint64(end), err
		}
	}
	return 0, nil
}

// gap returns a gap error, or nil if an operator has accepted the loss.
func (r *replication) gap(format string, args ...any) error {
	if r.skip {
		return nil
	}
	return gapError(format, args...)
}

func gapError(format string, args ...any) error {
	return plugin.Gap(fmt.Errorf(format+"; no skip brings the deletes, so an apply sink stops after one until its targets are empty", args...))
}

// handleDivergence reports that the server lacks the last transaction in the channel. If an operator has accepted the gap, it
// makes the stream accept everything the slot sends instead.
func (r *replication) handleDivergence() error {
	at := &r.stream.at
	err := r.gap("the server lacks the last transaction in the channel, which committed at %s, as after a failover or a restore: "+
		"the channel has changes that the server has lost, and the server's own changes may be missing; "+
		"bring back the server that has the transaction, if you can", pglogrepl.LSN(at.Commit))
	if err != nil {
		return err
	}

	at.forget()
	return nil
}

// resume connects, and starts the stream unless it would leave a gap behind the checkpoint.
func (r *replication) resume(ctx context.Context) error {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.disconnect()
	conn, err := connectReplication(ctx, r.slot.pool)
	if err != nil {
		return err
	}
	r.conn = conn

	at := &r.stream.at
	server, err := identify(ctx, conn, r.publication.name, at.Timeline)
	if err != nil {
		return err
	}

	// Once the stream has passed a gap, the next skip must not inherit it.
	at.GapAhead = at.GapAhead && at.LSN < at.Accepted

	for _, check := range []func() error{
		func() error { return r.compareServer(server) },
		func() error { return r.comparePublication(ctx) },
		func() error { return r.ensureSlot(ctx) },
		func() error { return r.startStream(ctx, min(at.LSN, server.fork)) },
	} {
		if err := check(); err != nil {
			return err
		}
	}

	at.Stream = server.stream
	at.Timeline = server.timeline
	at.Accepted = min(at.Accepted, server.end)
	if r.skip {
		at.Accepted = server.end
		at.Skipped = fmt.Sprint(time.Now().UnixMilli())
		at.Suffix = "@" + at.Skipped
	}
	return nil
}

// compareServer reports a gap if the checkpoint belongs to a different server, or to WAL that this server does not have.
func (r *replication) compareServer(server history) error {
	switch at := &r.stream.at; {
	case at.Stream != "" && at.Stream != server.stream:
		// pg_upgrade gives the server a new identity, which is indistinguishable from a different server with a slot of the
		// same name.
		err := r.gap("the checkpoint belongs to %s, not to %s; after pg_upgrade, a skip alone is enough if the upgrade has kept the slot, "+
			"or if the source had read everything and nothing was written since; otherwise the changes since the checkpoint may be missing; "+
			"correct url and publication if they are wrong", at.Stream, server.stream)
		*at = checkpoint{}
		return err
	case at.Commit != 0 && at.Commit >= min(server.end, server.fork):
		return r.handleDivergence()
	}
	return nil
}

// ensureSlot makes sure that a usable slot exists. It creates one only for a new source or after a skip, because a new
// slot lacks all earlier changes.
func (r *replication) ensureSlot(ctx context.Context) error {
	state, err := r.slot.inspect(ctx)
	switch {
	case err != nil || (state.exists && !state.lost):
		return err
	case state.lost:
		err = r.gap("the server has invalidated slot %s: the changes that were not read are missing; raise max_slot_wal_keep_size "+
			"or idle_replication_slot_timeout against the next time; a skip replaces the slot", r.slot.name)
		if err == nil {
			err = r.slot.drop(ctx)
		}
	case r.stream.at.Stream != "" || r.inherits:
		err = r.gap("slot %s does not exist: the changes that were not read may be missing; go back to the server that has the slot, "+
			"if there is one; otherwise a skip creates a new slot", r.slot.name)
	}
	if err != nil {
		return err
	}

	return r.slot.create(ctx)
}

// startStream starts replication. known is the LSN up to which the channel has all of the server's changes, and a slot that
// has moved past it is a gap.
func (r *replication) startStream(ctx context.Context, known uint64) error {
	err := limitSenderTimeout(ctx, r.conn)
	if err != nil {
		return err
	}

	if r.stream.text, err = stopConverting(ctx, r.conn, r.slot.pool); err != nil {
		return err
	}
	publication, err := r.stream.text.encode(ctx, r.publication.name)
	if err != nil {
		return err
	}

	err = pglogrepl.StartReplication(ctx, r.conn, quote(r.slot.name), r.from, pglogrepl.StartReplicationOptions{
		PluginArgs: []string{"proto_version '1'", "publication_names '" + strings.ReplaceAll(quote(publication), "'", "''") + "'"},
	})
	if err != nil {
		return fmt.Errorf("start replication: %w", err)
	}

	// Now that the slot is in use, nobody else can move it.
	state, err := r.slot.inspect(ctx)
	if err != nil {
		return err
	}

	s := r.stream
	confirmed := uint64(state.confirmed)
	if s.at.Stream != "" && confirmed > known {
		err = r.gap("slot %s is at %s, but the channel has the server's changes only up to %s: those between may be missing; "+
			"the slot was created again, moved or read by somebody else, or Penstock was restored from a backup",
			r.slot.name, state.confirmed, pglogrepl.LSN(known))
	}

	if r.from == 0 {
		s.at.LSN = confirmed
	}
	s.replaying = s.at.Commit >= max(confirmed, uint64(r.from))
	s.relations = map[uint32]*relation{}
	s.transaction = nil
	return err
}

// recognise ends the replay when t is the last transaction in the channel. It returns errDiverged if the server has
// skipped or replaced that transaction.
func (s *stream) recognise(t *pglogrepl.BeginMessage) error {
	if !s.replaying || uint64(t.FinalLSN) < s.at.Commit {
		return nil
	}

	same := s.at.XID == t.Xid && s.at.Time == t.CommitTime.UnixMicro()
	if uint64(t.FinalLSN) > s.at.Commit || !same {
		return errDiverged
	}

	s.replaying = false
	return nil
}

// changeLSN finds the position of a change in the context of the server's message, in any language.
var changeLSN = regexp.MustCompile(`\b[0-9A-F]+/[0-9A-F]+\b`)

// handleStreamError handles an error from the stream. If the error indicates a gap, it either reports the gap or, if an operator has
// accepted it, resumes the stream after it.
func (r *replication) handleStreamError(ctx context.Context, err error) error {
	if errors.Is(err, errDiverged) {
		if err := r.handleDivergence(); err != nil {
			return err
		}
		r.from, r.stride = 0, 0
		return r.restart(ctx)
	}

	e, ok := errors.AsType[*pgconn.PgError](err)
	if !ok || (e.SeverityUnlocalized != "WARNING" && e.Code != stateNoSuchObject) {
		return fmt.Errorf("read slot %s: %w", r.slot.name, err)
	}

	lsn, _ := pglogrepl.ParseLSN(changeLSN.FindString(e.Where))
	limit := pglogrepl.LSN(r.stream.at.Accepted)
	switch {
	case lsn < limit && e.SeverityUnlocalized == "WARNING":
		return nil
	case r.stream.replaying:
		limit = min(limit, pglogrepl.LSN(r.stream.at.Commit))
	}
	if max(lsn, r.from) >= limit {
		return gapError("publication %s did not exist at %s: the changes from there until its return are missing", r.publication.name, lsn)
	}

	// Before version 18, the server fails at every change made while the publication was missing, and does not say where it
	// reappears. Skip ahead in growing steps.
	r.stride = max(2*r.stride, 32)
	r.from = min(max(lsn, r.from)+r.stride, limit)
	return r.restart(ctx)
}

// restart reconnects. It retries until the server has released the slot from the old connection, or ctx ends.
func (r *replication) restart(ctx context.Context) error {
	err := r.resume(ctx)
	for hasState(err, stateInUse) {
		time.Sleep(linger)
		err = r.resume(ctx)
	}
	return err
}
