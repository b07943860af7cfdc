// Package chain keeps a continuous backup in a bucket, and reads it back for any moment
// (docs/internals/design/backup.md#continuous-backup, docs/internals/format/chain.md).
//
// A chain is a full backup and the committed log after it. Committed entries are the same on all nodes (I2), and the
// same log gives the same state (I4). So there is no head object and no fencing: the uploads of two leaders may
// overlap, and no object is ever overwritten.
//
// Promises:
//   - The bucket never delays ingest. A node holds unsaved entries only while its log has space, and for a limited
//     time. If they are gone by the time the bucket is back, the leader starts a new chain with a full backup.
//   - Listing, checking and pruning use only the names and sizes of objects, because nodes cannot decrypt them.
//   - Fetch gives exactly the state that the cluster had at the moment that it reports, or an error.
//   - Nodes and restores ignore objects that the cluster did not write, and never mix its history with a clone's.
//   - A cluster writes and deletes only under its own id.
//
// catalog.go has the names and the spans, auth.go the tags, history.go how uploads join, upload.go the parts,
// uploader.go the node's side, and fetch.go the reader.
package chain
