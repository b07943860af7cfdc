package postgres

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"penstock/connect/internal/pgtest"
	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
)

// Every hundredth row has a note in TOAST storage. $1 is a key that may exist, and $2 a number that no row has.
var concurrentWrites = []string{
	`UPDATE items SET version = version + 1, code = $2 WHERE id = $1::bigint / 100 * 100`,
	`UPDATE items SET version = version + 1 WHERE id BETWEEN $1 AND $1::bigint + 20 AND $2::bigint <> 0`,
	`UPDATE items SET id = -$2::bigint WHERE id = $1::bigint / 100 * 100`,
	`UPDATE items SET id = $2 WHERE id = $1`,
	`WITH old AS (DELETE FROM items WHERE id = $1 RETURNING code) INSERT INTO items SELECT -$2::bigint, code, 0, 'takes the code' FROM old`,
	`DELETE FROM items WHERE id = $1 AND $2::bigint <> 0`,
}

// keepWriting writes until stop is called, which returns the number of transactions. It outlasts crashes of the server.
func keepWriting(t *testing.T, db *pgtest.Server, rows int) (stop func() int64) {
	ctx, cancel := context.WithCancel(t.Context())
	var writers sync.WaitGroup
	var unused, committed atomic.Int64
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	for i := range uint64(2) {
		random := rand.New(rand.NewPCG(seed, i))
		writers.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
				conn, err := pgx.Connect(ctx, db.AdminURL("app"))
				for ; err == nil && ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
					sql := concurrentWrites[random.IntN(len(concurrentWrites))]
					if _, err = conn.Exec(context.Background(), sql, random.IntN(rows), int64(rows)+unused.Add(1)); err == nil {
						committed.Add(1)
					}
				}
				if conn != nil {
					_ = conn.Close(context.Background())
				}
			}
		})
	}
	stop = func() int64 { cancel(); writers.Wait(); return committed.Load() }
	t.Cleanup(func() { stop() })
	return stop
}

var snapshotGauges = regexp.MustCompile(`snapshot_rows_sent (\S+)\s+in: snapshot_tables_left (\d+)`)

// waitForSnapshot waits for as long as source list shows progress.
func waitForSnapshot(t *testing.T, c *suite.Cluster) {
	for sent, left := "", ""; left != "0"; {
		suite.Eventually(t, "the snapshot", func() error {
			out, _ := c.Run("source", "list", "test")
			m := snapshotGauges.FindStringSubmatch(out)
			if m == nil || (m[1] == sent && m[2] != "0") {
				return errors.New(out)
			}
			sent, left = m[1], m[2]
			return nil
		})
		time.Sleep(200 * time.Millisecond)
	}
}

func TestTableIsCopiedUnderWritesAndKills(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	rows := 30_000
	if systems.Full() {
		rows = 1_000_000
	}
	const table = `CREATE TABLE items (id bigint PRIMARY KEY, code bigint UNIQUE, version int, note text);
		ALTER TABLE items ALTER note SET STORAGE EXTERNAL;`
	source, target, c := pgtest.NewOfVersion(t, pgtest.Newest), pgtest.New(t), suite.StartCluster(t)
	source.SQL(table + fmt.Sprintf(`CREATE PUBLICATION p FOR TABLE items;
		INSERT INTO items SELECT n, n, 0, repeat(md5(n::text), CASE n %% 100 WHEN 0 THEN 100 ELSE 1 END) FROM generate_series(1, %d) n`, rows))
	target.SQL(table)
	stop, began := keepWriting(t, source, rows), time.Now()
	c.Apply(suite.Map{
		"order":    "total",
		"sources":  []suite.Map{c.Source("postgres", pgtest.Config(source.Addr).With(withSnapshot("p")))},
		"emitters": []suite.Map{c.Emitter("postgres", pgtest.Config(target.Addr).With(suite.Map{"apply": suite.Map{"public.items": "items"}}))},
	})

	faults := []func(){c.KillConnectors, func() { source.Stop(); source.Start() }, func() { c.KillSourceOwner(func() {}) }}
	for tenth := 1; tenth < 10; tenth++ {
		ledger := c.WaitAccepted(0)
		for ledger.Accepted < tenth*rows/10 { // in steps, because each wait has a limit
			ledger = c.WaitAccepted(ledger.Accepted + 1000)
		}
		memory := c.PeakMemory()
		t.Logf("%d events after %.0f s; the largest connector has had %d MiB", ledger.Accepted, time.Since(began).Seconds(), memory)
		if systems.Full() {
			require.Less(t, memory, 150)
		}
		if tenth <= len(faults) {
			faults[tenth-1]()
		}
	}
	waitForSnapshot(t, c)
	writes := stop()
	source.SQL(`INSERT INTO items VALUES (0, 0, 0, 'the last')`)
	for delivered := 0; target.SQL(`SELECT count(*) FROM items WHERE id = 0`) == "0"; time.Sleep(200 * time.Millisecond) {
		c.WaitFor("the copy", func(l suite.Ledger) bool {
			moved := l.Emitters[0].Delivered > delivered || l.Emitters[0].Pending == 0
			delivered = l.Emitters[0].Delivered
			return moved
		})
	}
	const all = `SELECT id, code, version, md5(note) FROM items ORDER BY id`
	want, got := strings.Fields(source.SQL(all)), strings.Fields(target.SQL(all))
	for i := range min(len(want), len(got)) {
		require.Equal(t, want[i], got[i])
	}
	require.Equal(t, len(want), len(got))
	require.Greater(t, writes, int64(100))
	out, _ := c.Run("source", "list", "test")
	t.Logf("%d equal rows after %d writes and %.0f s; %d MiB\n%s", len(got), writes, time.Since(began).Seconds(), c.PeakMemory(), out)
}
