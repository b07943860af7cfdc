// Package vfs is the file system interface for durable data. It lets tests simulate crashes and faults.
//
// [OS] is the real implementation, and [WriteFileAtomic] replaces small files. Package memfs simulates power
// cuts in memory. Package errfs makes chosen operations fail, write partially or hang.
//
// Each method documents its durability. The package does not buffer, log, or retry failed I/O.
package vfs
