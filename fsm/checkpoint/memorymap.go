package checkpoint

import (
	"errors"
	"math"

	bolt "go.etcd.io/bbolt"
	"golang.org/x/sys/unix"
)

// bbolt reads its file through a memory map, which it can enlarge only while no view is open. A write that outgrows the map
// would therefore wait for a running snapshot, and the watchdog would take that for a hanging disk. So we begin with a map
// that is far larger than the file, which takes addresses but no memory (docs/internals/design/retention.md#checkpoints).

const (
	// largeMap is small enough for a kernel with 39-bit addresses, and for a test process with a thousand open files.
	largeMap = 64 << 30

	// growthStep is how far a file with a large map grows beyond its need. bbolt's default would give even an empty state
	// a file of 16 MiB.
	growthStep = 32 << 10
)

// initialMapSize returns the size of the map for a file that is about to be opened, or 0 to let the map grow with the file.
func initialMapSize() int {
	if math.MaxInt < largeMap {
		return 0
	}

	// Under ulimit -v, a large map that just fits would take the addresses that the heap needs later.
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_AS, &limit); err != nil || limit.Cur != unix.RLIM_INFINITY {
		return 0
	}

	return min(largeMap, math.MaxInt) // so that it compiles for 32 bits
}

// openBolt opens a file with a map of mapSize bytes. If that is 0 or the kernel refuses it, the map grows with the file.
func openBolt(path string, options bolt.Options, mapSize int) (*bolt.DB, error) {
	if mapSize == 0 {
		return bolt.Open(path, 0o600, &options)
	}

	options.InitialMmapSize = mapSize
	db, err := bolt.Open(path, 0o600, &options)
	if errors.Is(err, unix.ENOMEM) {
		options.InitialMmapSize = 0
		return bolt.Open(path, 0o600, &options)
	}
	if err != nil {
		return nil, err
	}

	db.AllocSize = growthStep
	return db, nil
}
