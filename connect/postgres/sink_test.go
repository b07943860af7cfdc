package postgres

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/connect/internal/pgtest"
	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
	"penstock/plugin"
)

func openSink(t *testing.T, db *pgtest.Server, epoch uint64, config suite.Map) plugin.Sink {
	in := suite.Instance(t, pgtest.Config(db.Addr).With(config))
	in.Epoch = epoch
	return suite.OpenSink(t, Sink{}, in)
}

// The owners share an epoch, so that the marks alone must keep them apart.
func testEightOwners(t *testing.T, db *pgtest.Server) {
	batch := suite.Batch(1, slices.Repeat([]string{"{}"}, 1000)...)
	var owners sync.WaitGroup
	var delivered atomic.Int64
	start := make(chan struct{})
	for i := range 8 {
		sink := openSink(t, db, 1, suite.Map{"table": "eight"})
		owners.Go(func() {
			<-start
			for part := range slices.Chunk(batch.Deliveries, 50+i) {
				results, err := sink.Deliver(t.Context(), &plugin.SinkBatch{Deliveries: part})
				assert.NoError(t, err)
				for _, r := range results {
					assert.Empty(t, r.Reason)
					if r.Status == plugin.StatusDelivered {
						delivered.Add(1)
					}
				}
			}
		})
	}
	close(start)
	owners.Wait()
	require.Equal(t, "1000|1000", db.SQL(`SELECT count(*), count(DISTINCT ce_id) FROM eight`))
	require.EqualValues(t, 1000, delivered.Load())
}

func testFencing(t *testing.T, db *pgtest.Server) {
	config := suite.Map{"table": "fenced"}
	old, first := openSink(t, db, 1, config), suite.Batch(1, "{}")
	require.Equal(t, "delivered", suite.Deliver(t, old, first))
	owner, later := openSink(t, db, 2, config), suite.Batch(pruneThreshold, "{}")
	require.Equal(t, "delivered", suite.Deliver(t, owner, later))
	later.SettledBelow = pruneThreshold
	require.Equal(t, "already_there", suite.Deliver(t, owner, later))
	require.Equal(t, "10000", db.SQL(`SELECT seq FROM penstock_marks JOIN penstock_owners USING (emitter) WHERE epoch = 2`))
	require.Equal(t, "transient", suite.Deliver(t, old, first))
	require.Equal(t, "2", db.SQL(`SELECT count(*) FROM fenced`))

	// Each election makes the marks jump, and one DELETE must get past all such gaps.
	const election = 1 << 40
	for _, mark := range []int{election, 2 * election} {
		require.Equal(t, "delivered", suite.Deliver(t, owner, suite.Batch(mark, "{}")))
	}
	last := suite.Batch(3*election, "{}")
	last.SettledBelow = 3 * election
	require.Equal(t, "delivered", suite.Deliver(t, owner, last))
	require.Equal(t, "1", db.SQL(`SELECT count(*) FROM penstock_marks JOIN penstock_owners USING (emitter) WHERE epoch = 2`))

	later.Job = "again"
	require.Equal(t, "delivered", suite.Deliver(t, owner, later))
	require.Equal(t, "already_there", suite.Deliver(t, owner, later))
}

func testEarlyRows(t *testing.T, db *pgtest.Server) {
	sink := openSink(t, db, 1, suite.Map{"table": "children"})
	db.SQL(`CREATE TABLE parents (id text PRIMARY KEY); INSERT INTO parents VALUES ('1'), ('3');
		ALTER TABLE children ADD FOREIGN KEY (ce_id) REFERENCES parents`)
	batch := suite.Batch(1, "1", "2", "3")

	batch.Ordered = true
	require.Equal(t, "delivered transient transient", suite.Deliver(t, sink, batch), "no event overtakes it")
	batch.Ordered = false
	require.Equal(t, "already_there transient delivered", suite.Deliver(t, sink, batch), "it holds up no other")

	db.SQL(`INSERT INTO parents VALUES ('2')`)
	require.Equal(t, "already_there delivered already_there", suite.Deliver(t, sink, batch))

	// The same holds for a row whose partition does not exist yet.
	db.SQL(`CREATE TABLE parted (LIKE children) PARTITION BY RANGE (ce_seq); DROP TABLE children; ALTER TABLE parted RENAME TO children`)
	require.Equal(t, "transient", suite.Deliver(t, sink, suite.Batch(4, "4")))
	db.SQL(`CREATE TABLE all_children PARTITION OF children DEFAULT`)
	require.Equal(t, "delivered", suite.Deliver(t, sink, suite.Batch(4, "4")))
}

