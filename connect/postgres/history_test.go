package postgres

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/stretchr/testify/require"

	"penstock/connect/internal/pgtest"
	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
	"penstock/plugin"
)

// requireGap runs the source, and opens it again after other errors, until it reports a gap. It commits every batch.
func (h *host) requireGap(want string) {
	h.t.Helper()
	suite.Eventually(h.t, "a gap", func() error {
		err := h.try()
		require.NotContains(h.t, strings.Fields(h.numbers()), "99", "the source has passed the gap")
		if !plugin.IsGap(err) {
			return fmt.Errorf("the source has read %q, with the error %v", h.numbers(), err)
		}
		require.ErrorContains(h.t, err, want)
		return nil
	})
}

// try commits one batch. After an error the source is closed.
func (h *host) try() error {
	if h.source == nil {
		return h.open()
	}
	batch, err := h.source.Read(h.t.Context(), &plugin.ReadRequest{MaxRecords: 1000, MaxBytes: 1 << 20, MaxWaitMs: 50})
	if err == nil && batch != nil {
		h.commit(batch)
		err = h.source.Ack(h.t.Context(), &plugin.AckRequest{Checkpoint: batch.Checkpoint})
	}
	if err != nil {
		h.close()
	}
	return err
}

// requireNumbers runs the source until it has read the last of the numbers, and requires exactly them, with distinct ids.
func (h *host) requireNumbers(want string) {
	h.t.Helper()
	suite.Eventually(h.t, "the rows "+want, func() error {
		err := h.try()
		require.False(h.t, plugin.IsGap(err), "%v", err)
		if !strings.HasSuffix(" "+h.numbers(), " "+want[strings.LastIndex(want, " ")+1:]) {
			return fmt.Errorf("the source has read %q, with the error %v", h.numbers(), err)
		}
		return nil
	})
	require.Equal(h.t, want, h.numbers())
	ids := map[string]bool{}
	for _, e := range h.events {
		require.False(h.t, ids[e.Id], "two events have the id %s", e.Id)
		ids[e.Id] = true
	}
}

var columnN = regexp.MustCompile(`"n":(\d+)`)

// numbers returns the column n of each event.
func (h *host) numbers() string {
	var all []string
	for _, e := range h.events {
		all = append(all, string(columnN.FindSubmatch(e.Data)[1]))
	}
	return strings.Join(all, " ")
}

// catchUp runs the source until its slot has passed all that the server has written.
func (h *host) catchUp(db *pgtest.Server, slot string) {
	end := db.SQL(`SELECT pg_current_wal_flush_lsn()`)
	h.runUntil(func() bool {
		return db.SQL(`SELECT confirmed_flush_lsn >= '`+end+`' FROM pg_replication_slots WHERE slot_name = '`+slot+`'`) == "t"
	})
}

// pause closes the source, and waits until the server has noticed it.
func (h *host) pause(db *pgtest.Server, slot string) {
	h.close()
	db.WaitFor(`SELECT NOT active FROM pg_replication_slots WHERE slot_name = '` + slot + `'`)
}

// skipGap accepts the loss, and returns when that is committed.
func (h *host) skipGap() {
	h.t.Helper()
	h.skip = true
	suite.Eventually(h.t, "the skip", func() error {
		if err := h.try(); h.skip {
			return errors.Join(errors.New("no batch yet"), err)
		}
		return nil
	})
}

func (h *host) moveTo(db *pgtest.Server, table string) {
	h.close()
	h.instance = suite.Instance(h.t, pgtest.Config(db.Addr).With(suite.Map{"publication": table, "slot": table, "heartbeat": "100ms"}))
}

// noise writes about n times 100 KB of WAL for a table that is not published.
func noise(n int) string {
	return fmt.Sprintf(`CREATE TABLE IF NOT EXISTS noise (x text); INSERT INTO noise SELECT repeat('x', 1000) FROM generate_series(1, %d);`, 100*n)
}

