package cluster

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster/clock"
	"penstock/cluster/datadir"
	"penstock/cluster/replica"
	"penstock/cluster/uid"
)

var update = flag.Bool("update", false, "rewrite the fixtures of this version; only before its first release")

func fixedID(b byte) (id uid.ID) {
	for i := range id {
		id[i] = b + byte(i)
	}
	return id
}

// fixtures are the bytes of each durable and each wire format, made of fixed values.
func fixtures(t *testing.T) map[string][]byte {
	t.Helper()
	sealed := func(magic string, version uint32, v any) []byte {
		b, err := json.Marshal(v)
		require.NoError(t, err)
		return datadir.EncodeSealed(magic, version, b)
	}
	return map[string][]byte{
		"outcome": encodeOutcome(nil, notCommitted(ReasonNoLeader, errors.New("text"))),
		"clock":   sealed(clockMagic, clockVersion, clock.Saved{Time: 1700000000000000000, Boot: "f3b2", SinceBoot: time.Hour, Wall: 1700000000500000000}),
	}
}

func TestEveryFormatMatchesItsFixture(t *testing.T) {
	for name, b := range fixtures(t) {
		path := filepath.Join("testdata", "format", "v1", name)
		if *update {
			require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
			require.NoError(t, os.WriteFile(path, b, 0o644))
		}
		want, err := os.ReadFile(path)
		require.NoError(t, err)
		require.Equal(t, want, b, "%s: bytes written today differ from those of its version", name)
	}
}

func FuzzOutcome(f *testing.F) {
	f.Add(encodeOutcome(nil, notCommitted(ReasonNoLeader, errors.New("text"))))
	f.Fuzz(func(t *testing.T, b []byte) { decodeOutcome(b) })
}

func FuzzReadHello(f *testing.F) {
	b, err := json.Marshal(&hello{Self: replica.Peer{ID: "n1"}, ClusterName: "x"})
	require.NoError(f, err)
	f.Add(b)
	keys := testRing(f, testKey)
	f.Fuzz(func(t *testing.T, b []byte) {
		decodeHello(b)
		readHello(bytes.NewReader(b), keys)
	})
}
