package console

import (
	"crypto/rand"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testcluster"
)

func TestOnlyACompleteDownloadCountsAsABackup(t *testing.T) {
	systems.Only(t)
	b := startBrowser(t)

	// n2 sends its backups so slowly that there is time to cancel one.
	c := testcluster.New(t, testcluster.Options{Env: []string{"PENSTOCK_CLUSTER_HEARTBEAT=2s"}})
	slow, fast := c.Node("n2"), c.Node("n3")
	slow.Env = []string{"PENSTOCK_BACKUP_BYTES_PER_SECOND=64KiB"}
	c.StartAll()
	fillLog(t, c.Client())

	cancelDownload := func() {
		b.open(consoleOf(slow) + "cluster")
		eval[bool](b, `fetch("backup", {method: "POST", body: new URLSearchParams({reason: "drill"})})
			.then(response => response.body.cancel()).then(() => true)`)
		b.comesToShow("The last requested backup of n2 has failed")
	}

	b.run("a cancelled download is no backup, also after a restart", func(t *testing.T) {
		cancelDownload()
		assert.Contains(t, b.text(), "The download was cancelled")
		assert.Regexp(t, `cluster.backup n2.*\s+Failure`, eval[string](b, `document.querySelector("#changes").innerText`))

		slow.Terminate()
		slow.Start()
		slow.WaitReady()
		b.open(consoleOf(slow) + "cluster")
		b.shows("No backups have been reported.")
	})

	b.run("a good backup from another node ends the warning", func(t *testing.T) {
		cancelDownload()

		b.open(consoleOf(fast) + "cluster")
		b.press("main", "Take a backup…")
		b.fill("details[open] [name=reason]", "drill")
		b.press("details[open] form", "Download the backup")
		b.downloaded(".backup")

		b.comesToShow("by n3.")
		require.NotContains(t, b.text(), "has failed")
	})

	b.run("a restored cluster is resumed from its finding", func(t *testing.T) {
		restored := testcluster.New(t, testcluster.Options{Size: 1, Single: true})
		runPenstock(t, "restore", "--from", b.downloaded(".backup"), "--config", restored.Nodes[0].Config)
		restored.StartAll()

		b.open(consoleOf(restored.Nodes[0]))
		b.shows("The cluster is held")
		b.confirm("#findings", "Resume…", "Resume the cluster")
		b.shows("The cluster was resumed")
		require.NotContains(t, b.text(), "The cluster is held")
	})
}

// fillLog sends about a megabyte of events that stay pending, so that every backup contains them.
func fillLog(t *testing.T, api *client.Client) {
	const events, eventBytes = 16, 32 << 10

	_, err := api.PutChannel(t.Context(), "orders", []byte(plainChannel), client.PutOptions{})
	require.NoError(t, err)

	noise := make([]byte, eventBytes)
	for range events {
		rand.Read(noise)
		_, err := api.Send(t.Context(), "orders", fmt.Appendf(nil, `"%x"`, noise), "application/json", client.SendOptions{})
		require.NoError(t, err)
	}
}
