package node

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/bubble"
	"penstock/node/config"
	"penstock/node/storage"
	"penstock/node/storage/backup"
)

// rollbacks fill a data directory with a cluster of the first feature level that has the channel "orders", and give it a new history
// without a hold.
var rollbacks = map[string]func(*testing.T, config.Config){
	"a restore": func(t *testing.T, cfg config.Config) {
		_, err := restoreFrom(cfg, backupFixture(t), backup.RestoreOptions{NoPause: true})
		require.NoError(t, err)
	},
	"a recovery": func(t *testing.T, cfg config.Config) {
		old := cfg
		pinnedToFirstLevel(&old)
		e := startExposed(t, old)
		e.putChannel("orders")
		e.end()

		report, err := storage.Recover(cfg, storage.RecoverOptions{Do: true, NoPause: true})
		require.NoError(t, err)
		require.Equal(t, cfg.Cluster.MaxFeatureLevel == 0, report.RaisesLevel)
	},
}

// shipLine sends one event with an offset of the source "app", and returns the stored record number.
func (e exposed) shipLine(line int) uint64 {
	path := fmt.Sprintf("/v1/channels/orders/events?source=app&partition=p&offset=%d:%d", 50*line, line)
	code, body := e.request("POST", path, "application/json", strings.NewReader("{}"))
	require.Equal(e.t, http.StatusOK, code, body)

	stored, _ := e.node.machine.Offset("orders", "app", "p")
	return stored.Record
}

// heldOffsets returns the cause of the finding offsets-held, or "" if there is none.
func (e exposed) heldOffsets() string {
	_, body := e.request("GET", "/v1/status", "", nil)
	var status apitype.Status
	require.NoError(e.t, json.Unmarshal([]byte(body), &status))

	for _, f := range status.Findings {
		if f.Kind == "offsets-held" {
			return f.Cause
		}
	}
	return ""
}

func TestAProducerThatOutlivesARollbackIsHeldBackUntilItResends(t *testing.T) {
	t.Parallel()
	for name, rollBack := range rollbacks {
		bubble.Test(t, func(t *testing.T) {
			cfg := single(t)
			rollBack(t, cfg)
			e := startExposed(t, cfg)

			require.Zero(t, e.shipLine(9), name)
			require.Contains(t, e.heldOffsets(), `"app", partition "p" stays at 0:0, but its producer is at 450:9`, name)

			require.EqualValues(t, 1, e.shipLine(1), name)
			require.Empty(t, e.heldOffsets(), name)
		})
	}
}

func TestAPinnedLevelSurvivesARollback(t *testing.T) {
	t.Parallel()
	for name, rollBack := range rollbacks {
		bubble.Test(t, func(t *testing.T) {
			cfg := single(t)
			pinnedToFirstLevel(&cfg)
			rollBack(t, cfg)
			e := startExposed(t, cfg)

			require.EqualValues(t, 9, e.shipLine(9), "after %s, a node of the last release would move the offset", name)
			require.EqualValues(t, 1, e.node.machine.Feature(), name)
		})
	}
}

func TestAnOperatorReleasesAHeldOffset(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		cfg := single(t)
		rollbacks["a restore"](t, cfg)
		e := startExposed(t, cfg)
		require.Zero(t, e.shipLine(9))

		for _, c := range []struct {
			request string
			want    int
		}{
			{`{"partition":"p"}`, http.StatusBadRequest},
			{`{"source":"app","partition":""}`, http.StatusConflict},
			{`{"source":"app","partition":"p","reason":"it counts files"}`, http.StatusOK},
		} {
			code, body := e.request("POST", "/v1/channels/orders/offsets/release", "application/json", strings.NewReader(c.request))
			require.Equal(t, c.want, code, body)
		}

		require.Empty(t, e.heldOffsets())
		require.EqualValues(t, 12, e.shipLine(12))
		_, trail := e.request("GET", "/v1/audit", "", nil)
		require.Contains(t, trail, "it counts files")
	})
}
