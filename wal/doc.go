// Package wal is Penstock's write-ahead log and Raft's log store in one, so
// each node writes a payload once. docs/internals/format/wal.md describes the files.
//
// The log is a chain of fixed-size segment files. A small file beside them, the
// mark, records how far the log was durable about a second ago.
//
// # Guarantees
//
//   - StoreLogs returns nil only after an fdatasync (I1). After AppendLogs, the
//     caller must not acknowledge anything above Durable.
//   - GetLog verifies the checksum of every entry that it reads from disk.
//     Damage is a *[DamageError], never raft.ErrLogNotFound, and does not silently
//     shorten the log (I10). scan.go describes the one exception.
//   - Compaction keeps every entry from floor-1 on (I3). Entries removed by a
//     truncation or a reset never come back.
//   - After a reset, [Log.Prepend] can add older entries. They are the only ones that may go while the floor is below them.
//   - With Config.EraseEvery, the bytes of a deleted segment leave all files within that time (erase.go).
//   - A failed or hung write or fsync is never retried. The log calls
//     Config.Fatal once, and all later calls fail (I11).
//
// # An append (append.go)
//
// The writer takes its turn and waits until the previous batch is durable. If
// the new entries do not fit into the newest segment, it starts the next one
// from a spare file. Spares have their full size already, so an fsync has no
// metadata to write. The writer encodes the entries as one batch of whole 4 KiB
// blocks. A batch never shares a block with an earlier one, so a torn write
// cannot harm acknowledged entries. One write and one fdatasync follow, under a
// watchdog. StoreLogs then makes the entries readable and returns. AppendLogs
// does that before the fdatasync and leaves it to a goroutine, so that a leader
// can replicate meanwhile. Either way, at most one batch is unsynced.
//
// # An open (open.go)
//
// Open locks the directory, finishes an interrupted repair and reads the mark.
// It follows the segment headers to build the chain (chain.go) and verifies
// every record (scan.go), except in sealed segments that have an index
// (index.go). The hard part is a bad batch at the end. If it lies
// above the mark, nothing follows it, and each of its sectors is either fully
// new or untouched, it counts as torn by a power cut. Unless the disk has dropped
// a synced write, that batch was never acknowledged, so Open cuts it off by
// starting a new segment. Anything else is damage.
//
// After damage, Open fails or, with Config.AllowDamage, keeps every intact
// record and lists the lost ones (salvage.go). Finally it writes the mark and
// removes the files outside the chain.
//
// The caller decides where replacements for lost entries come from, and whether
// the node may vote meanwhile. See [Log.Repair], [Log.LeaveHoles] and
// [Log.CutAt]. [Walk] reads a log offline.
package wal
