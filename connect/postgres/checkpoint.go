package postgres

import (
	"encoding/json"
	"fmt"

	"github.com/jackc/pglogrepl"

	"penstock/plugin"
)

// checkpoint is the source's position. It is stored as JSON in the node's log, which checksums it. A source that starts
// from start_offsets has no checkpoint, and fills one in from the first server that it connects to.
type checkpoint struct {
	Version int `json:"version"`

	// Stream identifies the server, the database, and the publication or outbox.
	Stream string `json:"stream,omitempty"`
	// Every transaction that committed before LSN on Timeline is in the channel.
	LSN      uint64 `json:"lsn,omitempty"`
	Timeline int32  `json:"timeline,omitempty"`

	// The last event in the channel is change number Changes of the transaction that commits at Commit. XID and Time (in
	// microseconds) distinguish that transaction from a different one at the same LSN after a failover or restore.
	Commit  uint64 `json:"commit,omitempty"`
	Changes uint64 `json:"changes,omitempty"`
	XID     uint32 `json:"xid,omitempty"`
	Time    int64  `json:"time,omitempty"`

	// Members has the catalog entries of the publication.
	Members members `json:"members,omitempty"`
	// Tables has the names of its tables. A checkpoint of 0.3.0 lacks them until the first comparison.
	Tables tableNames `json:"tables,omitempty"`

	// Accepted is where the server's WAL ended when an operator last skipped a gap. Since then, Suffix is appended to every
	// event ID, because the server may be reusing LSNs, and its clock may have been set back with it.
	Accepted uint64 `json:"accepted,omitempty"`
	Suffix   string `json:"suffix,omitempty"`
	// Skipped is the value of gapExtension. It is empty if the last skip was made by 0.3.0, so that running copies go on.
	Skipped string `json:"skipped,omitempty"`
	// GapAhead means that the skipped changes aren't behind the stream, but anywhere up to Accepted, as when a table has left the
	// publication for a while. Only the changes from Accepted on are then known to be after the gap.
	GapAhead bool `json:"gap_ahead,omitempty"`

	// Snapshot is nil unless the setting is on.
	Snapshot *progress `json:"snapshot,omitempty"`

	// These identify the outbox rows that are in the channel but might still be in the table. Hashes holds four bytes per
	// row.
	IDs    []int64 `json:"ids,omitempty"`
	XMins  []int64 `json:"xmins,omitempty"`
	Hashes []byte  `json:"hashes,omitempty"`
}

const checkpointVersion = 1

func (c checkpoint) encode() []byte {
	c.Version = checkpointVersion
	c.Snapshot = c.Snapshot.storable()

	b, _ := json.Marshal(c) // numbers and strings always encode
	return b
}

func decodeCheckpoint(b []byte) (checkpoint, error) {
	var c checkpoint
	if len(b) > 0 && (json.Unmarshal(b, &c) != nil || c.Version != checkpointVersion) {
		return c, plugin.Permanent(fmt.Errorf("the checkpoint is not version %d of the connector postgres", checkpointVersion))
	}
	return c, nil
}

// covers reports whether the change with this number in the transaction is in the channel.
func (c *checkpoint) covers(t *pglogrepl.BeginMessage, number uint64) bool {
	return uint64(t.FinalLSN) < c.Commit || (uint64(t.FinalLSN) == c.Commit && number <= c.Changes)
}

// pass advances the checkpoint to the change with this number in the transaction.
func (c *checkpoint) pass(t *pglogrepl.BeginMessage, number uint64) {
	c.Commit = uint64(t.FinalLSN)
	c.Changes = number
	c.XID = t.Xid
	c.Time = t.CommitTime.UnixMicro()
}

// forget clears the last transaction, so that the stream accepts everything the slot sends.
func (c *checkpoint) forget() { c.Commit, c.Changes, c.XID, c.Time = 0, 0, 0, 0 }
