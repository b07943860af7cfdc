package storage

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/node/config"
)

func TestTheHeapGrowsByABoundedAmount(t *testing.T) {
	require.Equal(t, 100, gcPercent(0, 256<<20))
	require.Equal(t, 100, gcPercent(100<<20, 256<<20))
	require.Equal(t, 50, gcPercent(512<<20, 256<<20))
	require.Equal(t, 25, gcPercent(256<<20, 64<<20))
	require.Equal(t, 20, gcPercent(100<<30, 256<<20), "the percentage has a minimum, to avoid constant collection")
}

func TestMemoryLimitsShrinkOnASmallNode(t *testing.T) {
	full := MemoryLimits{Delivery: 512 << 20, ReadCache: 64 << 20, walCache: 64 << 20, heapHeadroom: 256 << 20}
	small := MemoryLimits{Delivery: 128 << 20, ReadCache: 56 << 20, walCache: 16 << 20, heapHeadroom: 64 << 20}
	least := MemoryLimits{Delivery: 16 << 20, ReadCache: 7 << 20, walCache: 2 << 20, heapHeadroom: 8 << 20}

	const unknown = 0
	for memory, want := range map[int64]MemoryLimits{unknown: full, 1 << 50: full, 3584 << 20: full, 896 << 20: small, 1: least} {
		require.Equal(t, want, memoryLimits(config.Default(), memory), "with %d bytes", memory)
	}
}

func TestDeliveryMemoryThatIsSetWinsOverTheNodesSize(t *testing.T) {
	cfg := config.Default()
	cfg.Limits.DeliveryMemory = 512 << 20
	require.EqualValues(t, 512<<20, memoryLimits(cfg, 1<<30).Delivery)
}
