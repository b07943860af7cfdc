package hraft

import "errors"

// Raft builds a request with several reads: the previous entry's term, and then each entry. It does not wait for them when
// it steps down, so a new leader can rewrite the log in between, and the request then puts an entry of the new log after one
// of the old. A follower that is still in the old term would store it. Later leaders would find that entry matching and never
// look before it, so the follower would apply an entry that was never committed.
//
// Raft raises its term before it cuts the log. So if the term is unchanged after the last read, all reads saw the same log.
// Such a request stays valid however late it arrives, which is why retries need no further check.

var errDeposed = errors.New("not sent: this node's term as leader has ended")

// checkTerm rejects a request of a term that has ended. Call it after the last read for the request.
func (t *Transport) checkTerm(term uint64) error {
	if t.node.Term() > term {
		return errDeposed
	}
	return nil
}

// isDeposed reports whether a value in a log line of the library is errDeposed.
func isDeposed(arg any) bool {
	err, _ := arg.(error)
	return errors.Is(err, errDeposed)
}
