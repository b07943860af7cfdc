package postgres

import (
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/connect/internal/pgtest"
	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
	"penstock/plugin"
)

// since returns the host's events from this index on, as a batch of a channel that parks.
func (h *host) since(index int) *plugin.SinkBatch {
	batch := &plugin.SinkBatch{Ordered: true, Parks: true}
	for i, e := range h.events[index:] {
		batch.Deliveries = append(batch.Deliveries, &plugin.Delivery{Seq: uint64(index + i + 1), Event: e})
	}
	return batch
}

// loseChanges runs a script while the slot is gone, and skips that gap.
func (h *host) loseChanges(db *pgtest.Server, slot, script string) {
	h.pause(db, slot)
	db.SQL(`SELECT pg_drop_replication_slot('` + slot + `'); ` + script)
	h.requireGap("does not exist")
	h.skipGap()
}

func TestACopyKeepsNoDeletedRowsAfterASkippedGap(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	db := pgtest.New(t)
	db.SQL(`CREATE TABLE a (n int PRIMARY KEY); CREATE TABLE b (n int PRIMARY KEY); CREATE PUBLICATION p FOR TABLE a, b;
		CREATE TABLE a_copy (n int PRIMARY KEY); CREATE TABLE heir () INHERITS (a_copy); INSERT INTO heir VALUES (50);
		CREATE TABLE b_copy (n int PRIMARY KEY) PARTITION BY RANGE (n); CREATE TABLE part PARTITION OF b_copy DEFAULT;
		INSERT INTO a VALUES (1), (2); INSERT INTO b VALUES (3)`)
	const copied = `SELECT string_agg(n::text, ' ' ORDER BY n) FROM (TABLE ONLY a_copy UNION ALL TABLE b_copy) AS rows`
	targets := suite.Map{"apply": suite.Map{"public.a": "a_copy", "public.b": "b_copy"}}
	sink := openSink(t, db, 1, targets)

	h := newHost(t, db, withSnapshot("p"))
	h.finishSnapshot()
	h.loseChanges(db, "p_snapshot", `DELETE FROM a WHERE n = 1; DELETE FROM b`)
	h.finishSnapshot()

	require.Equal(t, "delivered delivered delivered permanent", suite.Deliver(t, sink, h.since(0)))
	db.SQL(`TRUNCATE ONLY a_copy`)
	require.Equal(t, "permanent", suite.Deliver(t, sink, h.since(3)), "no event names the table that has lost all its rows")
	db.SQL(`TRUNCATE b_copy`)
	require.Equal(t, "delivered", suite.Deliver(t, sink, h.since(3)))

	t.Run("and goes on after a restore of Penstock", func(t *testing.T) {
		db.SQL(`INSERT INTO b VALUES (4)`)
		h.restart()
		h.take(5)
		require.Equal(t, "delivered", suite.Deliver(t, openSink(t, db, 1, targets), h.since(4)))
		require.Equal(t, "2 4", db.SQL(copied))
	})

	t.Run("unless an operator vouches for it", func(t *testing.T) {
		h.instance = suite.Instance(t, pgtest.Config(db.Addr).With(withSnapshot("p")).With(suite.Map{"snapshot": false}))
		h.loseChanges(db, "p_snapshot", "")
		db.SQL(`INSERT INTO a VALUES (5)`)
		h.take(6)

		results, err := sink.Deliver(t.Context(), h.since(5))
		require.NoError(t, err)
		advice := regexp.MustCompile(`INSERT INTO [^;]+`).FindString(results[0].Reason)
		require.NotEmpty(t, advice, "a second gap must stop the copy again, even without a snapshot")

		db.SQL(advice)
		require.Equal(t, "delivered", suite.Deliver(t, sink, h.since(5)))
		require.Equal(t, "2 4 5", db.SQL(copied))
	})
}
