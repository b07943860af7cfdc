package wal

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/formats"
	"penstock/internal/vfs"
	"penstock/internal/vfs/memfs"
)

// Records have a field for a Raft group, which this release leaves at zero. Any other value must give formats.ErrOtherVersion,
// because repairing it as damage would destroy a later release's data.
func TestARecordOfAnotherRaftGroupIsTooNewAndNotDamage(t *testing.T) {
	for _, afterDamage := range []bool{false, true} {
		disk := memfs.New()
		l := mustOpen(t, disk)
		for _, e := range entries(1, 3, term1, 100) { // entry i fills block i
			require.NoError(t, l.StoreLog(e))
		}
		require.NoError(t, l.Close())

		path := filepath.Join(testDir, segmentName(1))
		file, err := vfs.ReadFile(disk, path)
		require.NoError(t, err)

		// Set the group of entry 3, at byte 10 of its header, and correct the checksums of the record and the block.
		block := file[3*blockSize:][:blockSize]
		header := make([]byte, recordHeaderSize)
		gather(header, block, 0)
		le.PutUint16(header[10:], 7)
		le.PutUint32(header, crcOf(header[4:]))
		scatter(block, 0, header)
		le.PutUint32(block, crcOf(block[4:]))

		if afterDamage {
			file[blockSize+100] ^= 1 // in the payload of entry 1
		}
		require.NoError(t, vfs.WriteFileAtomic(disk, path, file, 0o600))

		cfg := testConfig(t, disk)
		cfg.AllowDamage = true
		if l, err = Open(testDir, cfg); err == nil {
			l.Close()
		}

		require.ErrorIs(t, err, formats.ErrOtherVersion)
		require.ErrorContains(t, err, "group 7")
		require.NotErrorAs(t, err, new(*DamageError))

		after, err := vfs.ReadFile(disk, path)
		require.NoError(t, err)
		require.Equal(t, file, after, "the failed start must not change the file")
	}
}
