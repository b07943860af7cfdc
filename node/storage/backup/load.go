package backup

import (
	"fmt"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/node/storage/backup/archive"
)

// Load writes this much log with one fsync.
const (
	loadBytes   = 4 << 20
	loadEntries = 1000
)

// Log is the log that Load fills.
type Log interface {
	Reset(index, term uint64) error
	StoreLogs([]*raft.Log) error
}

// Load fills an empty machine and an empty log from a backup. After an error, both must be discarded.
func Load(r *archive.Reader, m *fsm.Machine, log Log) (Summary, error) {
	if r.Header.LogOnly {
		return Summary{}, errLogOnly
	}

	if err := m.Restore(r); err != nil {
		return Summary{}, err
	}
	if err := log.Reset(r.Header.Base, r.Header.BaseTerm); err != nil {
		return Summary{}, err
	}

	var batch []*raft.Log
	size := 0
	return readLog(r, m.Overview(), func(e archive.Entry) error {
		entry := &raft.Log{Index: e.Index, Term: e.Term, Type: raft.LogNoop, Data: e.Data}
		if e.Command {
			entry.Type = raft.LogCommand
		}

		batch = append(batch, entry)
		size += len(e.Data)
		if size < loadBytes && len(batch) < loadEntries && e.Index < r.Header.Index {
			return nil
		}

		err := log.StoreLogs(batch)
		batch, size = nil, 0
		return err
	})
}

// RestoreOptions are the operator's choices for a restore.
type RestoreOptions struct {
	// NoPause lets the cluster accept and deliver events as soon as it starts, instead of coming up held.
	NoPause bool
	// Actor and Reason go into the audit trail.
	Actor, Reason string
}

// FirstEntry returns the entry that starts a restored cluster. It gives all emitters and sources to its only node, so that
// purges and cancellations work at once, and records the restore in the audit trail. The entry begins with the encoded commands
// that the caller passes.
func FirstEntry(m *fsm.Machine, node string, h archive.Header, opts RestoreOptions, commands ...[]byte) []byte {
	add := func(c command.Command) { commands = append(commands, command.Encode(c)) }

	id := [16]byte(uuid.New())
	add(command.AuditIntent{ID: id, Actor: opts.Actor, Action: "cluster.restore", Reason: opts.Reason})

	for _, e := range m.Ownerships() {
		add(command.Assign{Items: []command.Assignment{{EmitterRef: e.Ref, Node: node, IfEpoch: e.Epoch}}})
	}

	add(command.AuditOutcome{
		ID:     id,
		Result: fsm.AuditSuccess,
		Detail: fmt.Sprintf(
			"backup of cluster %.32s from %s, index %d, state hash %s; held: %t",
			h.ClusterID, h.Created.Format(time.RFC3339), h.Index, h.StateHash, !opts.NoPause),
	})
	return command.AppendEntry(nil, m.Calendar().CurrentStamp(time.Now()), commands)
}
