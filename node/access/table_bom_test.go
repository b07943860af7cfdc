package access

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestATokenFileMayBeginWithAByteOrderMark(t *testing.T) {
	hash, err := Hash(NewToken())
	require.NoError(t, err)

	_, err = ParseTable([]byte("\uFEFFtokens: [{name: ada, allow: [viewer], hash: '" + hash + "'}]"))
	require.NoError(t, err)
}
