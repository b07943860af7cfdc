package logread

import (
	"fmt"

	"github.com/hashicorp/raft"
)

// lostMark distinguishes a placeholder from Raft's own no-ops, which have no data.
const lostMark = "lost"

// LostEntry returns the placeholder that recovery writes for a lost entry. It is never applied, because the
// state already includes the lost entry. Its event count is unknown, so readers cannot count across it.
func LostEntry(index, term uint64) *raft.Log {
	return &raft.Log{Index: index, Term: term, Type: raft.LogNoop, Data: []byte(lostMark)}
}

func isLost(e *raft.Log) bool { return e.Type == raft.LogNoop && string(e.Data) == lostMark }

// LostError reports a permanently lost entry. Later events can be numbered only from the next point on.
type LostError struct{ Index uint64 }

func (e *LostError) Error() string {
	return fmt.Sprintf("entry %d is lost: it was damaged when this cluster was recovered, and nobody knows how many events it held", e.Index)
}
