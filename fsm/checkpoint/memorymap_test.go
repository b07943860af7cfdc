package checkpoint

import (
	"errors"
	"math"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	bolt "go.etcd.io/bbolt"
	"golang.org/x/sys/unix"

	"penstock/internal/testkit/wait"
)

// limitAddressSpace acts like ulimit -v until the test ends, with a limit that is too high to get in the way.
func limitAddressSpace(t *testing.T) {
	var before unix.Rlimit
	require.NoError(t, unix.Getrlimit(unix.RLIMIT_AS, &before))

	limited := unix.Rlimit{Cur: min(before.Cur, 1<<60), Max: before.Max}
	if err := unix.Setrlimit(unix.RLIMIT_AS, &limited); err != nil {
		t.Skipf("this system cannot limit the address space: %v", err)
	}
	t.Cleanup(func() { require.NoError(t, unix.Setrlimit(unix.RLIMIT_AS, &before)) })
}

// A snapshot of a large state keeps its view open for longer than a write may take. A write that makes the file grow must
// not wait for it, because the watchdog would take that for a hanging disk.
func TestAWriteDoesNotWaitForAnOpenView(t *testing.T) {
	if initialMapSize() == 0 {
		t.Skip("under ulimit -v and on 32-bit systems, the store maps only its file, so a write may wait; run it with 64 bits and no such limit")
	}

	for name, prepare := range map[string]func(*Store) error{
		"in the first file": func(s *Store) error { return s.Write([]byte("old"), oneRow(1, 10)) },
		"in a replacement":  func(s *Store) error { return s.Replace([]byte("old"), slices.Values(oneRow(1, 10))) },
	} {
		t.Run(name, func(t *testing.T) {
			s, err := Open(filepath.Join(t.TempDir(), "fsm.db"), Config{Stall: time.Hour})
			require.NoError(t, err)
			defer s.Close()
			require.NoError(t, prepare(s))

			v, err := s.View()
			require.NoError(t, err)
			defer v.Close()
			before := list(t, v)

			written := make(chan error, 1)
			go func() { written <- s.Write([]byte("new"), oneRow(2, 1<<20)) }()
			wait.For(t, "the write to end while the view is open", func() error {
				if len(written) == 0 {
					return errors.New("it is still running")
				}
				return nil
			})

			require.NoError(t, <-written)
			require.Equal(t, before, list(t, v))
		})
	}
}

func TestTheFileOfASmallStateStaysSmall(t *testing.T) {
	path := filepath.Join(t.TempDir(), "fsm.db")
	require.NoError(t, open(t, path).Write([]byte("head"), oneRow(1, 100_000)))

	info, err := os.Stat(path)
	require.NoError(t, err)
	require.Less(t, info.Size(), int64(1<<20))
}

// Even if the large map fits below the limit, it could leave too little for the heap.
func TestALimitedAddressSpaceGetsNoLargeMap(t *testing.T) {
	limitAddressSpace(t)

	require.Zero(t, initialMapSize())
}

func TestAFileOpensEvenIfTheKernelRefusesItsMap(t *testing.T) {
	const wholeAddressSpace = min(1<<47, math.MaxInt)

	db, err := openBolt(filepath.Join(t.TempDir(), "fsm.db"), bolt.Options{Timeout: lockTimeout}, wholeAddressSpace)
	require.NoError(t, err)
	defer db.Close()

	require.NoError(t, checkFormat(db))
}
