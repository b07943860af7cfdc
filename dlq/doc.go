// Package dlq manages a node's dead-letter volume: JSONL files that an operator can read and back up.
// docs/internals/format/deadletter.md describes the records.
//
//	DIR/LOCK                            flocked by the process that owns the volume
//	DIR/VOLUME                          format version and node id
//	DIR/active.jsonl                    new records are appended here
//	DIR/sealed-0000000000000001.jsonl   older files in numerical order; never appended to
//	DIR/quarantine.jsonl                invalid lines, byte for byte, mode 0600
//	DIR/*.jsonl.tmp                     an interrupted rewrite; removed at startup and by Prune
//
// It guarantees:
//   - Append returns nil only when the records and their file's name are durable (I8).
//   - A record is deleted only at the caller's request. A full volume rejects new records until there is space.
//   - Channels share the volume by the rule of package fairshare, so one channel cannot fill it for the others.
//   - A crash during a rewrite leaves either the old file or the new one. Other records stay byte for byte.
//   - Open seals a non-empty active file, so a torn line never merges with the next record. Invalid lines are
//     quarantined and counted. Unknown files are left alone.
//   - Memory is bounded. Files are streamed, and the index takes about 24 bytes per record.
//
// The volume is only a copy: the replicated state decides which dead letters are open, and the log keeps
// their payloads. A crash before an outcome is committed can store a record twice, so readers use the latest
// record of each id. The package starts no goroutines. Package emit describes the life of a dead letter.
package dlq
