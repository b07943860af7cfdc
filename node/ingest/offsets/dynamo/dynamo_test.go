package dynamo

import (
	"math/rand/v2"
	"os"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"golang.org/x/sync/errgroup"

	"penstock/event"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testbucket"
	"penstock/internal/testkit/testtable"
	"penstock/node/ingest/offsets"
)

func TestMain(m *testing.M) {
	for _, setting := range testbucket.Env {
		name, value, _ := strings.Cut(setting, "=")
		os.Setenv(name, value)
	}
	goleak.VerifyTestMain(m)
}

func open(t *testing.T, s *testtable.Server, clusterName string) *Table {
	table, err := Open(t.Context(), Config{Table: testtable.Name, ClusterName: clusterName, Endpoint: s.URL})
	require.NoError(t, err)
	t.Cleanup(table.Close)
	return table
}

func itemOf(clusterID string, generation, index, position uint64) offsets.Item {
	return offsets.Item{
		Key:    offsets.Key{Channel: "orders", Source: "a#b", Partition: "t/0%"},
		Writer: offsets.Writer{ClusterID: clusterID, Generation: generation},
		Index:  index,
		Stamp:  5,
		Offset: event.SourceOffset{Position: position, Record: 2, Closed: true},
	}
}

func scan(t *testing.T, table *Table) (all []offsets.Item) {
	require.NoError(t, table.Scan(t.Context(), func(item offsets.Item) { all = append(all, item) }))
	return all
}

func TestItemKeepsItsLayoutAndBelongsToOneClusterName(t *testing.T) {
	s := testtable.Start(t)
	_, err := open(t, s, "prod2").Put(t.Context(), itemOf("c", 3, 4, 1))
	require.NoError(t, err)
	const key = `"pk":{"S":"prod2#orders"},"sk":{"S":"offset#a%23b#t/0%25"}`
	require.JSONEq(t, `{"Item":{`+key+`,"cluster_id":{"S":"c"},"generation":{"N":"3"},"commit_index":{"N":"4"},"stamp":{"N":"5"},
		"payload":{"B":"AQAAAAAAAAACAAAAAAAAAAEAAAAAAAAA"},"payload_b64":{"S":"AQAAAAAAAAACAAAAAAAAAAEAAAAAAAAA"}}}`,
		string(s.Do("GetItem", `"Key":{`+key+`}`)))
	require.Empty(t, scan(t, open(t, s, "prod")))
	s.Do("PutItem", `"Item":{`+key+`}`)
	require.ErrorContains(t, open(t, s, "prod2").Scan(t.Context(), nil), "malformed")
}

func TestFenceAdmitsOnlyALaterIndexOrGeneration(t *testing.T) {
	s, first := testtable.Start(t), itemOf("c", 2, 10, 7)
	for name, c := range map[string]struct {
		item offsets.Item
		wins bool
	}{
		"later index":        {itemOf("c", 2, 11, 1), true},
		"later generation":   {itemOf("d", 3, 1, 1), true},
		"same index":         {itemOf("c", 2, 10, 8), false},
		"earlier index":      {itemOf("c", 2, 9, 8), false},
		"earlier generation": {itemOf("c", 1, 99, 8), false},
		"other cluster":      {itemOf("d", 2, 99, 8), false},
	} {
		table, want := open(t, s, name), first
		if c.wins {
			want = c.item
		}

		_, err := table.Put(t.Context(), first)
		require.NoError(t, err)
		got, err := table.Put(t.Context(), c.item)
		require.NoError(t, err)

		require.Equal(t, want, got, name)
		require.Equal(t, []offsets.Item{want}, scan(t, table), name)
	}
}

func TestRacingLeadersLeaveTheNewestValue(t *testing.T) {
	table := open(t, testtable.Start(t), "prod")
	var g errgroup.Group
	g.SetLimit(8)
	for _, n := range rand.Perm(100) { // each index twice
		g.Go(func() error {
			_, err := table.Put(t.Context(), itemOf("c", 1, uint64(n/2), uint64(n/2)))
			return err
		})
	}
	require.NoError(t, g.Wait())
	require.Equal(t, []offsets.Item{itemOf("c", 1, 49, 49)}, scan(t, table))
}

func TestTheLayoutAndTheFenceHoldOnDynalite(t *testing.T) {
	systems.Only(t)
	t.Run("layout", TestItemKeepsItsLayoutAndBelongsToOneClusterName)
	t.Run("fence", TestFenceAdmitsOnlyALaterIndexOrGeneration)
	t.Run("race", TestRacingLeadersLeaveTheNewestValue)
}

func TestATableWithOtherKeysIsRejected(t *testing.T) {
	systems.Only(t)
	for _, keys := range [][]string{{"pk S"}, {"sk S"}, {"pk S", "sk N"}, {"pk S", "id S"}} {
		table := open(t, testtable.StartWithKeys(t, keys...), "prod")
		require.ErrorIs(t, table.Scan(t.Context(), nil), offsets.ErrWrongKeys, keys)
	}
}

func FuzzAnyNameMakesAValidKey(f *testing.F) {
	f.Add("a#b%23", "")
	f.Add("é\ufffd", "\xff\x00+")
	f.Add(strings.Repeat("#", event.MaxOffsetNameBytes), strings.Repeat("\xff", event.MaxOffsetNameBytes))
	f.Fuzz(func(t *testing.T, source, partition string) {
		item := itemOf("c", 1, 2, 3)
		item.Key.Source, item.Key.Partition = source, partition
		a := encode("prod", item, time.Now())
		require.True(t, utf8.ValidString(scalar(a["sk"])))
		require.LessOrEqual(t, len(scalar(a["sk"])), maxSortKey)
		got, err := decode(a)
		require.NoError(t, err)
		require.Equal(t, item, got)
	})
}

func TestOnlyATombstoneExpiresAndItIsNotReadAsAnOffset(t *testing.T) {
	now, live := time.Unix(1_700_000_000, 0), itemOf("c", 1, 2, 3)
	tombstone, progress := live, live
	tombstone.Offset, tombstone.Removed = event.SourceOffset{}, true
	progress.Offset, progress.Key = event.SourceOffset{}, offsets.Through
	for item, expires := range map[offsets.Item]string{live: "", progress: "", tombstone: "1700604800"} {
		a := encode("prod", item, now)
		require.Equal(t, expires, scalar(a["expires_at"]))
		got, err := decode(a)
		require.NoError(t, err)
		require.Equal(t, item, got)
	}
}

func TestLongNamesThatDifferOnlyAtTheirEndAreTwoItems(t *testing.T) {
	a, b := itemOf("c", 1, 2, 3), itemOf("c", 1, 2, 3)
	a.Key.Source, b.Key.Source = strings.Repeat("#", maxSortKey), strings.Repeat("#", maxSortKey)
	b.Key.Partition += "x"
	require.NotEqual(t, encode("prod", a, time.Time{})["sk"], encode("prod", b, time.Time{})["sk"])
}

func TestAnItemWithAnyDamagedPartIsRejected(t *testing.T) {
	for _, name := range []string{"pk", "sk", "generation", "commit_index", "stamp", "payload"} {
		a := encode("prod", itemOf("c", 1, 2, 3), time.Time{})
		a[name] = text("x")
		_, err := decode(a)
		require.ErrorContains(t, err, "malformed", name)
	}
}
