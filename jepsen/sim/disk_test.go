package main

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/vfs"
	"penstock/internal/vfs/memfs"
	"penstock/jepsen/oracle"
)

func TestOnlyABitInItsOwnBlockExcusesAStraySector(t *testing.T) {
	problem := func(strayAt int, flipped ...int) string {
		return excuseStray(&oracle.Log{Problem: "damaged", StrayAt: strayAt}, flipped).Problem
	}
	require.Empty(t, problem(8192, 100, 8192+2047))
	require.NotEmpty(t, problem(8192), "no step flipped a bit")
	require.NotEmpty(t, problem(8192, 8191, 8192+4096), "the bits are in other blocks")
	require.NotEmpty(t, problem(0, 100), "a node must repair any other damage")
}

func TestFixingSparesASegmentWhoseTagOnlyBeginsAlike(t *testing.T) {
	disk, healthy, damaged := memfs.New(), make([]byte, sectorBytes), make([]byte, sectorBytes)
	healthy[504], healthy[511] = 3, 0xaa
	damaged[504], damaged[511] = 3, 0xbb
	f := made(disk.OpenFile("/other.seg", os.O_RDWR|os.O_CREATE, 0o600))
	made(f.WriteAt(healthy, 0))
	require.NoError(t, f.Close())
	spot{path: "/gone.seg", at: 504, content: damaged}.fix(disk, 1)
	require.Equal(t, healthy, made(vfs.ReadFile(disk, "/other.seg")))
}
