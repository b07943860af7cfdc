package postgres

import (
	"encoding/json"
	"errors"
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"penstock/connect/internal/pgtest"
	"penstock/connect/internal/suite"
	"penstock/plugin"
)

// host plays the node for one source.
type host struct {
	t          *testing.T
	instance   *plugin.Instance
	source     plugin.Source
	checkpoint []byte
	offsets    []*plugin.Offset
	skip       bool
	events     []*plugin.Event
}

func newHost(t *testing.T, db *pgtest.Server, config suite.Map) *host {
	h := &host{t: t, instance: suite.Instance(t, pgtest.Config(db.Addr).With(config))}
	t.Cleanup(h.close)
	require.NoError(t, h.open())
	return h
}

// replicate creates a table, and reads it through a publication and a slot of the same name.
func replicate(t *testing.T, db *pgtest.Server, table, columns string) *host {
	db.SQL(fmt.Sprintf(`CREATE TABLE %[1]s (%s); CREATE PUBLICATION %[1]s FOR TABLE %[1]s`, table, columns))
	return newHost(t, db, suite.Map{"publication": table, "slot": table, "heartbeat": "100ms"})
}

func (h *host) open() error {
	source, err := Source{}.Open(h.t.Context(), &plugin.OpenSourceRequest{
		Instance:   h.instance,
		Checkpoint: h.checkpoint,
		Offsets:    h.offsets,
		SkipGap:    h.skip,
	})
	if err == nil {
		h.source = source
	}
	return err
}

func (h *host) close() {
	if h.source != nil {
		require.NoError(h.t, h.source.Close())
		h.source = nil
	}
}

func (h *host) restart() {
	h.close()
	suite.Eventually(h.t, "the source to open", h.open)
}

func (h *host) read() *plugin.SourceBatch {
	batch, err := h.source.Read(h.t.Context(), &plugin.ReadRequest{MaxRecords: 1000, MaxBytes: 1 << 20, MaxWaitMs: 200})
	require.NoError(h.t, err)
	require.LessOrEqual(h.t, len(batch.GetRecords()), 1000)
	return batch
}

func (h *host) commit(batch *plugin.SourceBatch) {
	if len(h.offsets) > 0 {
		require.GreaterOrEqual(h.t, batch.Offsets[0].Position, h.offsets[0].Position)
	}
	h.checkpoint, h.offsets, h.skip = batch.Checkpoint, batch.Offsets, false
	for _, r := range batch.Records {
		h.events = append(h.events, r.Event)
	}
}

// runUntil reads, commits and acknowledges.
func (h *host) runUntil(done func() bool) {
	h.t.Helper()
	suite.Eventually(h.t, "the source", func() error {
		if batch := h.read(); batch != nil {
			h.commit(batch)
			require.NoError(h.t, h.source.Ack(h.t.Context(), &plugin.AckRequest{Checkpoint: batch.Checkpoint}))
		}
		if !done() {
			return fmt.Errorf("%d events, checkpoint %s", len(h.events), h.checkpoint)
		}
		return nil
	})
}

func (h *host) take(total int) { h.runUntil(func() bool { return len(h.events) >= total }) }

func testLargeTransaction(t *testing.T, db *pgtest.Server) {
	const rows = 4500
	h := replicate(t, db, "large", "n int PRIMARY KEY")
	db.SQL(fmt.Sprintf(`INSERT INTO large SELECT generate_series(0, %d); INSERT INTO large VALUES (%d)`, rows-2, rows-1))
	for len(h.events) < rows {
		h.take(len(h.events) + 1)
		h.read() // these batches are never committed
		h.read()
		h.restart()
	}
	ids := map[string]bool{}
	for n, e := range h.events {
		require.Equal(t, fmt.Sprintf(`{"op":"insert","table":"public.large","after":{"n":%d}}`, n), string(e.Data))
		ids[e.Id] = true
	}
	require.Equal(t, rows, len(ids))
}

func testHeartbeat(t *testing.T, db *pgtest.Server) {
	const mebibyte = 1 << 20
	h := replicate(t, db, "quiet", "n int PRIMARY KEY")
	db.SQL(`CREATE TABLE busy AS SELECT repeat('x', 1000) FROM generate_series(1, 5000)`)
	suite.Eventually(t, "the lag to show while nothing is read", func() error {
		if lag := plugin.Gauges()["slot_lag_bytes"]; lag < 4*mebibyte {
			return fmt.Errorf("it is %v", lag)
		}
		return nil
	})
	h.runUntil(func() bool {
		db.SQL(`RESET ROLE; CHECKPOINT`) // the server frees WAL only up to a record that it otherwise writes every 15 s
		return plugin.Gauges()["slot_lag_bytes"] < mebibyte && plugin.Gauges()["slot_retained_bytes"] < mebibyte
	})
	require.Empty(t, h.events)
}