// onEachVersion runs test on both versions at once.
func onEachVersion(t *testing.T, test func(*testing.T, *pgtest.Server)) {
	systems.Only(t)
	t.Parallel()
	for _, version := range []int{pgtest.Oldest, pgtest.Newest} {
		t.Run(fmt.Sprint(version), func(t *testing.T) {
			t.Parallel()
			test(t, pgtest.NewOfVersion(t, version))
		})
	}
}

func TestSourceStopsWhereItsPublicationWasMissing(t *testing.T) {
	onEachVersion(t, func(t *testing.T, db *pgtest.Server) {
		db.SQL(`ALTER ROLE app SET client_min_messages = error`)
		for table, away := range map[string][2]string{
			"dropped": {`DROP PUBLICATION dropped`, `CREATE PUBLICATION dropped FOR TABLE dropped`},
			"renamed": {`ALTER PUBLICATION renamed RENAME TO other`, `ALTER PUBLICATION other RENAME TO renamed`},
			"removed": {`ALTER PUBLICATION removed DROP TABLE removed`, `ALTER PUBLICATION removed ADD TABLE removed`},
			"swapped": {
				`CREATE PUBLICATION empty; ALTER PUBLICATION swapped RENAME TO old; ALTER PUBLICATION empty RENAME TO swapped`,
				`ALTER PUBLICATION swapped ADD TABLE swapped`,
			},
		} {
			h := replicate(t, db, table, "n int PRIMARY KEY")
			db.SQL(`INSERT INTO ` + table + ` VALUES (1)`)
			h.requireNumbers("1")
			h.pause(db, table)
			db.SQL(fmt.Sprintf(`%s; INSERT INTO %[3]s VALUES (2); %[2]s; INSERT INTO %[3]s VALUES (99)`, away[0], away[1], table))
			h.requireGap("publication " + table)
			h.requireGap("publication " + table) // a retry changes nothing
			h.skipGap()
			db.SQL(`INSERT INTO ` + table + ` VALUES (4)`)
			h.requireNumbers("1 99 4")

			h.events = nil
			db.SQL(fmt.Sprintf(`ALTER PUBLICATION %[1]s RENAME TO later; INSERT INTO %[1]s VALUES (5); ALTER PUBLICATION later RENAME TO %[1]s`, table))
			h.requireGap("did not exist at") // the skip does not cover a later gap
		}

		db.SQL(`CREATE TABLE live (n int); CREATE PUBLICATION live FOR TABLE live`)
		h := newHost(t, db, suite.Map{"publication": "live", "slot": "live", "heartbeat": "1h"})
		db.SQL(`INSERT INTO live VALUES (1)`)
		h.requireNumbers("1")
		db.SQL(`ALTER PUBLICATION live DROP TABLE live; INSERT INTO live VALUES (2); ALTER PUBLICATION live ADD TABLE live; INSERT INTO live VALUES (99)`)
		h.requireGap("table live was removed and added again")
	})
}

// The steps are those of docs/reference/connectors.md#upgrading-postgresql.
func TestASkipAloneLosesNothingAfterPgUpgrade(t *testing.T) {
	onEachVersion(t, func(t *testing.T, db *pgtest.Server) {
		h := replicate(t, db, "kept", "n int PRIMARY KEY")
		db.SQL(`INSERT INTO kept VALUES (1)`)
		h.requireNumbers("1")
		h.catchUp(db, "kept")
		h.pause(db, "kept")
		keepsSlots := db.Version >= 17
		db = db.Upgrade()
		if keepsSlots {
			db.SQL(`INSERT INTO kept VALUES (2)`)
		}
		h.requireGap("after pg_upgrade, a skip alone is enough")
		h.skipGap()
		if !keepsSlots {
			db.SQL(`INSERT INTO kept VALUES (2)`)
		}
		db.SQL(`INSERT INTO kept VALUES (3)`)
		h.requireNumbers("1 2 3")
	})
}

