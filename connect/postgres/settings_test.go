package postgres

import (
	"testing"

	"github.com/jackc/pglogrepl"
	"github.com/stretchr/testify/require"

	"penstock/connect/internal/pgtest"
	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
)

// senderSetting returns a setting of the server process that has streamed to the source.
func (h *host) senderSetting(name string) string {
	r := h.source.(*replication)
	r.stopWatch()
	r.watching.Wait()

	_, err := pglogrepl.SendStandbyCopyDone(h.t.Context(), r.conn)
	require.NoError(h.t, err)
	results, err := r.conn.Exec(h.t.Context(), "SHOW "+name).ReadAll()
	require.NoError(h.t, err)
	return string(results[0].Rows[0][0])
}

func TestSourceOverridesTheSettingsThatWouldStallItOrChangeItsValues(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	db := pgtest.New(t)
	h := replicate(t, db, "t", "n int PRIMARY KEY")

	for _, test := range []struct{ name, set, want string }{
		{"wal_sender_timeout", "1h", "1min"},
		{"wal_sender_timeout", "20s", "20s"},
		{"wal_sender_timeout", "0", "0"},
		{"lc_monetary", "POSIX", "C"},
	} {
		db.SQL(`ALTER ROLE app SET ` + test.name + ` = '` + test.set + `'`)
		h.restart()
		require.Equal(t, test.want, h.senderSetting(test.name), "%+v", test)
	}
}

func TestApplyReadsMoneyInTheLocaleOfTheSource(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	db := pgtest.New(t)
	db.SQL(`CREATE TABLE t (id int PRIMARY KEY, locale text DEFAULT current_setting('lc_monetary')); ALTER ROLE app SET lc_monetary = 'POSIX'`)

	require.Equal(t, "delivered", suite.Deliver(t, openSink(t, db, 1, bothSinks["apply"]), inserts(1, 1)))
	require.Equal(t, "C", db.SQL(`SELECT locale FROM t`))
}
