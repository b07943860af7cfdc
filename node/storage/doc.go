// Package storage owns a node's data directory: its lock, the log, the checkpoint of the state, and their disk space.
//
// A running node calls [Storage.Claim], opens log and state through its [Home], and then keeps [Storage.Run] going.
// The Home is the place of the authoritative log: the nodes' disks, or a bucket. [Recover] and [Restore] work offline,
// and take the same lock.
//
// The errors of a start carry the exit code of the process, see [OpenError]. A disk fault after that ends the process
// (I11).
//
// The subpackages read events from the log (logread), free its space (retention), copy it (backup) and connect it to
// a bucket (bucketlog). None of them imports this package.
package storage