func testBadRows(t *testing.T, db *pgtest.Server) {
	sink := openSink(t, db, 1, suite.Map{"table": "public.Bad rows"})
	db.SQL(`ALTER TABLE "Bad rows" ADD CONSTRAINT picky CHECK (ce_id <> '4')`)
	batch := suite.Batch(1, "1", `"\u0000"`, "3", "4", "5")
	batch.Ordered, batch.Parks = true, true
	require.Equal(t, "delivered poison transient transient transient", suite.Deliver(t, sink, batch))
	rest := suite.Batch(3, "3", "4", "5")
	rest.Ordered, rest.Parks = true, true
	require.Equal(t, "delivered permanent transient", suite.Deliver(t, sink, rest))
	batch.Parks = false
	require.Equal(t, "already_there poison already_there permanent delivered", suite.Deliver(t, sink, batch))
	db.SQL(`ALTER TABLE "Bad rows" DROP CONSTRAINT picky`)
	require.Equal(t, "delivered", suite.Deliver(t, sink, suite.Batch(4, "4")), "a rejected row leaves no mark")
	require.Equal(t, "1\n3\n4\n5", db.SQL(`SELECT ce_event->'data' FROM "Bad rows" ORDER BY ce_seq`))
}

func testSchemas(t *testing.T, db *pgtest.Server) {
	sink := openSink(t, db, 1, suite.Map{"table": "typed"})
	prepare := func(version string, types suite.Map) error {
		return sink.Prepare(t.Context(), &plugin.SchemaVersion{DataSchema: version, JsonSchema: suite.JSON(t, suite.Schema(types))})
	}
	require.NoError(t, prepare("", suite.Map{"n": "integer"}))
	require.Equal(t, "delivered poison", suite.Deliver(t, sink, suite.Batch(1, `{"n": 9007199254740993}`, `{"n": 1.5}`)))
	require.NoError(t, prepare("v2", suite.Map{"n": "number", `a"b`: "string", "tags": "array"}))
	require.NoError(t, prepare("", suite.Map{"n": "integer"}), "an older version may follow")

	err := prepare("v3", suite.Map{"added": "string", "n": "boolean"})
	require.ErrorContains(t, err, `column "n" of typed: it has the type numeric, and the schema needs boolean`)
	require.Equal(t, plugin.ClassPermanent, plugin.ClassOf(err))
	require.Empty(t, db.SQL(`SELECT attname FROM pg_attribute WHERE attname = 'added'`))

	batch := suite.Batch(3, `{"n": 1.5, "a\"b": "\\N\t\r\n\\.", "tags": [1]}`, `{"n": 4, "a\"b": 0}`)
	batch.Deliveries[0].Event.DataSchema = "v2"
	require.Equal(t, "delivered delivered", suite.Deliver(t, sink, batch))
	require.Equal(t, "9007199254740993||\n1.5|\\N\t\r\n\\.|[1]\n4||", db.SQL(`SELECT n, "a""b", tags FROM typed ORDER BY ce_seq`))
}

func TestNoNameOfAPropertyKeepsEventsFromTheTable(t *testing.T) {
	systems.Only(t)
	db := pgtest.New(t)
	sink, long := openSink(t, db, 1, suite.Map{"table": "boxes"}), strings.Repeat("n", maxName+1)
	schema := suite.Schema(suite.Map{"xmin": "number", "xmax": "integer", "ctid": "string", "ce_id": "string", "": "string", long: "integer"})
	require.NoError(t, sink.Prepare(t.Context(), &plugin.SchemaVersion{JsonSchema: suite.JSON(t, schema)}))
	require.Equal(t, "delivered", suite.Deliver(t, sink, suite.Batch(1, `{"xmin": 1.5, "xmax": 2, "ctid": "c", "ce_id": "own", "`+long+`": 3}`)))
	require.Equal(t, "1.5|2|c|own|3", db.SQL(`SELECT ce_xmin, ce_xmax, ce_ctid, ce_event->'data'->>'ce_id', ce_event->'data'->>'`+long+`' FROM boxes`))
}

