package boltcheck

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	bolt "go.etcd.io/bbolt"

	"penstock/internal/vfs"
)

// numbered is long, so that few keys make a tree of several levels.
func numbered(i int) []byte { return fmt.Appendf(nil, "%060d1", i) }

func smallPages(t *testing.T) *bolt.DB {
	db, err := bolt.Open(filepath.Join(t.TempDir(), "db"), 0o600, &bolt.Options{PageSize: 1024, NoSync: true, NoGrowSync: true})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return db
}

// set writes or deletes each key in one transaction.
func set(t *testing.T, db *bolt.DB, present map[int]bool) {
	require.NoError(t, db.Update(func(tx *bolt.Tx) error {
		b, err := tx.CreateBucketIfNotExists([]byte("b"))
		require.NoError(t, err)
		for i, is := range present {
			if is {
				require.NoError(t, b.Put(numbered(i), []byte("value")))
			} else {
				require.NoError(t, b.Delete(numbered(i)))
			}
		}
		return nil
	}))
}

// bbolt can read such a file. It panics some commits later, with "page already freed".
func TestAFlippedBitInTheKeyOfABranchIsDamageEvenIfTheOrderHolds(t *testing.T) {
	db, all := smallPages(t), map[int]bool{}
	for i := range 300 {
		all[i] = true
	}
	set(t, db, all)
	content, err := os.ReadFile(db.Path())
	require.NoError(t, err)

	flipped := 0
	for i := range all {
		key := numbered(i)
		if bytes.Count(content, key) == 1 { // only a leaf has it
			continue
		}
		broken := bytes.Clone(content)
		broken[bytes.LastIndex(content, key)+len(key)-1] ^= 1 // bbolt writes the highest branch last
		require.ErrorIs(t, check(bytes.NewReader(broken), int64(len(broken))), ErrDamaged, "key %d", i)
		flipped++
	}

	require.Greater(t, flipped, 20)
}

func TestATreePassesTheCheckHoweverItGrowsAndShrinks(t *testing.T) {
	db, random := smallPages(t), rand.New(rand.NewPCG(5, 6))
	for round := range 200 {
		present := map[int]bool{}
		for range 1 + random.IntN(3) {
			from, is := random.IntN(1000), random.IntN(2) == 0
			for i := range 1 << random.IntN(11) {
				present[(from+i)%1000] = is
			}
		}
		set(t, db, present)
		require.NoError(t, File(vfs.OS, db.Path()), "round %d", round)
	}
}

// One flipped bit empties a leaf whose count is a power of two.
func TestAnEmptyLeafBelowABranchIsDamage(t *testing.T) {
	db, all := smallPages(t), map[int]bool{}
	for i := range 30 {
		all[i] = true
	}
	set(t, db, all)
	content, err := os.ReadFile(db.Path())
	require.NoError(t, err)
	leaf := content[bytes.Index(content, numbered(15))/1024*1024:]
	require.EqualValues(t, flagLeaf, native.Uint16(leaf[8:]))
	native.PutUint16(leaf[10:], 0)
	require.ErrorIs(t, check(bytes.NewReader(content), int64(len(content))), ErrDamaged)
}
