package cluster

import (
	"context"
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"penstock/cluster/peer"
)

// Outcome classifies a failed proposal.
type Outcome uint8

const (
	// NotCommitted means that the command is in no log, and never will be.
	NotCommitted Outcome = 1
	// Unknown means that the command may be committed. A retry is safe only if the state machine detects duplicates.
	Unknown Outcome = 2
)

func (o Outcome) String() string {
	if o == NotCommitted {
		return "not committed"
	}
	return "unknown"
}

// Reason is the cause of a failed proposal. The values are stable, because nodes exchange them.
type Reason string

const (
	ReasonNoLeader       Reason = "no-leader"       // no leader was ready in time
	ReasonOverloaded     Reason = "overloaded"      // too much in flight here or at the leader
	ReasonDeadline       Reason = "deadline"        // the caller's time ran out
	ReasonShutdown       Reason = "shutdown"        // this node or the leader is stopping
	ReasonTooLarge       Reason = "too-large"       // the command can never be proposed
	ReasonLeadershipLost Reason = "leadership-lost" // appended, then the leader stepped down
	ReasonConnection     Reason = "connection-lost" // sent to the leader, no response
	ReasonStorage        Reason = "storage"         // the leader's log failed under it
	ReasonForbidden      Reason = "forbidden"       // the leader rejected the caller's grant
	ReasonNotMember      Reason = "not-member"      // the leader rejected this node, which has been removed
	ReasonUnsupported    Reason = "unsupported"     // the leader's version does not know the command; a later one may
	ReasonInternal       Reason = "internal"
)

// ProposeError is the type of every error from Propose.
type ProposeError struct {
	Outcome Outcome
	Reason  Reason
	Err     error
}

func (e *ProposeError) Error() string {
	if e.Err == nil {
		return fmt.Sprintf("propose: %s: %s", e.Outcome, e.Reason)
	}
	return fmt.Sprintf("propose: %s: %s: %v", e.Outcome, e.Reason, e.Err)
}

func (e *ProposeError) Unwrap() error { return e.Err }

// retryable reports whether the proposal can safely be retried with the next leader.
func (e *ProposeError) retryable() bool {
	return e.Outcome == NotCommitted && e.Reason == ReasonNoLeader
}

func notCommitted(r Reason, err error) *ProposeError {
	return &ProposeError{Outcome: NotCommitted, Reason: r, Err: err}
}

func unknown(r Reason, err error) *ProposeError {
	return &ProposeError{Outcome: Unknown, Reason: r, Err: err}
}

// classifyApply maps the result of raft.Apply to an outcome, based on the source of raft v1.8.0. The outcome is only
// certain for errors that are returned before dispatchLogs touches the log:
//
//	ErrEnqueueTimeout                never reached Raft's main loop
//	ErrNotLeader                     rejected by the main loop of a node that does not lead
//	ErrLeadershipTransferInProgress  rejected by the leader's loop before dispatch
//
// ErrRaftShutdown is not among them, because processLogs returns it for an entry that is committed but not yet applied
// here. Neither is a raw store error, because a write whose fsync failed may be on disk and commit later.
func classifyApply(err error) *ProposeError {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, raft.ErrEnqueueTimeout):
		return notCommitted(ReasonOverloaded, err)
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return notCommitted(ReasonNoLeader, err)
	case errors.Is(err, raft.ErrLeadershipLost):
		return unknown(ReasonLeadershipLost, err)
	case errors.Is(err, raft.ErrRaftShutdown):
		return unknown(ReasonShutdown, err)
	case errors.Is(err, raft.ErrAbortedByRestore):
		return unknown(ReasonInternal, err)
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		return unknown(ReasonDeadline, err)
	default:
		return unknown(ReasonStorage, err)
	}
}

// classifyCall maps the failure of a forwarded proposal. The outcome is unknown once the first byte was sent.
func classifyCall(err error) *ProposeError {
	var call *peer.CallError
	if !errors.As(err, &call) {
		return unknown(ReasonInternal, err)
	}

	expired := errors.Is(call.Err, context.DeadlineExceeded) || errors.Is(call.Err, context.Canceled)
	switch {
	case !call.Started && errors.Is(call.Err, peer.ErrBusy):
		return notCommitted(ReasonOverloaded, err)
	case errors.Is(call.Err, peer.ErrForbidden):
		return notCommitted(ReasonForbidden, err)
	case errors.Is(call.Err, peer.ErrNotMember):
		return notCommitted(ReasonNotMember, err)
	case !call.Started && errors.Is(call.Err, peer.ErrFrame):
		return notCommitted(ReasonTooLarge, err)
	case !call.Started:
		return notCommitted(ReasonNoLeader, err)
	case call.Remote:
		return unknown(ReasonInternal, err)
	case expired:
		return unknown(ReasonDeadline, err)
	default:
		return unknown(ReasonConnection, err)
	}
}

// encodeOutcome encodes the response to a forwarded proposal:
//
//	+---------+------------+--------+------------------------------+
//	| outcome | reason len | reason | result, or text of the error |
//	| u8      | u8         |        |                              |
//	+---------+------------+--------+------------------------------+
//
// An outcome of 0 means that the command was committed.
func encodeOutcome(result []byte, err *ProposeError) []byte {
	if err == nil {
		return append([]byte{0, 0}, result...)
	}

	text := ""
	if err.Err != nil {
		text = err.Err.Error()
	}
	b := append([]byte{byte(err.Outcome), byte(len(err.Reason))}, err.Reason...)
	return append(b, text...)
}

func decodeOutcome(b []byte) ([]byte, *ProposeError) {
	if len(b) < 2 || len(b) < 2+int(b[1]) || b[0] > byte(Unknown) {
		return nil, unknown(ReasonInternal, fmt.Errorf("%w: outcome of %d bytes", peer.ErrFrame, len(b)))
	}

	reason, rest := Reason(b[2:2+int(b[1])]), b[2+int(b[1]):]
	if b[0] == 0 {
		return rest, nil
	}
	return nil, &ProposeError{Outcome: Outcome(b[0]), Reason: reason, Err: errors.New(string(rest))}
}