func TestADiskThatWasSetBackIsAGap(t *testing.T) {
	onEachVersion(t, func(t *testing.T, db *pgtest.Server) {
		quiet, busy, half := replicate(t, db, "quiet", "n int"), replicate(t, db, "busy", "n int"), replicate(t, db, "half", "n int")
		db.SQL(`INSERT INTO quiet VALUES (1); INSERT INTO busy VALUES (1)`)
		quiet.requireNumbers("1")
		busy.requireNumbers("1")
		setBack := db.CopyDisk()
		db.SQL(noise(5) + `INSERT INTO busy VALUES (2); INSERT INTO half SELECT generate_series(1000, 2500)`)
		for _, h := range []*host{quiet, busy, half} {
			h.restart()
		}
		quiet.catchUp(db, "quiet")
		busy.requireNumbers("1 2")
		half.take(1)
		require.Less(t, len(half.events), 1501, "the checkpoint is inside the transaction")

		setBack()
		busy.requireGap("lacks the last transaction")
		db.SQL(`INSERT INTO quiet VALUES (2); INSERT INTO busy VALUES (3);` + noise(20) +
			`INSERT INTO quiet VALUES (3); INSERT INTO busy VALUES (99); INSERT INTO half VALUES (99)`)
		quiet.close()
		quiet.requireNumbers("1 2 3") // the server has lost nothing that the channel has
		busy.requireGap("lacks the last transaction")
		half.close()
		half.requireGap("lacks the last transaction")
		busy.skipGap()
		busy.restart()
		busy.runUntil(func() bool { return strings.HasSuffix(busy.numbers(), "99") })
		require.Regexp(t, "^1 2( 1)? 3 99$", busy.numbers(), "a skip may resend the changes since the slot's position")
		require.Contains(t, busy.events[len(busy.events)-1].Id, "@", "the old history may have used the same LSN")
	})
}

func beginAt(lsn pglogrepl.LSN, xid uint32, at time.Time) *pglogrepl.BeginMessage {
	return &pglogrepl.BeginMessage{FinalLSN: lsn, Xid: xid, CommitTime: at}
}

func TestTransactionOfAnotherHistoryAtTheSameLSNIsNotTakenForTheLastOne(t *testing.T) {
	begin := beginAt(100, 7, time.UnixMicro(5))
	for _, other := range []struct {
		xid    uint32
		micros int64
	}{{8, 5}, {7, 6}} {
		s := &stream{replaying: true}
		s.at.pass(begin, 3)
		require.ErrorIs(t, s.recognise(beginAt(100, other.xid, time.UnixMicro(other.micros))), errDiverged)
		require.NoError(t, s.recognise(begin))
	}
}

// awaitSyncedSlots waits until the standby has all of the server's WAL, and a copy of the slot of each host.
func awaitSyncedSlots(t *testing.T, db, standby *pgtest.Server, bySlot map[string]*host) {
	suite.Eventually(t, "the standby's copies of the slots", func() error {
		db.SQL(`RESET ROLE; SELECT pg_log_standby_snapshot()`)
		for slot, h := range bySlot {
			h.catchUp(db, slot)
		}
		awaitReplay(db, standby)

		const synced = `SELECT count(*) FROM pg_replication_slots WHERE synced AND NOT temporary`
		if n := standby.SQL(`RESET ROLE; SELECT pg_sync_replication_slots();` + synced); !strings.HasSuffix(n, fmt.Sprint(len(bySlot))) {
			return errors.New(n)
		}
		return nil
	})
}

func awaitReplay(db, standby *pgtest.Server) {
	standby.WaitFor(`SELECT pg_last_wal_replay_lsn() >= '` + db.SQL(`SELECT pg_current_wal_flush_lsn()`) + `'`)
}

// peekIDs opens the source again, and returns the source and id of its next n events without committing them.
func (h *host) peekIDs(n int) (ids []string) {
	h.restart()
	suite.Eventually(h.t, "the changes", func() error {
		for _, r := range h.read().GetRecords() {
			ids = append(ids, r.Event.Source+" "+r.Event.Id)
		}
		if len(ids) < n {
			return fmt.Errorf("the source has read %q", ids)
		}
		return nil
	})
	return ids
}

