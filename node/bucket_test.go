package node

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/cluster/datadir"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testbucket"
	"penstock/node/config"
)

func inBucketOf(t *testing.T, server *testbucket.Server) config.Config {
	for _, setting := range testbucket.Env {
		name, value, _ := strings.Cut(setting, "=")
		t.Setenv(name, value)
	}
	c := single(t)
	c.WAL.Storage, c.WAL.S3.Bucket, c.WAL.S3.Endpoint = config.StorageS3, testbucket.Name, server.URL
	return c
}

// The active node's time is two days behind this machine's, so the standby's wall clock is that far ahead of the cluster.
func TestAStandbyContinuesTheActiveNodesTime(t *testing.T) {
	systems.Only(t)
	bubble.Test(t, func(t *testing.T) {
		const behind = 48 * time.Hour
		store := newMemoryBucket()
		useStore := func(o *Options) { o.Host.Bucket = store }
		first, second := single(t), single(t)
		logInBucket(&first)
		logInBucket(&second)

		require.NoError(t, cluster.SaveTime(datadir.On(nil, first.Node.DataDir), quiet(t).Host.Clock, time.Now().Add(-behind)))
		active := runNodeWith(t, first, useStore).awaitReady()
		standby := runNodeWith(t, second, useStore)

		active.putChannel("orders")
		duplicates := func(r *running) int {
			status, body := r.request("POST", "/v1/channels/orders/events", "application/cloudevents+json",
				strings.NewReader(`{"specversion":"1.0","source":"s","type":"t","id":"1"}`))
			require.Equal(t, 200, status, body)
			var response struct{ Duplicates int }
			require.NoError(t, json.Unmarshal([]byte(body), &response))
			return response.Duplicates
		}
		require.Zero(t, duplicates(active))

		<-standby.standby
		time.Sleep(5 * time.Second) // two beats
		active.stop()
		require.NoError(t, active.wait())
		standby.awaitReady()
		require.Equal(t, 1, duplicates(standby), "the dedup window has not ended")
		standby.stop()
		require.NoError(t, standby.wait())
	})
}
