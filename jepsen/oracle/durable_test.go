package oracle

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func logOf(from, to uint64) *Log {
	l := &Log{}
	for i := from; i <= to; i++ {
		l.Entries = append(l.Entries, Entry{Index: i})
	}
	return l
}

func TestTooFewNamesEntriesWithoutAMajority(t *testing.T) {
	logs := map[string]*Log{"n1": logOf(1, 10), "n2": logOf(1, 8), "n3": logOf(5, 7)}
	thin, from := TooFew(logs, 8, nil)
	require.Empty(t, thin, "n3's snapshot covers its early entries, and two nodes hold the rest")
	require.EqualValues(t, 1, from)
	thin, _ = TooFew(logs, 10, nil)
	require.Equal(t, []Thin{{From: 9, To: 10, Held: 1, Missing: []string{"n2", "n3"}}}, thin)
	thin, _ = TooFew(logs, 11, nil)
	require.Len(t, thin, 2)
	require.Equal(t, 0, thin[1].Held)

	logs["n2"].Problem = "decode: malformed"
	thin, _ = TooFew(logs, 10, nil)
	require.Equal(t, []Thin{{From: 9, To: 10, Held: 1, Missing: []string{"n3"}, Unknown: 1}}, thin)
}

func TestAnEmptyLogCountsUpToItsReportedSnapshot(t *testing.T) {
	logs := map[string]*Log{"n1": logOf(4, 9), "n2": {}, "n3": logOf(4, 6)}
	thin, _ := TooFew(logs, 9, nil)
	require.Len(t, thin, 1, "an empty log alone proves no entry")
	thin, _ = TooFew(logs, 9, map[string]uint64{"n2": 10})
	require.Empty(t, thin)
}
