package checkpoint

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm"
	"penstock/internal/testkit/systems"
	"penstock/internal/watchdog/watchdogtest"
)

// page is the size of a page of bbolt, which follows the machine.
var page = os.Getpagesize()

// filledStoreFile makes a closed store of a few hundred pages.
func filledStoreFile(t *testing.T) (path string, content []byte) {
	path = filepath.Join(t.TempDir(), "fsm.db")
	s, err := Open(path, Config{})
	require.NoError(t, err)

	for i := range 2 {
		var rows []fsm.Row
		for j := range 200 {
			rows = append(rows, row(uint8(1+j%3), fmt.Sprintf("%d-%d", i, j), string(bytes.Repeat([]byte{byte('a' + i)}, 500))))
		}
		require.NoError(t, s.Write([]byte("head"), rows))
	}

	require.NoError(t, s.Close())
	content, err = os.ReadFile(path)
	require.NoError(t, err)
	return path, content
}

// load reads the same data as a starting machine.
func load(path string) (err error) {
	s, err := Open(path, Config{})
	if err != nil {
		return err
	}
	defer func() { _ = s.Close() }()

	v, err := s.View()
	if err != nil {
		return err
	}
	defer func() { _ = v.Close() }()

	// Summing the bytes makes sure that every page of a row is really read.
	sum := 0
	return v.Rows(func(r fsm.Row) error {
		for _, b := range append(r.Key, r.Value...) {
			sum += int(b)
		}
		return nil
	})
}

func requireDamaged(t *testing.T, path string, err error, what string) {
	t.Helper()
	require.ErrorIs(t, err, fsm.ErrDamaged, what)
	require.ErrorContains(t, err, path, what)
}

// bbolt panics on damage. For any damaged page, the start must be unaffected or fail with an error that names the file.
// The file must be unlocked afterwards.
func TestADamagedPageIsAnErrorThatNamesTheFile(t *testing.T) {
	systems.Only(t)
	path, content := filledStoreFile(t)

	zero, ones := make([]byte, page), bytes.Repeat([]byte{0xff}, page)
	found := 0
	for _, with := range [][]byte{zero, ones} {
		for at := 0; at+page <= len(content); at += page {
			broken := bytes.Clone(content)
			copy(broken[at:], with)
			require.NoError(t, os.WriteFile(path, broken, 0o600))
			if err := load(path); err != nil {
				found++
				requireDamaged(t, path, err, fmt.Sprintf("page %d", at/page))
			}
		}
	}
	require.Greater(t, found, 40, "damage to a free page is harmless, but many pages are in use")

	require.NoError(t, os.WriteFile(path, content, 0o600))
	require.NoError(t, load(path))
}

// Random bytes in page headers must never crash a load. Some hit unused space or a row's content, which the state
// machine's hash covers. All others must give an fsm.ErrDamaged that names the file.
func TestScatteredDamageIsAnError(t *testing.T) {
	path, content := filledStoreFile(t)
	random := rand.New(rand.NewPCG(1, 2))

	detected := 0
	for i := range 100 {
		broken := bytes.Clone(content)
		for range 1 + i%20 {
			at := random.IntN(len(broken)/page)*page + random.IntN(64) // headers and the elements behind them
			broken[at] = byte(random.Uint32())
		}

		require.NoError(t, os.WriteFile(path, broken, 0o600))
		if err := load(path); err != nil {
			detected++
			requireDamaged(t, path, err, fmt.Sprint(i))
		}
	}

	require.Greater(t, detected, 50, "most of the 100 damaged files must fail to load")
}

func TestTruncatedOrForeignFileIsDamaged(t *testing.T) {
	path, content := filledStoreFile(t)
	for name, b := range map[string][]byte{
		"text":     []byte("not a database"),
		"zeros":    make([]byte, len(content)),
		"one page": content[:page],
		"ones":     bytes.Repeat([]byte{0xff}, 4*page),
		"half":     content[:len(content)/2/page*page],
	} {
		require.NoError(t, os.WriteFile(path, b, 0o600))
		requireDamaged(t, path, load(path), name)
	}
}

// The store turns bbolt's panics into fsm.ErrDamaged, but must let a panic in the caller's own callback through.
func TestAPanicOfTheReaderIsNotDamage(t *testing.T) {
	path, _ := filledStoreFile(t)
	v, err := open(t, path).View()
	require.NoError(t, err)
	defer func() { require.NoError(t, v.Close()) }()

	require.PanicsWithValue(t, "a bug", func() { _ = v.Rows(func(fsm.Row) error { panic("a bug") }) })
}

// The watchdog calls Fatal when a write hangs. Time in which the whole process was suspended, which watchdogtest.Run
// arranges, must not count.
func TestProcessPauseDuringAWriteIsNotAStall(t *testing.T) {
	watchdogtest.Run(t, func(disk func()) {
		s, err := Open(filepath.Join(t.TempDir(), "state"), Config{
			Stall: watchdogtest.Limit,
			Fatal: func(err error) { t.Errorf("fatal: %v", err) },
		})
		require.NoError(t, err)

		done := s.watch("a test", 0)
		disk()
		done()
		require.NoError(t, s.Close())
	})
}
