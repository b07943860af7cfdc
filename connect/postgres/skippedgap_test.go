package postgres

import (
	"regexp"
	"testing"

	"github.com/jackc/pgx/v5"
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

// copyAfterGap returns a source that has skipped a gap, and has then read the rows 1 and 2 of the table t.
func copyAfterGap(t *testing.T) (*pgtest.Server, *host) {
	systems.Only(t)
	t.Parallel()
	db := pgtest.New(t)
	db.SQL(`CREATE TABLE t (n int PRIMARY KEY); CREATE TABLE copy (n int PRIMARY KEY); CREATE PUBLICATION p FOR TABLE t`)

	h := newHost(t, db, withSnapshot("p"))
	h.finishSnapshot()
	h.loseChanges(db, "p_snapshot", `INSERT INTO t VALUES (1), (2)`)
	h.finishSnapshot()
	return db, h
}

func TestRenamingATargetDoesNotBringBackAnOldGap(t *testing.T) {
	db, h := copyAfterGap(t)
	sink := openSink(t, db, 1, suite.Map{"apply": suite.Map{"public.t": "copy"}})
	require.Equal(t, "delivered delivered", suite.Deliver(t, sink, h.since(0)))

	db.SQL(`ALTER TABLE copy RENAME TO renamed; INSERT INTO t VALUES (3)`)
	h.take(3)

	sink = openSink(t, db, 2, suite.Map{"apply": suite.Map{"public.t": "renamed"}})
	require.Equal(t, "delivered", suite.Deliver(t, sink, h.since(2)))
}

// With order: key, several attempts find the gap unmarked, and all but one then see rows that are from after it.
func TestParallelAttemptsPassAGapTogether(t *testing.T) {
	db, h := copyAfterGap(t)
	sink := openSink(t, db, 1, suite.Map{"apply": suite.Map{"public.t": "copy"}}).(*sink)
	both := h.since(0)

	conn, err := sink.pool.Acquire(t.Context())
	require.NoError(t, err)
	defer conn.Release()

	var opening pgx.Batch
	queueBegin(&opening)
	write := sink.start(&opening, both.Deliveries[1:])
	require.NoError(t, conn.SendBatch(t.Context(), &opening).Close())

	require.Equal(t, "delivered", suite.Deliver(t, sink, &plugin.SinkBatch{Ordered: true, Deliveries: both.Deliveries[:1]}))
	require.NoError(t, write(t.Context(), conn.Conn().PgConn(), both.Deliveries[1:]))
}

// The slot still has the changes from before the table left the publication, and sends them after the skip.
func TestAChangeFromBeforeAGapLeavesNoRowInTheRebuiltCopy(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	db := pgtest.New(t)
	db.SQL(`CREATE TABLE t (n int PRIMARY KEY); CREATE TABLE copy (n int PRIMARY KEY); CREATE PUBLICATION p FOR TABLE t`)
	sink := openSink(t, db, 1, suite.Map{"apply": suite.Map{"public.t": "copy"}})
	h := newHost(t, db, withSnapshot("p"))
	h.finishSnapshot()

	h.pause(db, "p_snapshot")
	db.SQL(`INSERT INTO t VALUES (1), (2); ALTER PUBLICATION p DROP TABLE t; DELETE FROM t WHERE n = 1; ALTER PUBLICATION p ADD TABLE t`)
	h.requireGap("removed and added again")
	h.skipGap()
	h.restart()
	h.finishSnapshot()

	require.Equal(t, "delivered delivered permanent", suite.Deliver(t, sink, h.since(0)))
	db.SQL(`TRUNCATE copy`)
	require.Equal(t, "delivered", suite.Deliver(t, sink, h.since(2)))
	require.Equal(t, "2", db.SQL(`TABLE copy`))
}
