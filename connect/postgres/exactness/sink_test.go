package exactness

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/stretchr/testify/require"

	"penstock/connect/internal/pgtest"
	"penstock/connect/internal/suite"
	"penstock/connect/postgres"
	"penstock/plugin"
)

func inserts(first, n int) *plugin.SinkBatch {
	var data []string
	for id := first; id < first+n; id++ {
		data = append(data, fmt.Sprintf(`{"op": "insert", "table": "public.t", "after": {"id": %d}}`, id))
	}
	batch := suite.Batch(first, data...)
	batch.Ordered = true
	return batch
}

// sinks has the two sinks. Both write the table t.
var sinks = map[string]suite.Map{"table": {"table": "t"}, "apply": {"apply": suite.Map{"public.t": "t"}}}

// eachSink runs test with an empty table t.
func eachSink(t *testing.T, db *pgtest.Server, addr string, test func(t *testing.T, config suite.Map, s session)) {
	for name, config := range sinks {
		t.Run(name, func(t *testing.T) {
			s := connect(t, db, "app")
			s.run(`DROP TABLE IF EXISTS t, penstock_marks, penstock_owners CASCADE;
				CREATE TABLE t (id serial PRIMARY KEY, ce_seq bigint, ce_id text, ce_source text, ce_type text, ce_event jsonb)`)
			test(t, login(addr, "app", "app").With(config), s)
		})
	}
}

func TestSinksAndOutboxWorkBehindAPooler(t *testing.T) {
	db := server(t, pgtest.Oldest)
	pooler := db.NewPooler()
	eachSink(t, db, pooler.Addr, func(t *testing.T, config suite.Map, s session) {
		for i := 1; i <= 3; i++ { // each process meets the connection of the one before
			require.Empty(t, suite.Problems(t, postgres.Sink{}, config))
			sink, batch := suite.OpenSink(t, postgres.Sink{}, suite.Instance(t, config)), inserts(i*20_000, 2)
			batch.SettledBelow = batch.Deliveries[0].Seq
			require.Equal(t, "delivered delivered", suite.Deliver(t, sink, batch))
			require.Equal(t, "already_there already_there", suite.Deliver(t, sink, batch))
		}
		require.Equal(t, "6 2", s.run(`SELECT count(*), ' ', (SELECT count(*) FROM penstock_marks) FROM t`))
	})

	s, config := connect(t, db, "app"), login(pooler.Addr, "app", "app").With(suite.Map{"outbox": "outbox"})
	s.run(`CREATE TABLE outbox (id bigserial PRIMARY KEY, type text, subject text, data jsonb)`)
	for range 2 {
		s.run(`INSERT INTO outbox (type, data) VALUES ('t', '1')`)
		require.Empty(t, suite.Problems(t, postgres.Source{}, config))
		source, err := postgres.Source{}.Open(t.Context(), &plugin.OpenSourceRequest{Instance: suite.Instance(t, config)})
		require.NoError(t, err)
		_, err = (&pipe{t: t, source: source}).readUntil(func(*plugin.Record) bool { return true })
		require.NoError(t, errors.Join(err, source.Close()))
		require.Empty(t, s.run(`TABLE outbox`))
	}
}

func TestNoSearchPathMakesTheSinkWriteTwice(t *testing.T) {
	db := server(t, pgtest.Oldest)
	pooler := db.NewPooler()
	other, err := pgconn.Connect(t.Context(), "postgres://app@"+pooler.Addr+"/app?sslmode=disable&password="+url.PathEscape(pgtest.Password))
	require.NoError(t, err)
	defer other.Close(context.Background())
	eachSink(t, db, pooler.Addr, func(t *testing.T, config suite.Map, s session) {
		neighbour := session{t, other}
		neighbour.run(`DISCARD ALL`)
		s.run(`DROP SCHEMA IF EXISTS other, app CASCADE; CREATE SCHEMA other`)
		open := func() plugin.Sink { return suite.OpenSink(t, postgres.Sink{}, suite.Instance(t, config)) }
		first := open()
		require.Equal(t, "delivered", suite.Deliver(t, first, inserts(1, 1)))
		neighbour.run(`SET search_path = other; CREATE TEMPORARY TABLE t (LIKE public.t INCLUDING ALL)`)
		require.Equal(t, "already_there delivered", suite.Deliver(t, open(), inserts(1, 2)))
		require.Equal(t, "already_there delivered", suite.Deliver(t, first, inserts(2, 2)))

		// The default path begins with the schema of the role's name, as soon as that exists.
		s.run(`CREATE SCHEMA app; CREATE TABLE app.penstock_marks (LIKE public.penstock_marks INCLUDING ALL);
			CREATE TABLE app.penstock_owners (LIKE public.penstock_owners INCLUDING ALL)`)
		require.Equal(t, "already_there delivered", suite.Deliver(t, open(), inserts(3, 2)))
		require.Equal(t, "4", s.run(`SELECT count(*) FROM public.t`))
		s.run(`DROP SCHEMA app CASCADE`)
	})
}