func testApply(t *testing.T, db *pgtest.Server) {
	h := replicate(t, db, "origin", `id bigint PRIMARY KEY, big text, n numeric, f float8, j jsonb, b bytea, at timestamptz,
		span interval, list int[], ok bool`)
	db.SQL(`ALTER TABLE origin ALTER big SET STORAGE EXTERNAL; CREATE TABLE mirror (LIKE origin INCLUDING ALL)`)
	sink := openSink(t, db, 1, suite.Map{"apply": suite.Map{"public.origin": "mirror"}})
	apply := func(sql string) string {
		db.SQL(sql)
		h.take(len(h.events) + 1)
		batch := suite.Batch(len(h.events), string(h.events[len(h.events)-1].Data))
		batch.Ordered = true
		return suite.Deliver(t, sink, batch)
	}
	for _, sql := range []string{
		`INSERT INTO origin VALUES (1, repeat('ü', 9000), 12345678901234567890.10, 'NaN', 'null', '\x00ff', now(), '-1 day 2s', '{1,NULL}', true)`,
		`UPDATE origin SET f = 0.1::float8 + 0.2`,
		`ALTER TABLE origin REPLICA IDENTITY FULL; UPDATE origin SET ok = NULL`,
		`ALTER TABLE origin REPLICA IDENTITY DEFAULT; UPDATE origin SET id = 9007199254740993`,
		`ALTER TABLE mirror ADD note text; ALTER TABLE origin ADD note text; INSERT INTO origin (id, note) VALUES (2, '')`,
		`DELETE FROM origin WHERE id = 2`,
		`TRUNCATE origin`,
		`INSERT INTO origin VALUES (3, repeat('x', 9000))`,
	} {
		require.Equal(t, "delivered", apply(sql), sql)
		require.Equal(t, db.SQL(`SELECT origin FROM origin ORDER BY id`), db.SQL(`SELECT mirror FROM mirror ORDER BY id`), sql)
	}
	require.Contains(t, string(h.events[1].Data), `"unchanged":["big"]`)
	require.Equal(t, 2, strings.Count(string(h.events[2].Data), `"big":"ü`), "a full identity supplies the unchanged value")
	require.Equal(t, h.events[0].OrderKey(), h.events[2].OrderKey())
	require.Equal(t, "permanent", apply(`DELETE FROM mirror; UPDATE origin SET n = 1`), "the change lacks a value for a missing row")

	forged := suite.Batch(100, `{"op": "truncate", "table": "public.penstock_marks"}`, `{}`)
	_, err := sink.Deliver(t.Context(), forged)
	require.ErrorContains(t, err, "order")
	forged.Ordered = true
	require.Equal(t, "permanent poison", suite.Deliver(t, sink, forged))
}

func TestSinkFollowsANewSearchPathAndKeepsItsMarks(t *testing.T) {
	systems.Only(t)
	db := pgtest.New(t)
	open := func(epoch uint64, schema string, config suite.Map) (plugin.Sink, error) {
		in := suite.Instance(t, pgtest.Config(db.Addr).With(config).With(suite.Map{"url": pgtest.URL(db.Addr) + "&search_path=" + schema}))
		in.Epoch = epoch
		sink, err := Sink{}.Open(t.Context(), in)
		if err == nil {
			t.Cleanup(func() { sink.Close() })
		}
		return sink, err
	}

	for name, config := range bothSinks {
		db.SQL(`DROP SCHEMA IF EXISTS trial, live CASCADE; CREATE SCHEMA trial; CREATE SCHEMA live; SET search_path = trial;` + createT)
		old, err := open(1, "trial", config)
		require.NoError(t, err)
		require.Equal(t, "delivered", suite.Deliver(t, old, inserts(1, 1)))

		// The event table is created in the new schema, but a target of apply must exist there.
		if name == "apply" {
			_, err := open(2, "live", config)
			require.ErrorContains(t, err, "live.t does not exist")
			db.SQL(`SET search_path = live;` + createT)
		}

		sink, err := open(2, "live", config)
		require.NoError(t, err)
		require.Equal(t, "already_there delivered", suite.Deliver(t, sink, inserts(1, 2)))
		require.Equal(t, "1", db.SQL(`SELECT count(*) FROM trial.t`), "no later event goes to the old schema")
		require.Equal(t, "1", db.SQL(`SELECT count(*) FROM live.t`))
	}
}