func testLostSlot(t *testing.T, db *pgtest.Server) {
	h := replicate(t, db, "lost", "n int PRIMARY KEY")
	h.runUntil(func() bool { return h.checkpoint != nil })
	h.close()
	suite.Eventually(t, "the cleanup", func() error { return Source{}.Cleanup(t.Context(), h.instance) })
	h.requireGap("slot lost does not exist")
	db.SQL(`INSERT INTO lost VALUES (1); SELECT pg_create_logical_replication_slot('lost', 'pgoutput')`)
	h.requireGap("the slot was created again")
}

func testOffsetsAlone(t *testing.T, db *pgtest.Server) {
	h := replicate(t, db, "moved", "n int PRIMARY KEY")
	db.SQL(`INSERT INTO moved VALUES (1)`)
	suite.Eventually(t, "a change that is committed but not acknowledged", func() error {
		if batch := h.read(); len(batch.GetRecords()) > 0 {
			h.commit(batch)
			return nil
		}
		return errors.New("none yet")
	})
	db.SQL(`INSERT INTO moved VALUES (2)`)
	h.checkpoint = nil
	h.restart()
	h.take(3)
	require.Equal(t, h.events[0].Source+h.events[0].Id, h.events[1].Source+h.events[1].Id)
	require.Contains(t, string(h.events[2].Data), `{"n":2}`)

	h.close()
	suite.Eventually(t, "the cleanup", func() error { return Source{}.Cleanup(t.Context(), h.instance) })
	h.checkpoint = nil
	h.requireGap("slot moved does not exist")
}

const createOutbox = `CREATE TABLE outbox (id bigserial PRIMARY KEY, type text DEFAULT 'test', subject text, data text);`

func testOutbox(t *testing.T, db *pgtest.Server) {
	db.SQL(createOutbox)
	slow, err := pgx.Connect(t.Context(), db.AdminURL("app"))
	require.NoError(t, err)
	defer slow.Close(t.Context())
	_, err = slow.Exec(t.Context(), `BEGIN; INSERT INTO outbox (data) VALUES ('1')`)
	require.NoError(t, err)
	db.SQL(`INSERT INTO outbox (data) VALUES ('2')`)

	h := newHost(t, db, suite.Map{"outbox": "outbox"})
	h.commit(h.read())
	require.Nil(t, h.read(), "reading ahead must not return the row again")
	_, err = slow.Exec(t.Context(), `COMMIT`)
	require.NoError(t, err)
	h.commit(h.read())
	h.restart() // both acknowledgements are lost
	require.Nil(t, h.read())

	db.SQL(`TRUNCATE outbox RESTART IDENTITY; INSERT INTO outbox (data) VALUES ('3')`)
	h.restart() // the checkpoint names another row with the same id
	h.take(3)
	require.Equal(t, "213", fmt.Sprintf("%s%s%s", h.events[0].Data, h.events[1].Data, h.events[2].Data))
	require.NotEqual(t, h.events[1].Id, h.events[2].Id)
	require.Equal(t, "0", db.SQL(`SELECT count(*) FROM outbox`))

	db.SQL(`INSERT INTO outbox (data) SELECT generate_series(1, 2001)`)
	require.Len(t, append(h.read().Records, h.read().Records...), maxOutboxRows)
	require.Nil(t, h.read(), "the checkpoint has no space for another row")

	db.SQL(`TRUNCATE outbox; INSERT INTO outbox (id, data) SELECT 9e18 + generate_series(1, 2000), '1'`)
	h.restart()
	h.read()
	require.Less(t, len(h.read().Checkpoint), maxOutboxBytes, "long ids take more space")
}

func testHugeChange(t *testing.T, db *pgtest.Server) {
	const size, parts = 65 << 20, 17
	h := replicate(t, db, "huge", "n int PRIMARY KEY, text text")
	db.SQL(fmt.Sprintf(`INSERT INTO huge VALUES (1, repeat('x', %d)), (2, 'small')`, size))
	h.take(1)
	require.LessOrEqual(t, len(h.events[0].Data), maxRecordBytes)
	h.restart()
	h.take(1 + parts + 1)
	require.Equal(t, h.events[0].Id, h.events[1].Id, "the resent part is a duplicate")
	var whole []byte
	for _, e := range h.events[1 : 1+parts] {
		whole = append(whole, e.Data...)
	}
	var change struct{ After struct{ Text string } }
	require.NoError(t, json.Unmarshal(whole, &change))
	require.Equal(t, size, len(change.After.Text))
	require.Regexp(t, "-2$", h.events[1+parts].Id, "the parts count as one change")
}

// Each read used to transfer the whole backlog, of which it kept one MiB.
func testLargeOutboxRows(t *testing.T, db *pgtest.Server) {
	const rows, size = 100, 200_000
	db.SQL(fmt.Sprintf(`CREATE TABLE wide (id bigserial PRIMARY KEY, type text, subject text, data text);
		INSERT INTO wide (data) SELECT '"' || repeat('x', %d) || '"' FROM generate_series(1, %d)`, size, rows))
	proxy := suite.NewProxy(t, db.Addr)
	newHost(t, db, pgtest.Config(proxy.Addr).With(suite.Map{"outbox": "wide"})).take(rows)
	require.Less(t, proxy.Responded.Load(), int64(3*rows*size))
}
