package dynamo

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/internal/testkit/frozen"
	"penstock/node/ingest/offsets"
)

// Every release must read the items that an earlier one has left in the table, and so must the users' own programs.
func TestItemsKeepTheirAttributesForEver(t *testing.T) {
	key := offsets.Key{Channel: "orders", Source: "shop#eu", Partition: "100%"}
	longKey := offsets.Key{Channel: "orders", Source: "shop", Partition: strings.Repeat("#", maxSortKey/2)}
	offset := event.SourceOffset{Position: 300, Record: 2, Closed: true}

	var written strings.Builder
	for _, item := range []offsets.Item{
		{Key: offsets.Through},
		{Key: key, Offset: offset},
		{Key: key, Removed: true},
		{Key: longKey, Offset: offset},
	} {
		item.Writer.ClusterID, item.Writer.Generation = "c1", 2
		item.Index, item.Stamp = 1000, 1_700_000_000_000_000_000

		attributes := encode("prod", item, time.Unix(1_700_000_000, 0))
		for _, name := range slices.Sorted(maps.Keys(attributes)) {
			fmt.Fprintf(&written, "%s %T %q\n", name, attributes[name], scalar(attributes[name]))
		}
		fmt.Fprintln(&written)

		decoded, err := decode(attributes)
		require.NoError(t, err)
		require.Equal(t, item, decoded)
	}

	frozen.Equal(t, "testdata/format/items.txt", []byte(written.String()))
}
