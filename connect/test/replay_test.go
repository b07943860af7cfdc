package test

import (
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/connect/internal/pgtest"
	"penstock/connect/internal/s3test"
	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
)

func TestReplaysAndNewEmittersAreNotTakenForDuplicates(t *testing.T) {
	systems.Only(t)
	db, bucket, c := pgtest.New(t), s3test.New(t), suite.StartCluster(t)
	table := func(name string) suite.Map {
		return c.Emitter("postgres", pgtest.Config(db.Addr).With(suite.Map{"table": name})).With(suite.Map{"name": name})
	}
	picky := table("picky")
	lake := c.Emitter("s3", s3test.Config(bucket.Addr, "ndjson")).With(suite.Map{"name": "lake", "filter": "data.n != 3"})
	apply := func(emitters ...suite.Map) {
		c.Apply(suite.Map{"emitters": emitters, "retention": suite.Map{"keep": "1h"}})
	}
	settle := func() { c.WaitFor("idle emitters", func(l suite.Ledger) bool { return pending(l) == 0 }) }
	run := func(args ...string) string {
		out, err := c.Run(args...)
		require.NoError(t, err, out)
		return out
	}
	job := func(args ...string) { run(append(args, "--wait", "--yes")...) }
	rows := func(table string) string { return db.SQL(`SELECT string_agg(ce_id, '' ORDER BY ce_id) FROM ` + table) }
	objects := func() string { return bucket.Query(`SELECT string_agg(id, '' ORDER BY id) FROM '*.ndjson'`) }

	apply(picky, lake, table("other"))
	require.NoError(t, c.Send([]suite.Map{suite.Event(1)}))
	settle()
	db.SQL(`ALTER TABLE picky ADD CONSTRAINT odd CHECK (ce_id::int % 2 = 1)`)
	require.NoError(t, c.Send([]suite.Map{suite.Event(2), suite.Event(3), suite.Event(4), suite.Event(5)}))
	settle()
	require.Equal(t, "135", rows("picky"))
	require.Equal(t, "12345", rows("other"))
	require.Equal(t, "1245", objects())

	job("dlq", "replay", "test/picky", "--to", "other")
	job("dlq", "replay", "test/picky", "--to", "lake")
	require.Equal(t, "1223445", rows("other"))
	require.Equal(t, "122445", objects())

	db.SQL(`ALTER TABLE picky DROP CONSTRAINT odd`)
	job("dlq", "replay", "test/picky")
	require.Equal(t, "12345", rows("picky"))

	job("replay", "test/picky", "--since", "1h")
	job("replay", "test/lake", "--since", "1h")
	require.Equal(t, "1122334455", rows("picky"))
	require.Equal(t, "1122244455", objects())

	run("emitter", "pause", "test/lake") // its backlog lets a new emitter start in the past
	require.NoError(t, c.Send([]suite.Map{suite.Event(8)}))
	c.WaitFor("only the lake's backlog", func(l suite.Ledger) bool { return pending(l) == 1 })
	apply(picky, lake)

	// The channel still has earlier events, which only a replay reaches, so the start names the last one.
	indexes := regexp.MustCompile(`"penstockindex": *(\d+)`).FindAllStringSubmatch(run("tail", "test", "--output", "json"), -1)
	apply(picky, lake, table("other").With(suite.Map{"start": indexes[len(indexes)-1][1]}))
	db.WaitFor(`SELECT count(*) = 2 FROM other WHERE ce_id = '8'`)
}

func pending(l suite.Ledger) (n int) {
	for _, e := range l.Emitters {
		n += e.Pending
	}
	return n
}
