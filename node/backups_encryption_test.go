package node

import (
	"bytes"
	"io"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/agekey"
	"penstock/internal/testkit/bubble"
	"penstock/node/storage/backup"
	"penstock/node/storage/backup/encryption"
)

func TestNodeWithKeysLetsNoBackupOutUnencrypted(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		const marked = "marked-7f3a9c"
		key, cfg := agekey.New(t), single(t)
		e := startExposed(t, cfg)
		e.putChannel("orders")
		e.post("/v1/emitters/orders/out/pause", "{}")
		e.post("/v1/channels/orders/events", `"`+marked+`"`+"\n")
		require.Contains(t, e.post("/v1/cluster/backup", ""), marked, "without keys, the search finds the payload")
		e.end()

		cfg.Backup.EncryptTo = []string{key.Public}
		startExposed(t, cfg)
		resp, err := bubble.Client(t).Post("http://"+cfg.Node.HTTP+"/v1/cluster/backup", "", http.NoBody)
		require.NoError(t, err)
		defer resp.Body.Close()
		require.Contains(t, resp.Header.Get("Content-Disposition"), `.backup.age"`)
		downloaded, err := io.ReadAll(resp.Body)
		require.NoError(t, err)

		identities, err := encryption.LoadIdentities(key.File)
		require.NoError(t, err)
		require.NotContains(t, string(downloaded), marked)
		decrypted, _, err := identities.Decrypt(bytes.NewReader(downloaded))
		require.NoError(t, err)
		plain, err := io.ReadAll(decrypted)
		require.NoError(t, err)
		require.Contains(t, string(plain), marked)

		report, err := restoreFrom(single(t), string(plain), backup.RestoreOptions{})
		require.NoError(t, err)
		require.EqualValues(t, 1, report.Contents.Pending)
	})
}
