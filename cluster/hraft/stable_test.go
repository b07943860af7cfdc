package hraft

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/bbolt"

	"penstock/cluster/datadir"
	"penstock/internal/testkit/systems"
	"penstock/internal/vfs"
	"penstock/internal/vfs/errfs"
	"penstock/internal/watchdog/watchdogtest"
)

// These tell OpenStable whether the store may be missing.
const (
	freshDir    = true
	existingDir = false
)

func TestStableStoreKeepsTermAndVote(t *testing.T) {
	dir := t.TempDir()
	s, err := OpenStable(datadir.On(nil, dir), freshDir, func(code int, err error) { require.NoError(t, err) })
	require.NoError(t, err)

	term, err := s.GetUint64([]byte("CurrentTerm"))
	require.NoError(t, err)
	require.Zero(t, term)
	_, err = s.Get([]byte("Other"))
	require.EqualError(t, err, "not found", "Raft recognizes a missing key by this text")

	require.NoError(t, s.SetUint64([]byte("CurrentTerm"), 7))
	require.NoError(t, s.Set([]byte("LastVoteCand"), []byte("n2")))
	require.NoError(t, s.Close())

	s, err = OpenStable(datadir.On(nil, dir), existingDir, nil)
	require.NoError(t, err)
	defer s.Close()

	term, err = s.GetUint64([]byte("CurrentTerm"))
	require.NoError(t, err)
	require.Equal(t, uint64(7), term)
	vote, err := s.Get([]byte("LastVoteCand"))
	require.NoError(t, err)
	require.Equal(t, "n2", string(vote))
}

// After a failed fsync, the page cache may show a vote that never reached the disk. A restarted node must read what the
// disk really has.
func TestAVoteWhoseFsyncFailedIsGoneAfterARestart(t *testing.T) {
	dir := t.TempDir()
	s, err := OpenStable(datadir.On(nil, dir), freshDir, nil)
	require.NoError(t, err)
	onDisk, err := os.ReadFile(s.Path)
	require.NoError(t, err)
	require.NoError(t, s.Set([]byte("LastVoteCand"), []byte("n2")))
	require.NoError(t, s.Close())

	// The vote is in the page cache, but the disk still has the file from before it.
	disk := errfs.LostWrites{FS: vfs.OS, Path: s.Path, OnDisk: onDisk}
	s, err = OpenStable(datadir.On(disk, dir), existingDir, nil)
	require.NoError(t, err)
	defer s.Close()

	vote, err := s.Get([]byte("LastVoteCand"))
	require.NoError(t, err)
	require.Empty(t, vote)
}

// breakStable changes the values of the store behind its back.
func breakStable(t *testing.T, dir string, fn func(b *bbolt.Bucket) error) {
	db, err := bbolt.Open(filepath.Join(dir, "stable.db"), 0o600, nil)
	require.NoError(t, err)
	require.NoError(t, db.Update(func(tx *bbolt.Tx) error { return fn(tx.Bucket([]byte("conf"))) }))
	require.NoError(t, db.Close())
}

func TestLostOrFlippedVoteIsDamage(t *testing.T) {
	for name, fn := range map[string]func(b *bbolt.Bucket) error{
		"missing key": func(b *bbolt.Bucket) error { return b.Delete([]byte("LastVoteCand")) },
		"flipped bit": func(b *bbolt.Bucket) error {
			v := append([]byte(nil), b.Get([]byte("CurrentTerm"))...)
			v[len(v)-1] ^= 1
			return b.Put([]byte("CurrentTerm"), v)
		},
		"short value": func(b *bbolt.Bucket) error { return b.Put([]byte("LastVoteTerm"), []byte{1}) },
	} {
		dir := t.TempDir()
		s, err := OpenStable(datadir.On(nil, dir), freshDir, nil)
		require.NoError(t, err)
		require.NoError(t, s.Close())
		breakStable(t, dir, fn)

		_, err = OpenStable(datadir.On(nil, dir), existingDir, nil)
		require.ErrorIs(t, err, datadir.ErrDamaged, name)
		require.Equal(t, datadir.ExitDisk, datadir.ExitCodeOf(err, 0), name)
	}

	dir := t.TempDir()
	_, err := OpenStable(datadir.On(nil, dir), existingDir, nil)
	require.ErrorIs(t, err, datadir.ErrDamaged, "the store of an existing directory is missing")
}

