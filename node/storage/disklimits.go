package storage

import (
	"errors"
	"io/fs"
	"path/filepath"

	"penstock/internal/vfs"
	"penstock/node/config"
)

// The default limits, in percent of the file system. The rest is for the checkpoint, snapshots and spare segments.
const (
	logPercent        = 60
	deadLetterPercent = 20
	// maxDeadLetterBytes caps the default, because the node reads the whole volume at each start.
	maxDeadLetterBytes = 5 << 30
	// unknownDisk stands in for a file system that does not report its size.
	unknownDisk = 80 << 30
)

// logLimit returns wal.max_bytes or its default.
func logLimit(c config.Config) int64 {
	if c.WAL.MaxBytes > 0 {
		return int64(c.WAL.MaxBytes)
	}
	return max(diskBytes(filepath.Join(c.Node.DataDir, logDir))/100*logPercent, 4*int64(c.WAL.SegmentBytes))
}

// DeadLetterLimit returns dead_letter.max_bytes or its default.
func DeadLetterLimit(c config.Config) int64 {
	if c.DeadLetter.MaxBytes > 0 {
		return int64(c.DeadLetter.MaxBytes)
	}
	return min(max(diskBytes(c.DeadLetterDirectory())/100*deadLetterPercent, 64<<20), maxDeadLetterBytes)
}

// diskBytes returns the size of the file system that holds dir, or that will hold it.
func diskBytes(dir string) int64 {
	total, err := vfs.TotalBytes(dir)
	if parent := filepath.Dir(dir); errors.Is(err, fs.ErrNotExist) && parent != dir {
		return diskBytes(parent)
	}
	if err != nil || total <= 0 {
		return unknownDisk
	}
	return total
}
