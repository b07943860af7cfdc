package node

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/internal/testkit/bubble"
	"penstock/node/config"
	"penstock/node/storage"
)

// stoppedWithSegments returns a cleanly stopped node with several log segments. The last segment has the newest events.
func stoppedWithSegments(t *testing.T) config.Config {
	cfg := single(t)
	r := start(t, cfg)
	r.putPausedChannel()
	random := rand.NewChaCha8([32]byte{1})
	for range 4 {
		var body strings.Builder
		data := make([]byte, 512)
		for range 700 {
			_, _ = random.Read(data)
			fmt.Fprintf(&body, "\"%x\"\n", data)
		}
		code, response := r.request("POST", "/v1/channels/orders/events", "application/x-ndjson", strings.NewReader(body.String()))
		require.Equal(t, 200, code, response)
	}
	r.stop()
	require.NoError(t, r.wait())
	require.Greater(t, len(segmentsOf(t, cfg)), 1)
	return cfg
}

func segmentsOf(t *testing.T, cfg config.Config) []string {
	list, err := filepath.Glob(filepath.Join(cfg.Node.DataDir, logDir, "wal-*.seg"))
	require.NoError(t, err)
	return list
}

func newestSegment(t *testing.T, cfg config.Config) string {
	list := segmentsOf(t, cfg)
	return list[len(list)-1]
}

// The state includes the entries of the newest segment, so recovery rewrites the log up to the state and marks the lost
// entries. Recovery once tried to cut the log beyond its end, and failed after it had changed the cluster id.
func TestRecoverTakesAStateAheadOfItsLog(t *testing.T) {
	for name, damage := range map[string]func(cfg config.Config) error{
		"newest segment lost":      func(cfg config.Config) error { return os.Remove(newestSegment(t, cfg)) },
		"newest segment cut short": func(cfg config.Config) error { return os.Truncate(newestSegment(t, cfg), 5000) },
		"newest segment and mark lost": func(cfg config.Config) error {
			require.NoError(t, os.Remove(newestSegment(t, cfg)))
			return os.Remove(filepath.Join(cfg.Node.DataDir, logDir, "mark"))
		},
		"log lost": func(cfg config.Config) error { return os.RemoveAll(filepath.Join(cfg.Node.DataDir, logDir)) },
	} {
		bubble.Run(t, name, func(t *testing.T) {
			cfg := stoppedWithSegments(t)
			require.NoError(t, damage(cfg))
			err := Run(t.Context(), cfg, quiet(t))
			require.Equal(t, datadir.ExitDamage, ExitCode(err), "%v", err)
			require.ErrorContains(t, err, "penstock cluster recover")

			plan, err := storage.Recover(cfg, storage.RecoverOptions{})
			require.NoError(t, err)
			require.Less(t, plan.LastIndex, plan.State)
			require.Equal(t, plan.State, plan.Holes[len(plan.Holes)-1].Last)
			done, err := storage.Recover(cfg, storage.RecoverOptions{Do: true, NoPause: true, Actor: "ops"})
			require.NoError(t, err)
			require.Equal(t, plan.State+1, done.ConfigIndex)
			for range 2 {
				r := start(t, cfg)
				code, body := r.request("POST", "/v1/channels/orders/events", "application/x-ndjson", strings.NewReader("5\n"))
				require.Equal(t, 200, code, body)
				code, body = r.request("GET", "/v1/channels/orders/ledger", "", nil)
				require.Equal(t, 200, code, body)
				require.Contains(t, body, `"balanced":true`)
				code, body = r.request("GET", "/v1/channels/orders/events?limit=1000", "", nil)
				require.Equal(t, 200, code, body)
				r.stop()
				require.NoError(t, r.wait())
			}
		})
	}
}

// A damaged segment header blocks appends even if no entry is lost. Recovery once failed to append the entry that makes
// this node the only voter, after it had changed the cluster id.
func TestRecoverFixesDamageThatCostNoEntry(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		cfg := stoppedWithEvents(t)
		overwrite(t, newestSegment(t, cfg), 20, []byte("damage"))

		done, err := storage.Recover(cfg, storage.RecoverOptions{Do: true, Actor: "ops"})
		require.NoError(t, err)
		require.Empty(t, done.Holes)

		r := start(t, cfg)
		code, body := r.request("GET", "/v1/channels/orders/events", "", nil)
		require.Equal(t, 200, code, body)
		require.Equal(t, 3, strings.Count(body, "penstockindex"), body)

		r.stop()
		require.NoError(t, r.wait())
	})
}

// All is done but for putting the new log in its place. The old one is rejected until the recovery runs again.
func TestARecoveryCutShortBeforeTheRenamesIsRetried(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		cfg := stoppedWithSegments(t)
		require.NoError(t, os.Remove(newestSegment(t, cfg)))
		plan, err := storage.Recover(cfg, storage.RecoverOptions{})
		require.NoError(t, err)
		n, err := storage.OpenOffline(cfg, nil)
		require.NoError(t, err)
		inTheWay := filepath.Join(cfg.Node.DataDir, damagedLogDir+plan.At.Format("20060102T150405.000Z"))
		require.NoError(t, os.MkdirAll(filepath.Join(inTheWay, "x"), 0o700))
		report := storage.RecoverReport{Recovery: plan.Recovery}
		require.ErrorContains(t, n.RecoverFrom(&report, n.RewriteLog), "run recover again to finish")
		require.Empty(t, report.NewClusterID)
		require.NoError(t, n.CloseOffline())
		require.NoError(t, os.RemoveAll(inTheWay))

		err = Run(t.Context(), cfg, quiet(t))
		require.Equal(t, datadir.ExitDamage, ExitCode(err), "%v", err)
		done, err := storage.Recover(cfg, storage.RecoverOptions{Do: true, Actor: "ops"})
		require.NoError(t, err)
		require.Equal(t, plan.Holes, done.Holes)
		r := start(t, cfg)
		r.stop()
		require.NoError(t, r.wait())
	})
}