func TestNoStatementOfTheSinkLosesItsEffectInSilence(t *testing.T) {
	db := server(t, pgtest.Oldest)
	connect(t, db, "app").run(createTypes)
	eachSink(t, db, db.Addr, func(t *testing.T, config suite.Map, s session) {
		in := suite.Instance(t, config)
		sink := suite.OpenSink(t, postgres.Sink{}, in)
		require.Equal(t, "delivered", suite.Deliver(t, sink, inserts(1, 1)))
		skipping := func(op, table string, test func()) {
			s.run(`CREATE TRIGGER skip BEFORE ` + op + ` ON ` + table + ` FOR EACH ROW EXECUTE FUNCTION skip()`)
			test()
			s.run(`DROP TRIGGER skip ON ` + table)
		}
		next := inserts(20_000, 1)
		skipping("INSERT", "t", func() { require.Equal(t, "permanent", suite.Deliver(t, sink, next)) })
		skipping("INSERT", "penstock_marks", func() { require.Equal(t, "transient", suite.Deliver(t, sink, next)) })
		skipping("DELETE", "penstock_marks", func() {
			next.SettledBelow = 20_000
			_, err := sink.Deliver(t.Context(), next)
			require.ErrorContains(t, err, "from its effect")
		})
		skipping("UPDATE", "penstock_owners", func() {
			_, err := postgres.Sink{}.Open(t.Context(), in)
			require.ErrorContains(t, err, "from its effect")
		})
		s.run(`ALTER TABLE penstock_owners ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY`)
		require.Equal(t, "auth", suite.Deliver(t, sink, next), "the policy would hide a later epoch")
		require.Contains(t, suite.Problems(t, postgres.Sink{}, config), "row-level security applies to penstock_owners")
	})
}

// With 80 ms for each of three round trips, full batches carry 4,000 events a second.
func TestAnAttemptTakesThreeRoundTripsForAnyNumberOfEvents(t *testing.T) {
	db := server(t, pgtest.Oldest)
	eachSink(t, db, db.Addr, func(t *testing.T, config suite.Map, s session) {
		addr, trips := countRoundTrips(t, db.Addr)
		in := suite.Instance(t, config.With(login(addr, "app", "app")))
		description, err := postgres.Sink{}.Describe(in)
		require.NoError(t, err)
		require.True(t, description.JoinsBatches)
		sink := suite.OpenSink(t, postgres.Sink{}, in)
		before := trips.Load()
		require.NotContains(t, suite.Deliver(t, sink, inserts(1, 1000)), "transient")
		require.LessOrEqual(t, trips.Load()-before, int64(4), "the pool may add a ping")
		require.Equal(t, "1000", s.run(`SELECT count(*) FROM t`))
	})
}

// countRoundTrips forwards connections to target, and counts the responses that end with ReadyForQuery. A client
// that does not pipeline waits for one after each statement.
func countRoundTrips(t *testing.T, target string) (addr string, trips *atomic.Int64) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { listener.Close() })
	trips = new(atomic.Int64)
	forward := func(client net.Conn) {
		defer client.Close()
		server, err := net.Dial("tcp", target)
		if err != nil {
			return
		}
		defer server.Close()
		go func() { _, _ = io.Copy(server, client) }()
		for responses := pgproto3.NewFrontend(server, nil); ; {
			message, err := responses.Receive()
			if err != nil {
				return
			}
			if _, ok := message.(*pgproto3.ReadyForQuery); ok {
				trips.Add(1)
			}
			encoded, _ := message.Encode(nil)
			_, _ = client.Write(encoded)
		}
	}
	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			go forward(client)
		}
	}()
	return listener.Addr().String(), trips
}