func TestFailedWriteToTheStableStoreEndsTheProcess(t *testing.T) {
	code := 0
	s, err := OpenStable(datadir.On(nil, t.TempDir()), freshDir, func(c int, err error) { code = c })
	require.NoError(t, err)

	// A closed store fails every call, like a broken disk.
	require.NoError(t, s.Close())
	require.Error(t, s.Set([]byte("CurrentTerm"), []byte("x")))
	require.Equal(t, datadir.ExitDisk, code)

	code = 0
	_, err = s.Get([]byte("CurrentTerm"))
	require.Error(t, err)
	require.Equal(t, datadir.ExitDisk, code)
}

// The store is created under a temporary name, so a crash during its creation does not keep the next start from
// creating it.
func TestCrashWhileTheStableStoreIsMadeLeavesNone(t *testing.T) {
	dir := t.TempDir()

	// A crash has left half of the temporary file.
	require.NoError(t, os.WriteFile(filepath.Join(dir, "stable.db.tmp"), []byte("half"), 0o600))

	s, err := OpenStable(datadir.On(nil, dir), freshDir, nil)
	require.NoError(t, err)
	require.NoError(t, s.Close())
}

// page is the size of a page of bbolt, which follows the machine. It is 16 KiB on Apple silicon.
var page = os.Getpagesize()

func TestDamagedPagesOfTheStableStoreAreDamageAndNoPanic(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "stable.db")
	s, err := OpenStable(datadir.On(nil, dir), freshDir, nil)
	require.NoError(t, err)
	for term := range uint64(20) {
		require.NoError(t, s.SetUint64([]byte("CurrentTerm"), term))
	}
	require.NoError(t, s.Close())
	content, err := os.ReadFile(path)
	require.NoError(t, err)

	// Overwrite one page or four, with zeros or ones, at every position.
	for _, with := range [][]byte{make([]byte, page), bytes.Repeat([]byte{0xff}, page), bytes.Repeat([]byte{0xff}, 4*page), make([]byte, 4*page)} {
		for at := 0; at+len(with) <= len(content); at += page {
			what := fmt.Sprintf("%d bytes of %x at %d", len(with), with[0], at)
			broken := bytes.Clone(content)
			copy(broken[at:], with)
			require.NoError(t, os.WriteFile(path, broken, 0o600))

			s, err := OpenStable(datadir.On(nil, dir), existingDir, nil)
			if err == nil { // Only a single unused page may go unnoticed, and never one of the two meta pages.
				require.GreaterOrEqual(t, at, 2*page, what)
				require.Len(t, with, page, what)
				require.NoError(t, s.Close())
				continue
			}

			require.ErrorIs(t, err, datadir.ErrDamaged, what)
			require.ErrorContains(t, err, path, what)
			require.Equal(t, datadir.ExitDisk, datadir.ExitCodeOf(err, 0), what)
		}
	}

	// The undamaged file still opens.
	require.NoError(t, os.WriteFile(path, content, 0o600))
	s, err = OpenStable(datadir.On(nil, dir), existingDir, nil)
	require.NoError(t, err)
	require.NoError(t, s.Close())
}

// A watchdog ends the process if a write of the term or vote hangs. It must not fire if the write only seems slow
// because the whole process was suspended.
func TestAHangingWriteToTheStableStoreIsFatalAndAPauseOfTheProcessIsNot(t *testing.T) {
	t.Run("hang", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			fatal := make(chan error, 1)
			s := &StableStore{stall: time.Second, fatal: func(code int, err error) { fatal <- err }}
			defer s.watch([]byte("CurrentTerm")).Stop()
			require.ErrorContains(t, <-fatal, "write CurrentTerm to the stable store: no response from the disk in 1s")
		})
	})

	t.Run("pause", func(t *testing.T) {
		watchdogtest.Run(t, func(disk func()) {
			s := &StableStore{stall: watchdogtest.Limit, fatal: func(code int, err error) { t.Errorf("fatal %d: %v", code, err) }}
			watch := s.watch([]byte("CurrentTerm"))
			disk()
			watch.Stop()
		})
	})
}

