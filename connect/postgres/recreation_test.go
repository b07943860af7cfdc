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

func TestACopyKeepsNoRowsOfADroppedTableUnderItsSuccessor(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	db := pgtest.New(t)
	db.SQL(`CREATE SCHEMA s; CREATE TABLE s.t (n int PRIMARY KEY); CREATE TABLE s.other (n int PRIMARY KEY); INSERT INTO s.t VALUES (1);
		CREATE TABLE copy (n int PRIMARY KEY); CREATE TABLE other_copy (n int PRIMARY KEY); INSERT INTO other_copy VALUES (50);
		RESET ROLE; CREATE PUBLICATION p FOR TABLES IN SCHEMA s`)
	const copied = `SELECT string_agg(n::text, ' ' ORDER BY n) FROM copy`
	sink := openSink(t, db, 1, suite.Map{"apply": suite.Map{"s.t": "copy", "s.other": "other_copy"}})

	h := newHost(t, db, withSnapshot("p"))
	h.finishSnapshot()

	// A rewrite keeps the table, and a target may have rows when the sink first hears of its source.
	db.SQL(`VACUUM FULL s.t; INSERT INTO s.t VALUES (2); INSERT INTO s.other VALUES (51);` + recreate + `INSERT INTO s.t VALUES (3)`)
	h.take(4)
	require.Equal(t, "delivered delivered delivered permanent", suite.Deliver(t, sink, h.since(0)))
	require.Equal(t, "1 2", db.SQL(copied))

	db.SQL(`TRUNCATE copy; INSERT INTO s.t VALUES (4)`)
	h.take(5)
	require.Equal(t, "delivered delivered", suite.Deliver(t, sink, h.since(3)))
	require.Equal(t, "3 4", db.SQL(copied))

	t.Run("unless an operator vouches for them", func(t *testing.T) {
		db.SQL(recreate + `INSERT INTO s.t VALUES (5)`)
		h.take(6)

		results, err := sink.Deliver(t.Context(), h.since(5))
		require.NoError(t, err)
		advice := regexp.MustCompile(`INSERT INTO [^;]+`).FindString(results[0].Reason)
		require.NotEmpty(t, advice)

		db.SQL(advice)
		require.Equal(t, "delivered", suite.Deliver(t, sink, h.since(5)))
		require.Equal(t, "3 4 5", db.SQL(copied))
	})
}

func TestARenamedEmitterKeepsNoRowsOfADroppedTable(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	db := pgtest.New(t)
	db.SQL(`CREATE SCHEMA s; CREATE TABLE s.t (n int PRIMARY KEY); INSERT INTO s.t VALUES (1); CREATE TABLE copy (n int PRIMARY KEY);
		RESET ROLE; CREATE PUBLICATION p FOR TABLES IN SCHEMA s`)
	emitter := func(name string) plugin.Sink {
		in := suite.Instance(t, pgtest.Config(db.Addr).With(suite.Map{"apply": suite.Map{"s.t": "copy"}}))
		in.Name = name
		return suite.OpenSink(t, Sink{}, in)
	}

	h := newHost(t, db, withSnapshot("p"))
	h.finishSnapshot()
	require.Equal(t, "delivered", suite.Deliver(t, emitter("first"), h.since(0)))

	db.SQL(recreate + `INSERT INTO s.t VALUES (2)`)
	h.take(2)
	require.Equal(t, "permanent", suite.Deliver(t, emitter("second"), h.since(1)))
	db.SQL(`TRUNCATE copy`)
	require.Equal(t, "delivered", suite.Deliver(t, emitter("second"), h.since(1)))

	db.SQL(`INSERT INTO s.t VALUES (3)`)
	h.take(3)
	require.Equal(t, "delivered", suite.Deliver(t, emitter("third"), h.since(2)), "the copy has passed the recreation already")
}
