package node

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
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

// bucketPair is an active node and a standby that has watched it. The cluster's time is two days behind the wall clocks,
// and the active node has accepted the event that duplicates sends.
type bucketPair struct {
	t               *testing.T
	store           *memoryBucket
	active, standby *running
}

// startBucketPair calls prepare with the standby's configuration before that node starts.
func startBucketPair(t *testing.T, prepare func(config.Config)) *bucketPair {
	p := &bucketPair{t: t, store: newMemoryBucket()}
	first, second := single(t), single(t)
	logInBucket(&first)
	logInBucket(&second)

	saveTime(t, first, time.Now().Add(-48*time.Hour))
	p.active = p.run(first).awaitReady()
	p.active.putChannel("orders")
	require.Zero(t, p.duplicates(p.active))

	prepare(second)
	p.standby = p.run(second)
	<-p.standby.standby
	time.Sleep(5 * time.Second) // two beats
	synctest.Wait()
	return p
}

func saveTime(t *testing.T, cfg config.Config, now time.Time) {
	require.NoError(t, cluster.SaveTime(datadir.On(nil, cfg.Node.DataDir), quiet(t).Host.Clock, now))
}

func (p *bucketPair) run(cfg config.Config) *running {
	return runNodeWith(p.t, cfg, func(o *Options) { o.Host.Bucket = p.store })
}

func (p *bucketPair) stop(r *running) {
	r.stop()
	require.NoError(p.t, r.wait())
}

// duplicates sends the same event each time, and returns 1 while the node remembers it.
func (p *bucketPair) duplicates(r *running) int {
	status, body := r.request("POST", "/v1/channels/orders/events", "application/cloudevents+json",
		strings.NewReader(`{"specversion":"1.0","source":"s","type":"t","id":"1"}`))
	require.Equal(p.t, 200, status, body)

	var response struct{ Duplicates int }
	require.NoError(p.t, json.Unmarshal([]byte(body), &response))
	return response.Duplicates
}

func TestAStandbyContinuesTheActiveNodesTime(t *testing.T) {
	systems.Only(t)
	bubble.Test(t, func(t *testing.T) {
		p := startBucketPair(t, func(config.Config) {})

		p.stop(p.active)
		p.standby.awaitReady()

		require.Equal(t, 1, p.duplicates(p.standby), "the dedup window has not ended")
		p.stop(p.standby)
	})
}

// After its restart the standby sees no heartbeat, so it has only what it saved while it watched.
func TestAStandbyKeepsTheActiveNodesTimeAcrossARestart(t *testing.T) {
	disks := map[string]func(*testing.T, config.Config){
		"an empty disk":               func(*testing.T, config.Config) {},
		"an older copy that is ahead": func(t *testing.T, cfg config.Config) { saveTime(t, cfg, time.Now()) },
	}
	for name, prepare := range disks {
		bubble.Run(t, name, func(t *testing.T) {
			p := startBucketPair(t, func(cfg config.Config) { prepare(t, cfg) })

			p.stop(p.standby)
			p.stop(p.active)
			successor := p.run(p.standby.cfg).awaitReady()
			defer p.stop(successor)

			require.Equal(t, 1, p.duplicates(successor), "the dedup window has not ended")
		})
	}
}

func TestAStandbyThatCannotSaveTheTimeWarnsOnceAndTriesAgain(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		p := startBucketPair(t, func(config.Config) {})

		// A directory in the file's place makes every save fail.
		file := filepath.Join(p.standby.cfg.Node.DataDir, "clock")
		require.NoError(t, os.RemoveAll(file))
		require.NoError(t, os.Mkdir(file, 0o700))
		time.Sleep(10 * time.Second)
		require.NoError(t, os.Remove(file))
		time.Sleep(5 * time.Second)

		p.stop(p.standby)
		p.stop(p.active)
		require.Equal(t, 1, strings.Count(p.standby.log.String(), "cannot save the cluster's time"))
		require.FileExists(t, file)
	})
}