// After any flipped bit, the store has the newest term and vote, or none. bbolt alone would fall back to the previous
// meta page.
func TestNoFlippedBitOfTheStableStoreBringsAnOlderVoteBack(t *testing.T) {
	systems.Only(t)
	dir := t.TempDir()
	path := filepath.Join(dir, "stable.db")
	s, err := OpenStable(datadir.On(nil, dir), freshDir, nil)
	require.NoError(t, err)
	for term := range uint64(9) {
		require.NoError(t, s.SetUint64([]byte("CurrentTerm"), term))
		require.NoError(t, s.SetUint64([]byte("LastVoteTerm"), term))
		require.NoError(t, s.Set([]byte("LastVoteCand"), fmt.Append(nil, "n", term)))
	}
	require.NoError(t, s.Close())
	content, err := os.ReadFile(path)
	require.NoError(t, err)

	// try flips one bit. The store must then be rejected, or still have the last vote, that of term 8.
	rejected := 0
	try := func(bit int) {
		broken := bytes.Clone(content)
		broken[bit/8] ^= 1 << (bit % 8)
		require.NoError(t, os.WriteFile(path, broken, 0o600))

		s, err := OpenStable(datadir.On(nil, dir), existingDir, func(code int, err error) { t.Errorf("bit %d: fatal %v", bit, err) })
		if err != nil {
			require.ErrorIs(t, err, datadir.ErrDamaged, "bit %d", bit)
			rejected++
			return
		}

		term, err := s.GetUint64([]byte("CurrentTerm"))
		require.NoError(t, err)
		voted, err := s.GetUint64([]byte("LastVoteTerm"))
		require.NoError(t, err)
		vote, err := s.Get([]byte("LastVoteCand"))
		require.NoError(t, err)
		require.Equal(t, uint64(8), term, "bit %d", bit)
		require.Equal(t, uint64(8), voted, "bit %d", bit)
		require.Equal(t, "n8", string(vote), "bit %d", bit)
		require.NoError(t, s.Close())
	}

	// Sample the two meta pages. An odd step reaches every bit position within a byte.
	step := 61
	for bit := 0; bit < 2*page*8; bit += step {
		try(bit)
	}

	// Sample their 64 bytes of fields more densely, which follow a page header of 16 bytes.
	for meta := range 2 {
		for bit := 0; bit < 64*8; bit += 3 {
			try((meta*page+16)*8 + bit)
		}
	}

	// Sample the first 512 bytes of every other page.
	for at := 2; at < len(content)/page; at++ {
		for bit := 0; bit < 512*8; bit += step {
			try(at*page*8 + bit)
		}
	}

	require.Greater(t, rejected, 300, "too few flips hit anything that matters")
}

// A vote is stored with a checksum of its key and value (sealed). The stored bytes must match the v1 format, and reading
// them must fail if any bit is flipped or the key is wrong, so that damage never goes unnoticed (I10).
func TestVoteMatchesItsFixtureAndDamageIsDetected(t *testing.T) {
	vote := sealValue([]byte("LastVoteCand"), []byte("n2"))
	want, err := os.ReadFile("testdata/format/v1/vote")
	require.NoError(t, err)
	require.Equal(t, want, vote)

	for bit := range 8 * len(vote) {
		b := bytes.Clone(vote)
		b[bit/8] ^= 1 << (bit % 8)
		_, err := unsealValue([]byte("LastVoteCand"), b)
		require.Error(t, err, "bit %d is flipped", bit)
	}

	_, err = unsealValue([]byte("CurrentTerm"), vote)
	require.Error(t, err, "the vote is read under another key")
}