func TestAChangeKeepsItsIDAfterARestartAndAFailover(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	db := pgtest.NewOfVersion(t, pgtest.Newest)
	standby := db.NewStandby()
	h := replicate(t, db, "t", "n int PRIMARY KEY")
	awaitSyncedSlots(t, db, standby, map[string]*host{"t": h})

	const changes = 5
	db.SQL(`INSERT INTO t VALUES (1), (2); UPDATE t SET n = 3 WHERE n = 2; DELETE FROM t WHERE n = 1; TRUNCATE t`)
	ids := h.peekIDs(changes)
	require.Equal(t, ids, h.peekIDs(changes), "after a restart of the source")

	h.close()
	awaitReplay(db, standby)
	db.Stop()
	db.Start()
	require.Equal(t, ids, h.peekIDs(changes), "after a crash of the server")

	h.moveTo(standby, "t")
	db.Stop()
	standby.SQL(`RESET ROLE; SELECT pg_promote()`)
	require.Equal(t, ids, h.peekIDs(changes), "after a failover")
}

// A database is split into two shards by promoting its standby. Both keep the system identifier, and go on at the same LSN.
func TestTwoServersOfOneOriginGiveTheirChangesDifferentIDs(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	east := pgtest.New(t)
	east.SQL(`CREATE TABLE t (n int, padding text); CREATE PUBLICATION t FOR TABLE t`)
	west := east.NewStandby()
	west.SQL(`RESET ROLE; SELECT pg_promote()`)

	// The rows have random lengths, so that some dozens of the transactions commit at the same LSN on both servers.
	const rows = 2000
	ids, lsns := map[string]bool{}, map[string]bool{}
	for _, db := range []*pgtest.Server{east, west} {
		h := newHost(t, db, suite.Map{"publication": "t", "slot": "t"})
		db.SQL(fmt.Sprintf(`DO $$ BEGIN FOR n IN 1..%d LOOP
			INSERT INTO t VALUES (n, repeat('x', (random() * 200)::int)); COMMIT;
		END LOOP; END $$`, rows))
		h.take(rows)

		for _, e := range h.events {
			lsn, _, _ := strings.Cut(e.Id, "-")
			lsns[e.Source+" "+lsn] = true
			ids[e.Source+" "+e.Id] = true
		}
	}

	require.Less(t, len(lsns), 2*rows, "the servers must share some LSNs, or the test proves nothing")
	require.Equal(t, 2*rows, len(ids))
}

func TestAFailoverToAStandbyThatLagsIsAGap(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	db := pgtest.NewOfVersion(t, pgtest.Newest)
	standby := db.NewStandby()
	db.SQL(`CREATE TABLE busy (n int); CREATE PUBLICATION busy FOR TABLE busy; SELECT pg_create_logical_replication_slot('busy', 'pgoutput');` +
		"\n\\c -reuse-previous=on replication=database\nALTER_REPLICATION_SLOT busy (FAILOVER)") // as the guide says for an old slot
	quiet, busy := replicate(t, db, "quiet", "n int"), newHost(t, db, suite.Map{"publication": "busy", "slot": "busy", "heartbeat": "100ms"})
	db.SQL(`INSERT INTO quiet VALUES (1); INSERT INTO busy VALUES (1)`)
	awaitSyncedSlots(t, db, standby, map[string]*host{"quiet": quiet, "busy": busy})
	standby.Stop()
	db.SQL(noise(5) + `INSERT INTO busy VALUES (2)`)
	quiet.catchUp(db, "quiet")
	busy.requireNumbers("1 2")
	db.Stop()
	standby.Start()
	standby.SQL(`RESET ROLE; SELECT pg_promote(); SET ROLE app; INSERT INTO quiet VALUES (2); INSERT INTO busy VALUES (3);` +
		noise(20) + `INSERT INTO quiet VALUES (3); INSERT INTO busy VALUES (99)`)
	quiet.moveTo(standby, "quiet")
	quiet.requireNumbers("1 2 3")
	busy.moveTo(standby, "busy")
	busy.requireGap("lacks the last transaction")
	busy.skipGap()
	busy.requireNumbers("1 2 3 99")
}

