package checkpoint

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"iter"
	"math"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	bolt "go.etcd.io/bbolt"

	"penstock/fsm"
)

// finishWith ends a rewrite with the head "new" and some last changes.
func finishWith(changed ...fsm.Row) func() ([]byte, []fsm.Row, error) {
	return func() ([]byte, []fsm.Row, error) { return []byte("new"), changed, nil }
}

func rowsOf(rows ...fsm.Row) iter.Seq[fsm.Row] { return slices.Values(rows) }

func TestARewriteEndsWithTheLastChanges(t *testing.T) {
	path := filepath.Join(t.TempDir(), "fsm.db")
	s := open(t, path)
	require.NoError(t, s.Write([]byte("old"), []fsm.Row{row(1, "old", "0")}))

	first := rowsOf(row(1, "changed", "1"), row(1, "deleted", "1"), row(2, "kept", "1"))
	require.NoError(t, s.Rewrite(first, finishWith(row(1, "added", "2"), row(1, "changed", "2"), row(1, "deleted", ""))))
	require.NoError(t, s.CheckFile())
	require.NoError(t, s.Close())

	require.Equal(t, []string{"new", "1 added=2", "1 changed=2", "2 kept=1"}, contents(t, open(t, path)))
}

func TestARewriteLeavesTheLogItsSpace(t *testing.T) {
	path := filepath.Join(t.TempDir(), "fsm.db")
	space := int64(math.MaxInt64)
	s, err := Open(path, Config{FreeSpace: func() int64 { return space }})
	require.NoError(t, err)
	defer s.Close()
	require.NoError(t, s.Write([]byte("old"), []fsm.Row{row(1, "old", "0")}))

	// If a copy of the file wouldn't fit, the rewrite doesn't begin.
	used, _ := s.Size(0)
	space = used - 1
	never := func(func(fsm.Row) bool) { t.Error("the rows were read") }
	require.ErrorIs(t, s.Rewrite(never, finishWith()), fsm.ErrNoSpace)

	// If the log takes the space meanwhile, the rewrite gives back what it has written.
	space = math.MaxInt64
	overtaken := func(yield func(fsm.Row) bool) {
		if yield(oneRow(1, replaceBytes)[0]) {
			space = replaceBytes / 2
			yield(oneRow(2, replaceBytes)[0])
		}
	}
	require.ErrorIs(t, s.Rewrite(overtaken, finishWith()), fsm.ErrNoSpace)
	require.NoFileExists(t, path+newSuffix)
	require.Equal(t, []string{"old", "1 old=0"}, contents(t, s))

	require.NoError(t, s.Rewrite(rowsOf(row(1, "a", "1")), finishWith()))
	require.Equal(t, []string{"new", "1 a=1"}, contents(t, s))
}

func TestARewriteThatCannotFinishChangesNothing(t *testing.T) {
	path := filepath.Join(t.TempDir(), "fsm.db")
	s := open(t, path)
	require.NoError(t, s.Write([]byte("old"), nil))

	refuse := func() ([]byte, []fsm.Row, error) { return nil, nil, io.ErrClosedPipe }
	require.ErrorIs(t, s.Rewrite(rowsOf(row(1, "a", "1")), refuse), io.ErrClosedPipe)

	require.NoFileExists(t, path+newSuffix)
	require.Equal(t, []string{"old"}, contents(t, s))
}

// A page that the disk can't read raises SIGBUS, as one beyond the end of the file does.
func TestAnUnreadablePageUnderAnOpenStoreIsDamage(t *testing.T) {
	path := filepath.Join(t.TempDir(), "fsm.db")
	s := open(t, path)
	require.NoError(t, s.Write([]byte("old"), oneRow(1, 1<<20)))
	require.NoError(t, s.Write([]byte("old"), nil)) // moves the root to the start of the file
	require.NoError(t, os.Truncate(path, 1<<19))

	view, err := s.View()
	require.NoError(t, err)
	err = view.Rows(func(r fsm.Row) error {
		_ = bytes.Count(r.Value, []byte{1})
		return nil
	})
	require.ErrorIs(t, err, fsm.ErrDamaged)
	require.NoError(t, view.Close())

	require.ErrorIs(t, s.Write([]byte("new"), oneRow(2, 1)), fsm.ErrDamaged)
	require.NoError(t, s.Rewrite(rowsOf(row(1, "a", "1")), finishWith()))
}

// bbolt finds a page in its parent by the page's first key. If that is wrong, the parent keeps pointing to a freed page, and
// a later write panics.
func TestAFlippedKeyFailsALaterWriteWithoutACrash(t *testing.T) {
	path := filepath.Join(t.TempDir(), "fsm.db")
	s := open(t, path)
	var rows []fsm.Row
	for i := range 12 {
		rows = append(rows, fsm.Row{Table: 3, Key: fmt.Appendf(nil, "key-%02d", i), Value: make([]byte, os.Getpagesize()/4)})
	}
	require.NoError(t, s.Write([]byte("old"), rows))

	// Only the leaf has the value behind the key.
	content, err := os.ReadFile(path)
	require.NoError(t, err)
	at := bytes.Index(content, append([]byte("key-00"), rows[0].Value...))
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	require.NoError(t, err)
	_, err = file.WriteAt([]byte{'k' ^ 8}, int64(at))
	require.NoError(t, errors.Join(err, file.Close()))

	for i := 0; err == nil && i < 20; i++ {
		err = s.Write([]byte("old"), rows)
	}
	require.ErrorIs(t, err, fsm.ErrDamaged)

	require.NoError(t, s.Rewrite(rowsOf(row(1, "a", "1")), finishWith()))
	require.Equal(t, []string{"new", "1 a=1"}, contents(t, s))
}

// The next start would take the file for that of a later version, and refuse to set it aside.
func TestAFlippedFormatUnderAnOpenStoreIsDamage(t *testing.T) {
	s := open(t, filepath.Join(t.TempDir(), "fsm.db"))
	require.NoError(t, s.mu.file.db.Update(func(tx *bolt.Tx) error {
		return tx.Bucket(bucketMeta).Put(keyFormat, []byte{format ^ 2, 0, 0, 0})
	}))

	_, err := s.View()
	require.ErrorIs(t, err, fsm.ErrDamaged)
}
