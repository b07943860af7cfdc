package test

import (
	"os/exec"
	"testing"

	"github.com/stretchr/testify/assert"

	"penstock/connect/internal/pgtest"
	"penstock/connect/internal/s3test"
	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
)

func TestPostgreSQLAndS3ConformToTheProtocol(t *testing.T) {
	systems.Only(t)
	conform := func(connector, role string, config suite.Map) {
		out, err := exec.CommandContext(t.Context(), suite.Binary(t, "penstock"), "connector", "conformance",
			suite.Binary(t, "penstock-connect"), connector, "--"+role, string(suite.JSON(t, config))).CombinedOutput()
		assert.NoError(t, err, "%v\n%s", config, out)
	}
	db, bucket := pgtest.New(t), s3test.New(t)
	db.SQL(`CREATE TABLE outbox (id int PRIMARY KEY, type text, subject text, data jsonb);
		CREATE PUBLICATION p FOR TABLE outbox;
		SELECT pg_create_logical_replication_slot('s', 'pgoutput');
		INSERT INTO outbox SELECT generate_series(1, 10), 'test', 'a', '{}'`)
	conform("postgres", "source", pgtest.Config(db.Addr).With(suite.Map{"publication": "p", "slot": "s"}))
	conform("postgres", "source", pgtest.Config(db.Addr).With(suite.Map{"outbox": "outbox"}))
	conform("postgres", "sink", pgtest.Config(db.Addr).With(suite.Map{"table": "events"}))
	conform("s3", "sink", s3test.Config(bucket.Addr, "ndjson"))
	conform("s3", "sink", s3test.Config(bucket.Addr, "parquet"))
}