func TestARestoreToAPointInTimeIsAGap(t *testing.T) {
	onEachVersion(t, func(t *testing.T, db *pgtest.Server) {
		h := replicate(t, db, "t", "n int")
		db.SQL(`INSERT INTO t VALUES (1)`)
		h.requireNumbers("1")
		restore := db.Backup()
		db.SQL(noise(20))
		h.catchUp(db, "t")
		h.close()
		db = restore()
		db.SQL(`INSERT INTO t VALUES (2)`)
		h.requireGap("slot t does not exist")
		// The new slot is behind the checkpoint, so only the timeline shows that it lacks a change.
		db.SQL(`SELECT pg_create_logical_replication_slot('t', 'pgoutput');` + noise(40) + `INSERT INTO t VALUES (99)`)
		h.requireGap("the slot was created again")
		h.skipGap()
		h.requireNumbers("1 99")
	})
}

func TestASlotThatWasLostOrMovedIsAGap(t *testing.T) {
	onEachVersion(t, func(t *testing.T, db *pgtest.Server) {
		for _, c := range []struct{ table, harm, want string }{
			{"gone", `SELECT pg_drop_replication_slot('gone')`, "a skip creates a new slot"},
			{"moved", `SELECT pg_replication_slot_advance('moved', pg_current_wal_lsn())`, "those between may be missing"},
			{"invalid", `RESET ROLE; ALTER SYSTEM SET max_slot_wal_keep_size = 0; SELECT pg_reload_conf(), pg_sleep(0.1);` +
				strings.Repeat(`SELECT pg_switch_wal(); CHECKPOINT;`, 2), "raise max_slot_wal_keep_size"},
		} {
			h := replicate(t, db, c.table, "n int")
			db.SQL(`INSERT INTO ` + c.table + ` VALUES (1)`)
			h.requireNumbers("1")
			h.pause(db, c.table)
			db.SQL(`INSERT INTO ` + c.table + ` VALUES (2);` + c.harm)
			h.requireGap(c.want)
			h.skipGap()
			db.SQL(`INSERT INTO ` + c.table + ` VALUES (3)`)
			h.requireNumbers("1 3")
			h.close()
		}
	})
}

func TestOutboxKeepsANewRowWithTheIDAndXminOfALostOne(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	db := pgtest.New(t)
	db.SQL(createOutbox)
	setBack := db.CopyDisk()
	const insert = `INSERT INTO outbox (id, data) VALUES (1, '{"n":%d}') RETURNING xmin`
	xmin := db.SQL(fmt.Sprintf(insert, 1))
	h := newHost(t, db, suite.Map{"outbox": "outbox"})
	h.commit(h.read())
	h.close()
	setBack()
	require.Equal(t, xmin, db.SQL(fmt.Sprintf(insert, 2)))
	h.restart()
	require.Equal(t, "1", db.SQL(`SELECT count(*) FROM outbox`))
	h.requireNumbers("1 2")
}

func TestSourceThatIsNotReadLetsTheServerShutDown(t *testing.T) {
	onEachVersion(t, func(t *testing.T, db *pgtest.Server) {
		db.SQL(`ALTER ROLE app SET wal_sender_timeout = '3s'`)
		h := replicate(t, db, "t", "n int, padding text")
		db.SQL(`INSERT INTO t VALUES (1); SELECT pg_sleep(3.5)`)
		require.Equal(t, "t", db.SQL(`SELECT active FROM pg_replication_slots`), "the connection has timed out")

		db.SQL(`ALTER ROLE app SET wal_sender_timeout = '10min'`)
		h.restart()
		db.SQL(`INSERT INTO t SELECT 2, repeat('x', 1000) FROM generate_series(1, 20000)`)
		conn := h.source.(*replication).conn.Conn()
		patience := time.AfterFunc(time.Minute, func() { _ = conn.Close() })
		db.Crash = syscall.SIGINT
		db.Stop()
		require.True(t, patience.Stop(), "the server has waited for the source")
	})
}

