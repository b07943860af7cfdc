package replica

import (
	"bytes"
	"encoding/json"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/cluster/uid"
	"penstock/internal/formats"
	"penstock/internal/testkit/frozen"
)

func fixedID(b byte) (id uid.ID) {
	for i := range id {
		id[i] = b + byte(i)
	}
	return id
}

// fixtures are the bytes of each durable format and each wire format, made of fixed values.
func fixtures(t *testing.T) map[string][]byte {
	t.Helper()
	sealed := func(magic string, version uint32, v any) []byte {
		b, err := json.Marshal(v)
		require.NoError(t, err)
		return datadir.EncodeSealed(magic, version, b)
	}
	return map[string][]byte{
		"identity": sealed(identityMagic, identityVersion, Identity{
			NodeID:      "n1",
			Directory:   fixedID(1),
			Incarnation: 5,
			ClusterName: "prod",
			ClusterID:   fixedID(101),
			Bootstrap:   []string{"n1", "n2"},
		}),
		"identity-voter": sealed(identityMagic, identityVersion, Identity{NodeID: "n1", Voter: "n1@0123456789abcdef", NewVoter: true}),
		"peers": sealed(peersMagic, peersVersion, peersFile{
			Peers: []Peer{{
				ID:          "n2",
				Directory:   fixedID(2),
				Incarnation: 3,
				Raft:        "h:7071",
				Gossip:      "h:7072",
				HTTP:        "h:7070",
				LastIndex:   9,
				LastTerm:    2,
				Member:      true,
			}},
			Config:      []raft.Server{{Suffrage: raft.Voter, ID: "n1", Address: "n1"}, {Suffrage: raft.Nonvoter, ID: "n2", Address: "n2"}},
			ConfigIndex: 4,
		}),
		"doubt": sealed(doubtMagic, doubtVersion, DoubtNote{Until: 48, Why: "text", Since: 1700000000}),
	}
}

func TestEveryFormatMatchesItsFixture(t *testing.T) {
	for name, b := range fixtures(t) {
		frozen.Equal(t, filepath.Join("..", "testdata", "format", "v1", name), b)
	}
}

// I10: every flipped bit and every lost tail of an identity file is detected.
func TestEveryFlippedBitIsSeen(t *testing.T) {
	all := fixtures(t)
	for i := range all["identity"] {
		b := bytes.Clone(all["identity"])
		b[i] ^= 1 << (i % 8)
		_, err := datadir.DecodeSealed("identity", identityMagic, identityVersion, b)
		require.ErrorIs(t, err, datadir.ErrDamaged, "byte %d", i)

		_, err = datadir.DecodeSealed("identity", identityMagic, identityVersion, all["identity"][:i])
		require.Error(t, err)
	}
}

func TestNewerVersionIsNotDamage(t *testing.T) {
	b := datadir.EncodeSealed(identityMagic, identityVersion+1, []byte("{}"))
	_, err := datadir.DecodeSealed("identity", identityMagic, identityVersion, b)
	require.ErrorIs(t, err, formats.ErrOtherVersion)
	require.Equal(t, datadir.ExitVersion, datadir.ExitCodeOf(err, 0))
}
