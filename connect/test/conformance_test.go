package test

import (
	"testing"

	"penstock/connect/internal/pgtest"
	"penstock/connect/internal/s3test"
	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
)

func TestPostgreSQLAndS3ConformToTheProtocol(t *testing.T) {
	systems.Only(t)
	db, bucket := pgtest.New(t), s3test.New(t)
	db.SQL(`CREATE TABLE outbox (id int PRIMARY KEY, type text, subject text, data jsonb);
		CREATE PUBLICATION p FOR TABLE outbox;
		SELECT pg_create_logical_replication_slot('s', 'pgoutput');
		INSERT INTO outbox SELECT generate_series(1, 10), 'test', 'a', '{}'`)
	suite.Conform(t, "postgres", "source", pgtest.Config(db.Addr).With(suite.Map{"publication": "p", "slot": "s"}))
	suite.Conform(t, "postgres", "source", pgtest.Config(db.Addr).With(suite.Map{"outbox": "outbox"}))
	suite.Conform(t, "postgres", "sink", pgtest.Config(db.Addr).With(suite.Map{"table": "events"}))
	suite.Conform(t, "s3", "sink", s3test.Config(bucket.Addr, "ndjson"))
	suite.Conform(t, "s3", "sink", s3test.Config(bucket.Addr, "parquet"))
}
