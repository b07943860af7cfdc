package postgres

import (
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/connect/internal/pgtest"
	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
)

func TestACopyStopsAtPoisonUntilItIsDiscardedButNotAtFilteredChanges(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	db, c := pgtest.New(t), suite.StartCluster(t)
	db.SQL(`CREATE TABLE t (n int PRIMARY KEY, text text); CREATE TABLE copy (LIKE t INCLUDING ALL); CREATE TABLE other (n int);
		CREATE PUBLICATION p FOR TABLE t, other`)
	const copied = `SELECT string_agg(n::text, ' ' ORDER BY n) FROM copy`

	source := c.Source("postgres", pgtest.Config(db.Addr).With(suite.Map{"publication": "p", "slot": "p"}))
	copier := c.Emitter("postgres", pgtest.Config(db.Addr).With(suite.Map{"apply": suite.Map{"public.t": "copy"}}))
	archive := c.Emitter("postgres", pgtest.Config(db.Addr).With(suite.Map{"table": "archive"}))
	c.Apply(suite.Map{"order": "total", "sources": []suite.Map{source}, "emitters": []suite.Map{
		copier.With(suite.Map{"filter": `event.subject == "public.t"`}),
		archive.With(suite.Map{"name": "archive"}),
	}})
	db.WaitFor(`SELECT count(*) = 1 FROM pg_replication_slots WHERE active`)

	// The third row of t is too large for an event.
	db.SQL(`BEGIN; INSERT INTO t VALUES (1); INSERT INTO other VALUES (0); INSERT INTO t VALUES (2, ''), (3, repeat('x', 2000000)), (4, ''); COMMIT`)
	db.SQL(`INSERT INTO t VALUES (5)`)

	suite.Eventually(t, "the finding", func() error {
		require.NotContains(t, db.SQL(copied), "4")
		if out, _ := c.Run("status", "-o", "json"); !strings.Contains(out, "The emitter has stopped, because its destination must not miss an event") {
			return errors.New(out)
		}
		return nil
	})
	require.Equal(t, "1 2", db.SQL(copied))
	c.WaitFor("the event table, which goes on", func(l suite.Ledger) bool { return l.Emitters[1].Delivered == 5 })

	out, err := c.Run("dlq", "discard", "test/out", "--state", "poison", "--reason", "copied by hand", "--yes")
	require.NoError(t, err, out)
	db.WaitFor(`SELECT (` + copied + `) = '1 2 4 5'`)
}
