package postgres

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"penstock/connect/internal/pgtest"
	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
	"penstock/plugin"
)

// standbySettings says for each value of synchronous_standby_names whether it matches the name "Feed".
var standbySettings = map[string]bool{
	``:                        false,
	`*`:                       true,
	`"*"`:                     true,
	`east,*`:                  true,
	`2(east,*)`:               true,
	`FIRST 1 (*)`:             true,
	`any 2 ( east , "*" )`:    true,
	`feed`:                    true,
	`ANY 1 (east, "FEED")`:    true,
	`east, feeder`:            false,
	`"feed*"`:                 false,
	`"east, *"`:               false,
	`"a"",feed,""b"`:          false,
	`FIRST 1 ("(*)", west)`:   false,
	`FIRST 1 (feed, "west(")`: true,
}

func setStandbys(db *pgtest.Server, setting string) {
	db.SQL(fmt.Sprintf(`RESET ROLE; ALTER SYSTEM SET synchronous_standby_names = '%s'; SELECT pg_reload_conf()`, setting))
	db.WaitFor(fmt.Sprintf(`SELECT current_setting('synchronous_standby_names') = '%s'`, setting))
}

// requireRefusal runs the source until it refuses to be a standby.
func (h *host) requireRefusal() {
	h.t.Helper()
	suite.Eventually(h.t, "the refusal", func() error {
		err := h.try()
		if !plugin.IsCritical(err) {
			return fmt.Errorf("the error is %v", err)
		}
		require.ErrorContains(h.t, err, "synchronous_standby_names")
		require.ErrorContains(h.t, err, "WAL")
		return nil
	})
}

func TestTheCheckFindsEverySettingThatMatchesTheSource(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	db := pgtest.New(t)
	db.SQL(`CREATE TABLE t (n int PRIMARY KEY); CREATE PUBLICATION p FOR TABLE t`)
	url := pgtest.URL(db.Addr) + "&application_name=Feed"
	config := pgtest.Config(db.Addr).With(suite.Map{"url": url, "publication": "p", "slot": "p"})

	for setting, matches := range standbySettings {
		setStandbys(db, setting)
		problems := suite.Problems(t, Source{}, config)
		if matches {
			require.Contains(t, problems, "synchronous_standby_names", setting)
		} else {
			require.Empty(t, problems, setting)
		}
	}
}

func TestSourceReleasesNoCommitThatWaitsForAStandby(t *testing.T) {
	onEachVersion(t, func(t *testing.T, db *pgtest.Server) {
		h := replicate(t, db, "t", "n int PRIMARY KEY")
		db.SQL(`INSERT INTO t VALUES (1)`)
		h.catchUp(db, "t")

		// The source confirms a commit that is waiting for another standby.
		setStandbys(db, "absent")
		db.SQL(`RESET ROLE; CHECKPOINT`) // The checkpointer is the process that makes commits wait.
		application, err := pgx.Connect(t.Context(), db.AdminURL("app"))
		require.NoError(t, err)
		defer application.Close(t.Context())
		committed := make(chan error, 1)
		go func() {
			_, err := application.Exec(t.Context(), `INSERT INTO t VALUES (2)`)
			committed <- err
		}()

		const isWaiting = `RESET ROLE; SELECT count(*) = 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'`
		db.WaitFor(isWaiting)
		h.catchUp(db, "t")

		setStandbys(db, "ANY 1 (*)")
		db.WaitFor(`RESET ROLE; SELECT count(*) = 0 FROM pg_stat_replication`) // even without a Read
		h.requireRefusal()
		h.requireRefusal() // at the next start
		require.Equal(t, "t", db.SQL(isWaiting))

		setStandbys(db, "")
		require.NoError(t, <-committed)
		db.SQL(`INSERT INTO t VALUES (3)`)
		h.requireNumbers("1 2 3")
	})
}

func TestARefusingSourceIsCriticalAndResumesWithoutALoss(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	db, c := pgtest.New(t), suite.StartCluster(t)
	db.SQL(`CREATE TABLE t (n int PRIMARY KEY); CREATE PUBLICATION p FOR TABLE t`)
	setStandbys(db, "penstock")
	c.Apply(suite.Map{"sources": []suite.Map{c.Source("postgres", pgtest.Config(db.Addr).With(suite.Map{"publication": "p", "slot": "p"}))}})

	suite.Eventually(t, "the finding", func() error {
		out, _ := c.Run("status", "-o", "json")
		var status struct {
			Findings []struct{ Kind, Severity, Cause, Consequence string }
		}
		if err := json.Unmarshal([]byte(out), &status); err != nil {
			return err
		}

		for _, f := range status.Findings {
			if f.Kind == "source-failing" && f.Severity == "critical" {
				require.Contains(t, f.Cause, "synchronous_standby_names")
				require.Contains(t, f.Consequence, "WAL")
				return nil
			}
		}
		return fmt.Errorf("the findings are %v", status.Findings)
	})

	db.SQL(`SET synchronous_commit = local; INSERT INTO t VALUES (1)`)
	setStandbys(db, "")
	c.WaitAccepted(1)
}
