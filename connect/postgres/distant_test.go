package postgres

import (
	"testing"

	"penstock/connect/internal/pgtest"
	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
)

func distantSink(t testing.TB, db *pgtest.Server, more suite.Map, order string) suite.Distant {
	proxy := suite.NewProxy(t, db.Addr)
	proxy.Delay(suite.RoundTrip)
	return suite.Distant{Connector: "postgres", Config: pgtest.Config(proxy.Addr).With(more), Semantics: "exactly-once", Order: order}
}

func TestTheSinkTakesABacklogToADistantServerInFewTransactions(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	distantSink(t, pgtest.New(t), suite.Map{"table": "events"}, "key").DrainsInFewAttempts(t)
}

func BenchmarkDistantPostgreSQL(b *testing.B) {
	for _, order := range []string{"none", "key", "total"} {
		b.Run(order, func(b *testing.B) { distantSink(b, pgtest.New(b), suite.Map{"table": "events"}, order).Benchmark(b) })
	}
	b.Run("total,apply", func(b *testing.B) {
		db := pgtest.New(b)
		db.SQL("CREATE TABLE t (id int PRIMARY KEY)")
		sink := distantSink(b, db, suite.Map{"apply": suite.Map{"public.t": "t"}}, "total")
		sink.Event = func(n int) suite.Map {
			return suite.Event(n).With(suite.Map{keyExtension: `["id"]`, "data": suite.Map{"op": "insert", "table": "public.t", "after": suite.Map{"id": n}}})
		}
		sink.Benchmark(b)
	})
}
