package postgres

import (
	"math"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"penstock/connect/internal/pgtest"
	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
	"penstock/plugin"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestBadConfigurationsNameTheKey(t *testing.T) {
	good := suite.Map{"url": "postgres://app@db/app", "publication": "p", "slot": "s"}
	for want, bad := range map[string]suite.Map{
		"url must have the form":  {"url": "host=db"},
		"not contain a password":  {"url": "postgres://app:hunter2@db/app"},
		"parameter sslkey":        {"url": "postgres://db/app?sslkey=/etc/penstock/node.key"},
		"parameter passfile":      {"url": "postgres://db/app#?%70assfile=/x"},
		"either tls or":           {"url": "postgres://db/app?sslmode=disable", "tls": suite.Map{}},
		"either publication":      {"outbox": "o"},
		"slot must have":          {"slot": "a b"},
		"not a positive duration": {"heartbeat": "0s"},
		`unknown field "table"`:   {"table": "t"},
	} {
		_, err := Source{}.Describe(suite.Instance(t, good.With(bad)))
		require.ErrorContains(t, err, want)
		require.NotContains(t, err.Error(), "hunter2")
	}
}

func TestCheckpointKeepsItsFormatAndItsBound(t *testing.T) {
	const stored = `{"version":1,"stream":"s","lsn":1,"commit":2,"changes":3,"ids":[4],"xmins":[5]}`
	c, err := decodeCheckpoint([]byte(stored))
	require.NoError(t, err)
	require.Equal(t, checkpoint{Version: 1, Stream: "s", LSN: 1, Commit: 2, Changes: 3, IDs: []int64{4}, XMins: []int64{5}}, c)
	require.Equal(t, stored, string(c.encode()))

	c.IDs, c.XMins, c.Members = nil, nil, members{}
	for i := range uint32(maxMembers) {
		c.Members[math.MaxUint32-i] = math.MaxUint32
	}
	c.Snapshot = &progress{Running: slices.Repeat([]uint32{math.MaxUint32}, 1000)}
	c.Snapshot.After, c.Snapshot.Again = key{make([]byte, 1<<20)}, []key{{make([]byte, maxAgainBytes)}, {make([]byte, maxCursorBytes)}}
	require.Less(t, len(c.encode()), 63<<10)
	_, err = decodeCheckpoint([]byte(`{"version":2}`))
	require.Error(t, err)
}

// The cases share one server, because creating it takes longer than running them.
func TestAgainstPostgreSQL(t *testing.T) {
	systems.Only(t)
	db := pgtest.New(t)
	for name, test := range map[string]func(*testing.T, *pgtest.Server){
		"TLS is verified and a certificate logs in":   testTLS,
		"the check names each remedy":                 testCheck,
		"a large transaction resumes in its middle":   testLargeTransaction,
		"a quiet publication does not hold the WAL":   testHeartbeat,
		"a slot that has lost changes is rejected":    testLostSlot,
		"offsets alone resume at the same slot":       testOffsetsAlone,
		"the outbox takes a low id that commits late": testOutbox,
		"a huge change is kept in parts":              testHugeChange,
		"the outbox asks for few large rows":          testLargeOutboxRows,
		"eight owners leave each event once":          testEightOwners,
		"an old owner is fenced after pruning":        testFencing,
		"a bad row harms no other":                    testBadRows,
		"a row that arrives early is retried":         testEarlyRows,
		"schemas widen the table and lose nothing":    testSchemas,
		"applied changes make equal tables":           testApply,
	} {
		t.Run(name, func(t *testing.T) { test(t, db.For(t)) })
	}
}

func testTLS(t *testing.T, db *pgtest.Server) {
	login := func(user string, tls suite.Map) *plugin.Finding {
		config := pgtest.Config(db.Addr).With(suite.Map{"url": "postgres://" + user + "@" + db.Addr + "/app", "tls": tls, "table": "t"})
		return Sink{}.Check(t.Context(), suite.Instance(t, config))[0]
	}
	require.Empty(t, login("app", suite.Map{"ca": db.Cert}).Detail)
	require.Empty(t, login("certified", suite.Map{"ca": db.Cert, "cert": db.Cert, "key": db.Key}).Detail)
	require.Contains(t, login("certified", suite.Map{"ca": db.Cert}).Detail, "client certificate")
	require.Contains(t, login("app", suite.Map{}).Detail, "unknown authority", "no fallback to plaintext")
	require.Contains(t, login("app", suite.Map{"ca": db.Cert, "server_name": "other"}).Detail, "x509")
}

func TestTLSLogsInWithDirectNegotiation(t *testing.T) {
	systems.Only(t)
	db := pgtest.NewOfVersion(t, pgtest.Newest)
	config := pgtest.Config(db.Addr).With(suite.Map{
		"url": "postgres://app@" + db.Addr + "/app?sslnegotiation=direct", "tls": suite.Map{"ca": db.Cert}, "table": "t",
	})
	require.Empty(t, suite.Problems(t, Sink{}, config))
}

func testCheck(t *testing.T, db *pgtest.Server) {
	db.SQL(`CREATE TABLE keyless (id int); CREATE PUBLICATION keyless FOR TABLE keyless; RESET ROLE; CREATE USER weak PASSWORD 'weak'`)
	weak := suite.Map{"url": "postgres://weak@" + db.Addr + "/app", "password": "weak"}
	for want, config := range map[string]suite.Map{
		"ALTER ROLE weak REPLICATION":       {"publication": "keyless", "slot": "s"},
		"UPDATE and DELETE fail on keyless": {"publication": "keyless", "slot": "s"},
		"CREATE PUBLICATION missing":        {"publication": "missing", "slot": "s"},
		`column o.type does not exist`:      {"outbox": "keyless"},
		"GRANT DELETE ON keyless TO weak":   {"outbox": "keyless"},
	} {
		require.Contains(t, suite.Problems(t, Source{}, weak.With(config)), want)
	}
	require.Contains(t, suite.Problems(t, Sink{}, weak.With(suite.Map{"table": "new"})), "GRANT CREATE ON SCHEMA public TO weak")
	require.Contains(t, suite.Problems(t, Sink{}, weak.With(suite.Map{"apply": suite.Map{"a.b": "keyless"}})), "GRANT INSERT ON keyless")
}

func TestKeywordsDisguisedAsAURLCannotNameTheNodesFiles(t *testing.T) {
	for _, url := range []string{"POSTGRES://db/a=b host=db sslrootcert=/node/ca", "postgres:a=b host=db sslrootcert=/node/ca"} {
		require.Contains(t, suite.Problems(t, Sink{}, suite.Map{"url": url, "table": "t"}), "url must have the form")
	}
}
