package main

import (
	"bytes"
	"fmt"
	"math/bits"
	"os"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm"
	"penstock/fsm/checkpoint"
	"penstock/internal/vfs/memfs"
)

func TestAFlippedRowIsOneBitThatAnOpenCheckpointReturns(t *testing.T) {
	disk := memfs.New()
	store := made(checkpoint.Open("/fsm.db", checkpoint.Config{FS: disk}))
	defer store.Close()
	file := made(disk.OpenMapped("/fsm.db", os.O_RDWR, 0))
	defer file.Close()

	d := newDice(1)
	_, _, found := flipRow(d, file)
	require.False(t, found, "there are no rows yet")

	// The first table is stored inline, the second has a row of several pages, and the third has a branch page.
	rows := []fsm.Row{
		{Table: 1, Key: []byte("small"), Value: []byte("inline")},
		{Table: 2, Key: []byte("large"), Value: bytes.Repeat([]byte("x"), 40<<10)},
	}
	for i := range 1000 {
		rows = append(rows, fsm.Row{Table: 3, Key: fmt.Append(nil, "key ", i), Value: fmt.Append(nil, "the value of row ", i)})
	}

	contents := func() (all []byte) {
		view := made(store.View())
		defer view.Close()
		require.NoError(t, view.Rows(func(r fsm.Row) error {
			all = append(all, slices.Concat(r.Key, r.Value)...)
			return nil
		}))
		return all
	}

	// Each write leaves outdated copies of the rows behind, and switches to the other meta page.
	for range 30 {
		require.NoError(t, store.Write([]byte("head"), rows))
		before, sound := contents(), readBolt(file)

		damaged, at, found := flipRow(d, file)
		require.True(t, found)
		require.True(t, readBolt(file).has(damaged))

		flipped := 0
		for i, b := range contents() {
			flipped += bits.OnesCount8(b ^ before[i])
		}
		require.Equal(t, 1, flipped)

		made(file.WriteAt(sound[at:at+1], int64(at)))
		require.False(t, readBolt(file).has(damaged))
	}
}
