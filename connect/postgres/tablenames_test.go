package postgres

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/connect/internal/pgtest"
	"penstock/connect/internal/suite"
)

// migration has the scripts that are run one after another, with a comparison of the publication after each. They find the
// table s.t in the publication p, and the published table s.clock.
type migration struct {
	publish string
	steps   []string
}

const (
	byTable  = `TABLE s.t, s.clock`
	bySchema = `TABLES IN SCHEMA s`
	byAll    = `ALL TABLES`

	buildNew = `CREATE TABLE s.new (n int PRIMARY KEY);`
	swap     = `ALTER TABLE s.t RENAME TO old; ALTER TABLE s.new RENAME TO t;`
	recreate = `DROP TABLE s.t; CREATE TABLE s.t (n int PRIMARY KEY);`
	withdraw = `ALTER PUBLICATION p DROP TABLE s.t;`
	publish  = `ALTER PUBLICATION p ADD TABLE s.t;`

	buildStaging = `CREATE TABLE staging.t (n int PRIMARY KEY);`
	swapSchemas  = `ALTER TABLE s.clock SET SCHEMA staging;
		ALTER SCHEMA s RENAME TO x; ALTER SCHEMA staging RENAME TO s; ALTER SCHEMA x RENAME TO staging;`
	recreateSchema = `DROP SCHEMA s CASCADE; CREATE SCHEMA s; CREATE TABLE s.t (n int PRIMARY KEY); CREATE TABLE s.clock (n int);`
)

// begin starts a source, and runs all steps but the last while it reads.
func (m migration) begin(t *testing.T, db *pgtest.Server) (h *host, last string) {
	db.SQL(`RESET ROLE; SET client_min_messages = error; DROP PUBLICATION IF EXISTS p; DROP SCHEMA IF EXISTS s, staging CASCADE;
		CREATE SCHEMA s; CREATE SCHEMA staging; CREATE TABLE s.t (n int PRIMARY KEY); CREATE TABLE s.clock (n int);
		CREATE PUBLICATION p FOR ` + m.publish)
	h = newHost(t, db, suite.Map{"publication": "p", "slot": "p", "heartbeat": "20ms"})
	t.Cleanup(func() {
		h.pause(db, "p")
		db.SQL(`SELECT pg_drop_replication_slot('p')`)
	})

	h.tick(db, "")
	for _, step := range m.steps[:len(m.steps)-1] {
		h.tick(db, step)
	}
	return h, m.steps[len(m.steps)-1]
}

// tick runs a script, and requires that the source then reads another row. The restart makes it compare the publication.
func (h *host) tick(db *pgtest.Server, script string) {
	h.t.Helper()
	next := fmt.Sprint(len(h.events) + 1)
	db.SQL(`RESET ROLE; ` + script + `; INSERT INTO s.clock VALUES (` + next + `)`)
	h.close()
	h.requireNumbers(strings.TrimSpace(h.numbers() + " " + next))
}

func TestATableThatTakesAPublishedNameIsAGap(t *testing.T) {
	migrations := map[string]migration{
		"a swap":                     {byTable, []string{`BEGIN;` + buildNew + swap + `COMMIT`}},
		"a swap in steps":            {byTable, []string{buildNew, `ALTER TABLE s.t RENAME TO old`, `ALTER TABLE s.new RENAME TO t`}},
		"a swap that publishes":      {byTable, []string{`BEGIN;` + buildNew + swap + publish + `COMMIT`}},
		"a swap while withdrawn":     {byTable, []string{withdraw, buildNew + swap, publish}},
		"a recreation":               {byTable, []string{recreate}},
		"a swap among all tables":    {byAll, []string{`BEGIN;` + buildNew + swap + `COMMIT`}},
		"a move from another schema": {bySchema, []string{`CREATE TABLE staging.t (n int); DROP TABLE s.t; ALTER TABLE staging.t SET SCHEMA s`}},

		"a swap of schemas":                  {byTable, []string{buildStaging + swapSchemas}},
		"a swap of schemas among all tables": {byAll, []string{buildStaging + swapSchemas}},
		"a swap of schemas that publishes":   {bySchema, []string{buildStaging, swapSchemas + `ALTER PUBLICATION p SET TABLES IN SCHEMA s`}},
		"a schema that is published again":   {bySchema, []string{recreateSchema + `ALTER PUBLICATION p ADD TABLES IN SCHEMA s`}},
	}

	onEachVersion(t, func(t *testing.T, db *pgtest.Server) {
		for name, m := range migrations {
			t.Run(name, func(t *testing.T) {
				db := db.For(t)
				h, last := m.begin(t, db)
				db.SQL(`RESET ROLE; ` + last)

				h.requireGap("table s.t was replaced")
				h.requireGap("table s.t was replaced") // at the next start
				h.skipGap()
				h.tick(db, "")
			})
		}
	})
}

func TestAMigrationThatHidesNoChangeIsNoGap(t *testing.T) {
	migrations := map[string]migration{
		"a rename and back":             {byTable, []string{`ALTER TABLE s.t RENAME TO other`, `ALTER TABLE s.other RENAME TO t`}},
		"a rewrite and a drop":          {byTable, []string{`VACUUM FULL s.t; ALTER TABLE s.t ALTER n TYPE bigint`, `DROP TABLE s.t`}},
		"a swap after a withdrawal":     {byTable, []string{withdraw, buildNew + swap}},
		"the name in another schema":    {byTable, []string{`CREATE TABLE staging.t (n int)`}},
		"a recreation in its schema":    {bySchema, []string{recreate}},
		"a recreation among all tables": {byAll, []string{`BEGIN;` + recreate + `COMMIT`}},

		"a recreation before a grant":         {bySchema, []string{recreate + `GRANT USAGE ON SCHEMA s TO app`}},
		"a recreated schema among all tables": {byAll, []string{`BEGIN;` + recreateSchema + `COMMIT`}},
	}

	onEachVersion(t, func(t *testing.T, db *pgtest.Server) {
		for name, m := range migrations {
			t.Run(name, func(t *testing.T) {
				h, last := m.begin(t, db.For(t))
				h.tick(db.For(t), last)
			})
		}

		t.Run("a checkpoint of 0.3.0 resumes, and learns the names", func(t *testing.T) {
			db := db.For(t)
			h, last := migration{byTable, []string{buildNew + swap}}.begin(t, db)

			var fields map[string]json.RawMessage
			require.NoError(t, json.Unmarshal(h.checkpoint, &fields))
			delete(fields, "tables")
			h.checkpoint = suite.JSON(t, fields)
			h.tick(db, "")

			db.SQL(`RESET ROLE; ` + last)
			h.requireGap("table s.t was replaced")
		})
	})
}