func TestLostSlotStopsTheSourceUntilAnOperatorSkips(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	db, c := pgtest.New(t), suite.StartCluster(t)
	db.SQL(`CREATE TABLE t (n int PRIMARY KEY); CREATE PUBLICATION p FOR TABLE t; INSERT INTO t VALUES (1)`)
	c.Apply(suite.Map{"sources": []suite.Map{c.Source("postgres", pgtest.Config(db.Addr).With(withSnapshot("p")))}})
	c.WaitAccepted(1)
	run := func(args ...string) string {
		out, err := c.Run(append([]string{"source"}, args...)...)
		require.NoError(t, err, out)
		return out
	}
	run("pause", "test/in")
	db.WaitFor(`SELECT NOT active FROM pg_replication_slots`)
	db.SQL(`INSERT INTO t VALUES (2); SELECT pg_drop_replication_slot('p_snapshot')`)
	run("resume", "test/in")
	suite.Eventually(t, "the gap and its remedy", func() error {
		if out := run("list", "test"); !strings.Contains(out, "a skip creates a new slot") || !strings.Contains(out, "source skip") {
			return errors.New(out)
		}
		return nil
	})
	run("skip", "test/in")
	require.Zero(t, c.WaitAccepted(3).Duplicates)
}

func TestMaintenanceAndRestartsAreNoGap(t *testing.T) {
	onEachVersion(t, func(t *testing.T, db *pgtest.Server) {
		db.SQL(`CREATE TABLE t (n int PRIMARY KEY, v text); CREATE TABLE u (n int PRIMARY KEY); CREATE PUBLICATION t FOR TABLE t (n, v) WHERE (n > 0)`)
		h := newHost(t, db, suite.Map{"publication": "t", "slot": "t", "heartbeat": "100ms"})
		var want []string
		requireNextRow := func() {
			want = append(want, fmt.Sprint(len(want)+1))
			db.SQL(fmt.Sprintf(`INSERT INTO t VALUES (%d)`, len(want)))
			h.requireNumbers(strings.Join(want, " "))
		}
		for _, sql := range []string{
			`SELECT`, `VACUUM FULL t, pg_publication_rel`, `ALTER PUBLICATION t SET TABLE t (n, v) WHERE (n > 0), u`, `ALTER TABLE t ADD w int DEFAULT random()`,
			`REINDEX TABLE CONCURRENTLY t`, `ALTER PUBLICATION t SET (publish = 'insert')`, `ALTER PUBLICATION t DROP TABLE u`,
			`ALTER TABLE t RENAME v TO v2`, `ALTER PUBLICATION t SET TABLE t (n, v2) WHERE (n > 0)`, `SELECT pg_logical_emit_message(true, 'x', 'y')`,
		} {
			db.SQL(sql)
			requireNextRow()
		}
		for _, db.Crash = range []syscall.Signal{syscall.SIGQUIT, syscall.SIGINT} {
			h.catchUp(db, "t")
			h.close()
			db.Stop()
			db.Start()
			requireNextRow()
		}
	})
}

func TestTheCheckWarnsOfAStandbyThatTheSourceDoesNotWaitFor(t *testing.T) {
	onEachVersion(t, func(t *testing.T, db *pgtest.Server) {
		in := suite.Instance(t, pgtest.Config(db.Addr).With(suite.Map{"publication": "p", "slot": "s"}))
		warns := func() bool {
			return slices.ContainsFunc(Source{}.Check(t.Context(), in), func(f *plugin.Finding) bool { return f.Warning })
		}
		require.False(t, warns())
		db.SQL(`SELECT pg_create_physical_replication_slot('standby')`)
		if require.Equal(t, db.Version >= 17, warns()); db.Version >= 17 {
			db.SQL(`RESET ROLE; ALTER SYSTEM SET synchronized_standby_slots = 'standby'; SELECT pg_reload_conf()`)
			require.Eventually(t, func() bool { return !warns() }, time.Minute, 10*time.Millisecond)
		}
	})
}
