package postgres

import (
	"encoding/json"
	"fmt"

	"github.com/jackc/pglogrepl"

	"penstock/plugin"
)

// checkpoint is stored as JSON in the node's log, which has the checksum. A start from start_offsets has none. The
// source then takes the fields from the server that it first meets.
type checkpoint struct {
	Version int `json:"version"`

	// Stream identifies the server, the database, and the publication or outbox.
	Stream string `json:"stream,omitempty"`
	// Every transaction that committed before LSN on Timeline is in the channel.
	LSN      uint64 `json:"lsn,omitempty"`
	Timeline int32  `json:"timeline,omitempty"`
	// The last event in the channel is change number Changes of the transaction that commits at Commit. Its XID and
	// its Time, in microseconds, tell it from a transaction of another history.
	Commit  uint64 `json:"commit,omitempty"`
	Changes uint64 `json:"changes,omitempty"`
	XID     uint32 `json:"xid,omitempty"`
	Time    int64  `json:"time,omitempty"`
	// Members has the catalog entries of the publication.
	Members members `json:"members,omitempty"`
	// The server's WAL ended at Accepted when an operator last skipped the gaps. Since then each event's id ends with
	// Suffix, because another history uses the same LSNs again.
	Accepted uint64 `json:"accepted,omitempty"`
	Suffix   string `json:"suffix,omitempty"`
	// Snapshot is nil unless the setting is on.
	Snapshot *progress `json:"snapshot,omitempty"`

	// These rows of the outbox are in the channel, and may not be deleted yet. Hashes has four bytes for each.
	IDs    []int64 `json:"ids,omitempty"`
	XMins  []int64 `json:"xmins,omitempty"`
	Hashes []byte  `json:"hashes,omitempty"`
}

const checkpointVersion = 1

func (c checkpoint) encode() []byte {
	c.Version, c.Snapshot = checkpointVersion, c.Snapshot.storable()
	b, _ := json.Marshal(c) // numbers and strings always encode
	return b
}

func decodeCheckpoint(b []byte) (c checkpoint, err error) {
	if len(b) > 0 && (json.Unmarshal(b, &c) != nil || c.Version != checkpointVersion) {
		err = plugin.Permanent(fmt.Errorf("the checkpoint is not version %d of the connector postgres", checkpointVersion))
	}
	return c, err
}

// covers reports whether the change with this number in the transaction is in the channel.
func (c *checkpoint) covers(t *pglogrepl.BeginMessage, number uint64) bool {
	return uint64(t.FinalLSN) < c.Commit || uint64(t.FinalLSN) == c.Commit && number <= c.Changes
}

// pass makes that change the last one in the channel.
func (c *checkpoint) pass(t *pglogrepl.BeginMessage, number uint64) {
	c.Commit = uint64(t.FinalLSN)
	c.Changes = number
	c.XID = t.Xid
	c.Time = t.CommitTime.UnixMicro()
}

// forget drops the last transaction, so that the stream takes all that the slot has.
func (c *checkpoint) forget() { c.Commit, c.Changes, c.XID, c.Time = 0, 0, 0, 0 }
