package hraft

import (
	"errors"
	"time"

	"github.com/hashicorp/raft"
)

// transferTimeout is how long a leader may reject everything because "leadership is being handed over".
// The library gives a transfer up to two election timeouts, which on slow disks are 7 s each.
const transferTimeout = 15 * time.Second

// ErrTransferHung ends the process. The library's "transfer in progress" flag is stuck, even in later
// terms, and only a restart clears it (hashicorp/raft#696).
var ErrTransferHung = errors.New("a handover of leadership hangs in the Raft library (hashicorp/raft#696): this process cannot lead until it is restarted")

// TransferGuard detects a hung leadership transfer. It is not safe for concurrent use.
type TransferGuard struct{ since time.Time }

// Hangs records Raft's latest result. It reports whether all results were "in progress" for
// transferTimeout.
func (g *TransferGuard) Hangs(response error, now time.Time) bool {
	if !errors.Is(response, raft.ErrLeadershipTransferInProgress) {
		g.since = time.Time{}
		return false
	}
	if g.since.IsZero() {
		g.since = now
	}
	return now.Sub(g.since) >= transferTimeout
}
