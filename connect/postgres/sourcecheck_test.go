package postgres

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/connect/internal/pgtest"
	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
)

// requireFailure runs the source until it fails.
func (h *host) requireFailure(want string) {
	h.t.Helper()
	var err error
	for i := 0; i < 60 && err == nil; i++ {
		err = h.try()
	}
	require.ErrorContains(h.t, err, want)
}

func TestOutboxFailsIfItsStatementsMissRows(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	db := pgtest.New(t)
	const secure = `ALTER TABLE outbox ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;`
	config := pgtest.Config(db.Addr).With(suite.Map{"outbox": "outbox"})
	for _, c := range []struct{ harm, want string }{
		{secure, "BYPASSRLS"},
		{secure + `CREATE POLICY some_rows ON outbox USING (id > 1)`, "BYPASSRLS"},
		{secure + `CREATE POLICY no_delete ON outbox FOR SELECT USING (true)`, "BYPASSRLS"},
		{secure + `CREATE POLICY a ON outbox USING (true); CREATE POLICY b ON outbox AS RESTRICTIVE USING (id > 1)`, "BYPASSRLS"},
		{`CREATE RULE keep AS ON DELETE TO outbox DO INSTEAD NOTHING`, "rule keep"},
		{`ALTER TABLE outbox SET UNLOGGED`, "SET LOGGED"},
	} {
		db.SQL(`DROP TABLE IF EXISTS outbox;` + createOutbox)
		h := newHost(t, db, config)
		db.SQL(c.harm)
		require.Contains(t, suite.Problems(t, Source{}, config), c.want)
		h.source.(*outbox).nextCheck = h.source.(*outbox).nextPoll
		h.requireFailure(c.want)
		require.ErrorContains(t, h.open(), c.want)
	}

	db.SQL(`DROP TABLE outbox;` + createOutbox + secure + `CREATE POLICY penstock ON outbox TO app USING (true);
		INSERT INTO outbox (data) VALUES ('{"n":1}')`)
	require.Empty(t, suite.Problems(t, Source{}, config))
	h := newHost(t, db, config)
	h.requireNumbers("1")
	db.SQL(`CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN UPDATE outbox SET subject = 1; RETURN NULL; END';
		CREATE TRIGGER keep BEFORE DELETE ON outbox FOR EACH ROW EXECUTE FUNCTION keep(); INSERT INTO outbox (data) VALUES ('{"n":2}')`)
	h.requireFailure("stay in the table")
	require.ErrorContains(t, h.open(), "stay in the table")
	db.SQL(`DROP TRIGGER keep ON outbox; INSERT INTO outbox (data) VALUES ('{"n":3}')`)
	h.requireNumbers("1 2 3")
}

func TestCheckFailsWhereTheSourceCannotStart(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	db := pgtest.NewOfVersion(t, pgtest.Newest)
	db.SQL(`CREATE TABLE t (n int PRIMARY KEY); CREATE PUBLICATION p FOR TABLE t;` + createOutbox)
	config := func(addr string) suite.Map {
		return pgtest.Config(addr).With(suite.Map{"publication": "p", "slot": "s"})
	}
	require.Empty(t, suite.Problems(t, Source{}, config(db.Addr)))
	require.Contains(t, suite.Problems(t, Source{}, config(db.NewPooler().Addr)), "not a pooler's")

	standby := db.NewStandby()
	for _, config := range []suite.Map{config(standby.Addr), pgtest.Config(standby.Addr).With(suite.Map{"outbox": "outbox"})} {
		require.Contains(t, suite.Problems(t, Source{}, config), "is a standby")
		require.ErrorContains(t, (&host{t: t, instance: suite.Instance(t, config)}).open(), "is a standby")
	}
	require.Empty(t, standby.SQL(`TABLE pg_replication_slots`))
}

func TestOutboxBehindAPoolerIgnoresAnotherClientsSearchPath(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	db := pgtest.New(t)
	db.SQL(createOutbox + `INSERT INTO outbox (data) VALUES ('{"n":1}');
		CREATE SCHEMA other; SET search_path = other;` + createOutbox + `INSERT INTO outbox (data) VALUES ('{"n":7}')`)
	address := pgtest.Config(db.NewPooler().Addr)
	h := newHost(t, db, address.With(suite.Map{"outbox": "outbox"}))
	h.requireNumbers("1")
	_, err := h.source.(*outbox).pool.Exec(t.Context(), `SET search_path = other`)
	require.NoError(t, err)
	db.SQL(`INSERT INTO outbox (data) VALUES ('{"n":2}')`)
	h.restart()
	h.requireNumbers("1 2")
	require.Equal(t, "0|1", db.SQL(`SELECT (SELECT count(*) FROM outbox), count(*) FROM other.outbox`))
}

func TestOutboxRowWithoutAFormInUTF8IsPoison(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	db := pgtest.New(t)
	for _, encoding := range []string{"SQL_ASCII", "WIN1252"} {
		db.SQL(`RESET ROLE; CREATE DATABASE "` + encoding + `" OWNER app TEMPLATE template0 ENCODING '` + encoding + "';\n\\c " + encoding + "\n" +
			`SET ROLE app;` + createOutbox + `INSERT INTO outbox (data) VALUES (E'"\x81"'), ('2')`)
		h := newHost(t, db, suite.Map{"url": "postgres://app@" + db.Addr + "/" + encoding, "outbox": "outbox"})
		records := h.read().Records
		require.Equal(t, "\"\x81\"", string(records[0].Event.Data))
		require.Contains(t, records[0].Poison, "UTF-8")
		require.Equal(t, "2", string(records[1].Event.Data))
	}
}
