// Package audit writes the audit trail: the replicated record of operators' acts.
//
// Every act has two entries in the log. The intent is committed before the act starts, and the outcome after it
// ends (P9, I9). If the node dies in between, the state machine closes the intent as unknown. A Mirror copies the
// records to a local file. The records themselves are kept by package fsm, and HTTP is left to node/api.
package audit

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/google/uuid"

	"penstock/cluster"
	"penstock/cluster/peer"
	"penstock/fsm"
	"penstock/fsm/command"
)

// outcomeWait limits how long the node tries to commit an outcome.
const outcomeWait = 10 * time.Second

// ErrNoIntent means that an act did not start, because its intent was not committed (P9).
var ErrNoIntent = errors.New("nothing was done because the audit intent was not committed")

// Cluster commits commands.
type Cluster interface {
	Propose(ctx context.Context, command []byte) ([]byte, error)
}

// Act describes an operator's request. The log keeps the first 1024 bytes of each string.
type Act struct {
	Actor, Action, Reason, RequestID string
	Targets                          []string
}

// Trail commits intents and outcomes. It is safe for concurrent use.
type Trail struct {
	cluster  Cluster
	log      *slog.Logger
	refusals *refusals
}

// New returns a Trail that commits through c.
func New(c Cluster, log *slog.Logger) *Trail {
	return &Trail{cluster: c, log: log, refusals: newRefusals()}
}

// Do commits the intent, calls do with the intent's id, and commits the result, one of the fsm.Audit constants.
// Every error wraps ErrNoIntent and means that do was not called.
func (t *Trail) Do(ctx context.Context, act Act, do func(intent [16]byte) (result, detail string)) error {
	id, err := t.commitIntent(ctx, act)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNoIntent, err)
	}
	result, detail := fsm.AuditUnknown, "the act did not return" // recorded if do panics
	defer func() { t.commitOutcome(ctx, id, result, detail) }()
	result, detail = do(id)
	return nil
}

// Reject records an act that was refused before it started. Repeated refusals share one record with their count.
func (t *Trail) Reject(ctx context.Context, act Act, why string) {
	record, skipped := t.refusals.record(act.Actor, act.Action, time.Now())
	if !record {
		t.log.Debug("repeated refusal gets no audit record", "action", act.Action, "actor", act.Actor, "why", why)
		return
	}
	if skipped > 0 {
		why = fmt.Sprintf("%s (and %d more of this actor and action on this node since the last record)", why, skipped)
	}
	act.Targets = act.Targets[:min(len(act.Targets), 100)]
	ctx, cancel := detach(ctx)
	defer cancel()
	id, err := t.commitIntent(ctx, act)
	if err != nil {
		t.log.Warn("cannot record a refused act", "action", act.Action, "actor", act.Actor, "why", why, "error", err)
		return
	}
	t.commitOutcome(ctx, id, fsm.AuditRejected, why)
}

// detach returns a context for records that the node writes in its own name. They must reach the trail even if
// the client has disconnected or its token has been revoked.
func detach(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(peer.WithGrant(context.WithoutCancel(ctx), nil), outcomeWait)
}

func (t *Trail) commitIntent(ctx context.Context, act Act) ([16]byte, error) {
	id := [16]byte(uuid.New())
	res, err := t.propose(ctx, command.AuditIntent{
		ID: id, Actor: act.Actor, Action: act.Action, Reason: act.Reason, RequestID: act.RequestID, Targets: act.Targets,
	})
	if err != nil {
		return id, err
	}
	if res.Status != command.OK {
		reason := cluster.ReasonInternal
		if res.Status == command.TooMany {
			reason = cluster.ReasonOverloaded
		}
		err := fmt.Errorf("audit intent refused: %s: %s", res.Status, res.Message)
		return id, &cluster.ProposeError{Outcome: cluster.NotCommitted, Reason: reason, Err: err}
	}
	t.log.Info("act started", "action", act.Action, "actor", act.Actor, "intent", hex.EncodeToString(id[:]),
		"request", act.RequestID, "ids", act.Targets)
	return id, nil
}

func (t *Trail) commitOutcome(ctx context.Context, id [16]byte, result, detail string) {
	ctx, cancel := detach(ctx)
	defer cancel()
	log := t.log.With("intent", hex.EncodeToString(id[:]), "result", result)
	for {
		res, err := t.propose(ctx, command.AuditOutcome{ID: id, Result: result, Detail: detail})
		if err == nil {
			log.Info("act ended", "detail", detail, "status", res.Status)
			return
		}
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
			log.Error("cannot commit the outcome of an act; the audit trail will show it as unknown", "error", err)
			return
		}
	}
}

func (t *Trail) propose(ctx context.Context, c command.Command) (command.PlainResult, error) {
	answer, err := t.cluster.Propose(ctx, command.Encode(c))
	if err != nil {
		return command.PlainResult{}, err
	}
	return command.DecodePlainResult(answer)
}
