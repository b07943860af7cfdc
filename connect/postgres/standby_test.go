package postgres

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/connect/internal/pgtest"
	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
	"penstock/plugin"
)

// bothSinks has the configurations of the two sinks. Both write the table t.
var bothSinks = map[string]suite.Map{"table": {"table": "t"}, "apply": {"apply": suite.Map{"public.t": "t"}}}

// createT creates a table that suits both sinks.
const createT = `CREATE TABLE t (id serial PRIMARY KEY, ce_seq bigint, ce_id text, ce_source text, ce_type text, ce_event jsonb);`

// inserts returns a batch of change events that insert the given number of rows into t.
func inserts(first, n int) *plugin.SinkBatch {
	var data []string
	for id := first; id < first+n; id++ {
		data = append(data, fmt.Sprintf(`{"op": "insert", "table": "public.t", "after": {"id": %d}}`, id))
	}

	batch := suite.Batch(first, data...)
	batch.Ordered = true
	return batch
}

// A commit that waits for a synchronous standby becomes visible when the wait is cancelled, so neither its success nor its
// marks say anything about the standby.
func TestSinkConfirmsNothingThatItsSynchronousStandbyLacks(t *testing.T) {
	systems.Only(t)
	for name, config := range bothSinks {
		t.Run(name, func(t *testing.T) {
			db := pgtest.New(t)
			db.SQL(createT + `ALTER ROLE app SET client_min_messages = error`)
			standby := db.NewStandby()
			db.SQL(`RESET ROLE; ALTER SYSTEM SET synchronous_standby_names = '*'; SELECT pg_reload_conf()`)
			db.WaitFor(`RESET ROLE; SELECT count(*) = 1 FROM pg_stat_replication WHERE sync_state = 'sync'`)

			sink := openSink(t, db, 1, config)
			require.Equal(t, "delivered", suite.Deliver(t, sink, inserts(1, 1)))
			standby.Stop()

			t.Run("when an administrator cancels the wait", func(t *testing.T) {
				for range 2 { // the second attempt finds the marks of the first
					attempt := make(chan []*plugin.Result, 1)
					go func() {
						results, _ := sink.Deliver(t.Context(), inserts(2, 1))
						attempt <- results
					}()

					suite.Eventually(t, "the end of the attempt", func() error {
						db.SQL(`RESET ROLE; SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'`)
						if len(attempt) == 0 {
							return errors.New("it is still running")
						}
						return nil
					})
					result := (<-attempt)[0]
					require.Equal(t, plugin.StatusFailed, result.Status)
					require.Equal(t, plugin.ClassTransient, result.Failure)
					require.Contains(t, result.Reason, "synchronous standby")
				}
			})

			t.Run("when the attempt times out", func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
				defer cancel()
				results, err := sink.Deliver(ctx, inserts(3, 3))
				require.NoError(t, err)
				for _, result := range results {
					require.Equal(t, plugin.StatusFailed, result.Status)
				}
			})

			standby.Start()
			require.NotContains(t, suite.Deliver(t, sink, inserts(2, 4)), "transient")

			db.Stop()
			standby.SQL(`RESET ROLE; SELECT pg_promote()`)
			require.Equal(t, "5", standby.SQL(`SELECT count(*) FROM t`))
		})
	}
}

func TestATriggersWarningDoesNotFailACommit(t *testing.T) {
	systems.Only(t)
	db := pgtest.New(t)
	db.SQL(createT + `CREATE FUNCTION warn() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE WARNING ''odd row''; RETURN NULL; END';
		CREATE CONSTRAINT TRIGGER warn AFTER INSERT ON t INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION warn()`)

	require.Equal(t, "delivered", suite.Deliver(t, openSink(t, db, 1, bothSinks["table"]), inserts(1, 1)))
}
