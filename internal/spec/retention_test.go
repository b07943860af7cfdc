package spec

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestABacklogBecomesDeadLettersByDefaultWhereTheChannelAllowsIt(t *testing.T) {
	for text, want := range map[string]bool{
		`{"order":"none"}`:                                        true,
		`{"order":"key","on_key_failure":"skip"}`:                 true,
		`{"order":"key"}`:                                         false,
		`{"order":"none","semantics":"at-most-once"}`:             false,
		`{"order":"none","retention":{"on_unresolved":"reject"}}`: false,
	} {
		c, err := ParseJSON([]byte(text))
		require.NoError(t, err)
		require.Equal(t, want, c.GivesUpBacklog(), text)
		require.EqualValues(t, 75, c.Retention.BacklogLimit(100))
		require.NotContains(t, string(c.Canonical()), "max_unresolved", "the default depends on the node")
	}
}
