package event

import (
	"encoding/hex"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/frozen"
)

// The state remembers these hashes and keys for the dedup window, so a later release must compute the same ones.
func TestGoldenRequestWithAConflictEncodesForEver(t *testing.T) {
	sent := Event{ID: "a", Source: "/s", Type: "t", DataKind: DataJSON, Data: []byte(`{"n":1}`)}
	content := SentContent(DataHashOf(&sent), "settings", sent.Type)

	events := []Event{sent, AsConflict(sent, IDKey{2}, content, nil)}
	identities := []Identity{{Content: ContentHashOf(&sent), FirstWins: true}, {Content: content, ReusedID: sent.ID}}
	request, err := EncodeRequest(nil, RequestHeader{ChannelIndex: 7}, HashKey{1}, events, []bool{false, true}, identities)

	require.NoError(t, err)
	frozen.Equal(t, "testdata/format/v1/batch-conflict.hex", []byte(hex.Dump(request)))
}
