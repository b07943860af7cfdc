package fsm

import (
	"encoding/hex"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/internal/delivery"
)

// Apply must not reach anything that differs between nodes.
func TestStateMachineUsesNoClockRandomnessOrIO(t *testing.T) {
	banned := map[string]bool{
		"os": true, "net": true, "net/http": true, "time": true, "math/rand": true, "math/rand/v2": true, "crypto/rand": true,
		"path/filepath": true, "runtime": true, "unsafe": true, "github.com/google/uuid": true,
	}

	for _, dir := range []string{".", "command", "internal/wire"} {
		files, err := os.ReadDir(dir)
		require.NoError(t, err)
		for _, f := range files {
			if !strings.HasSuffix(f.Name(), ".go") || strings.HasSuffix(f.Name(), "_test.go") {
				continue
			}
			tree, err := parser.ParseFile(token.NewFileSet(), dir+"/"+f.Name(), nil, 0)
			require.NoError(t, err)

			for _, i := range tree.Imports {
				path, err := strconv.Unquote(i.Path.Value)
				require.NoError(t, err)
				require.False(t, banned[path], "%s imports %s", f.Name(), path)
			}

			ast.Inspect(tree, func(n ast.Node) bool {
				_, isGo := n.(*ast.GoStmt)
				require.False(t, isGo, "%s starts a goroutine", f.Name())
				return true
			})
		}
	}
}

// Ids must never change, because destinations have seen them (P6, I6).
func TestIDsNeverChange(t *testing.T) {
	first := event.Position{Index: 10, Ordinal: 2}
	last := event.Position{Index: 11}
	require.Equal(t, "c7492bf958875d310f56f00b1f322111", batchID([16]byte{1, 2}, delivery.EmitterRef{ChannelIndex: 3, EmitterIndex: 4}, first, last))

	letter := letterID([16]byte{1, 2}, delivery.EmitterRef{ChannelIndex: 3, EmitterIndex: 4}, first)
	require.Equal(t, "3471924025c4090c40e8c35129723f85", hex.EncodeToString(letter[:]))
}

func FuzzReadSnapshot(f *testing.F) {
	golden, err := os.ReadFile("testdata/format/v1/snapshot.bin")
	require.NoError(f, err)
	f.Add(golden)
	f.Fuzz(func(_ *testing.T, b []byte) { _, _ = readSnapshot(bytesReader(b)) })
}

// The hash verifies rows only after they are read, so reading must survive any input.
func FuzzReadRow(f *testing.F) {
	golden, err := os.ReadFile("testdata/format/v1/snapshot.bin")
	require.NoError(f, err)
	seed, err := readSnapshot(bytesReader(golden))
	require.NoError(f, err)
	for r := range seed.allRows {
		f.Add(r.Table, append([]byte{}, r.Key...), append([]byte{}, r.Value...))
	}

	f.Fuzz(func(t *testing.T, table byte, key, value []byte) {
		s, err := readSnapshot(bytesReader(golden))
		require.NoError(t, err)
		_ = s.readRow(string(append([]byte{table}, key...)), value)
	})
}
