// Package audit writes the audit trail: the replicated record of operators' actions.
//
// Every action has two entries in the log. The intent is committed before the action starts, and the outcome after it
// ends (P9, I9). If the node dies in between, the state machine closes the intent as unknown. A Mirror copies the
// records to a local file. The records themselves are kept by package fsm, and HTTP is left to node/api.
package audit

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"

	"penstock/cluster"
	"penstock/cluster/peer"
	"penstock/fsm"
	"penstock/fsm/command"
)

// outcomeTimeout limits how long the node tries to commit an outcome.
const outcomeTimeout = 10 * time.Second

// MaxTargets is the number of targets that the record of a rejected action lists at most.
const MaxTargets = 50

// ErrNoIntent means that an action did not start, because its intent was not committed (P9).
var ErrNoIntent = errors.New("nothing was done because the audit intent was not committed")

// Cluster commits commands and provides the cluster's time.
type Cluster interface {
	Propose(ctx context.Context, command []byte) ([]byte, error)
	Now() time.Time
}

// Action describes an operator's request. The log keeps the first 1024 bytes of each string.
type Action struct {
	Actor, Name, Reason, RequestID string
	Targets                        []string
	// Changes are lines that say what a ChannelPut or ChannelRestore changes, or what a ConnectorCheck contacts.
	// The log keeps them whole.
	Changes []string

	// Routine marks a call that a protocol's clients make all the time. The quota never rejects it; see Do.
	Routine bool
}

// Trail commits intents and outcomes. It is safe for concurrent use.
type Trail struct {
	cluster    Cluster
	log        *slog.Logger
	rejections *rejections
	quota      *quota
}

// New returns a Trail that rejects actions rather than push a record younger than window out of m.
func New(c Cluster, m *fsm.Machine, window time.Duration, log *slog.Logger) *Trail {
	q := &quota{machine: m, pending: map[[16]byte]*fsm.AuditRecord{}}
	t := &Trail{cluster: c, log: log, rejections: newRejections(), quota: q}
	t.SetWindow(window)
	return t
}

// SetWindow changes how long records are protected. Zero turns the protection off.
func (t *Trail) SetWindow(d time.Duration) { t.quota.window.Store(int64(d)) }

// Do commits the intent, calls do with the intent's id, and commits the result, one of the fsm.Audit constants.
// Every error wraps ErrNoIntent and means that do was not called.
//
// A routine action that is beyond its quota runs without a record of its own, and with an id of zero.
func (t *Trail) Do(ctx context.Context, action Action, do func(intent [16]byte) (result, detail string)) error {
	id, err := t.commitIntent(ctx, action, "")
	if errors.Is(err, ErrQuota) && action.Routine {
		result, detail := do([16]byte{})
		t.summarize(ctx, action, result, detail)
		return nil
	}
	if errors.Is(err, ErrQuota) {
		t.Reject(ctx, action, ErrQuota.Error())
	}
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNoIntent, err)
	}

	result, detail := fsm.AuditUnknown, "the action did not return" // recorded if do panics
	defer func() { t.commitOutcome(ctx, id, result, detail) }()
	result, detail = do(id)
	return nil
}

// longAction is how long the intent of DoLong stays open. An older one would look like an action whose node has died.
const longAction = time.Minute

// DoLong is Do for an action that may take hours, such as a download. If it outlasts longAction, its record is closed as
// unknown, and a second record has the result. The action must not be routine.
func (t *Trail) DoLong(ctx context.Context, action Action, do func() (result, detail string)) error {
	id, err := t.commitIntent(ctx, action, "")
	if errors.Is(err, ErrQuota) {
		t.Reject(ctx, action, ErrQuota.Error())
	}
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNoIntent, err)
	}

	overdue := time.AfterFunc(longAction, func() {
		t.commitOutcome(ctx, id, fsm.AuditUnknown, "it was still running after a minute, so its result gets a record of its own")
	})

	result, detail := fsm.AuditUnknown, "the action did not return" // recorded if do panics
	defer func() {
		if overdue.Stop() {
			t.commitOutcome(ctx, id, result, detail)
		} else {
			t.recordEnded(ctx, action, result, detail)
		}
	}()
	result, detail = do()
	return nil
}

// recordEnded writes a whole record, in the node's own name, for an action that has ended.
func (t *Trail) recordEnded(ctx context.Context, action Action, result, detail string) {
	ctx, cancel := detach(ctx)
	defer cancel()

	id, err := t.commitIntent(ctx, action, "")
	if err != nil {
		t.log.Warn("cannot record the result of an action", "action", action.Name, "actor", action.Actor,
			"result", result, "detail", detail, "error", err)
		return
	}
	t.commitOutcome(ctx, id, result, detail)
}

// summarize logs a routine action that has had no intent. Like rejections, such actions share one record with their count.
func (t *Trail) summarize(ctx context.Context, action Action, result, detail string) {
	t.log.Info("routine action ended without an audit record", "action", action.Name, "actor", action.Actor,
		"request", action.RequestID, "ids", action.Targets, "result", result, "detail", detail)

	record, skipped := t.rejections.record(action.Actor, "routine "+action.Name, time.Now())
	if !record {
		return
	}

	action.Routine = false
	detail += fmt.Sprintf(" (routine; %d more of this actor and action since the last record are only in the log of this node)", skipped)
	t.recordEnded(ctx, action, result, strings.TrimSpace(detail))
}

// Reject records an action that was rejected before it started. Repeated rejections share one record with their count.
func (t *Trail) Reject(ctx context.Context, action Action, why string) {
	record, skipped := t.rejections.record(action.Actor, action.Name, time.Now())
	if !record {
		t.log.Debug("duplicate rejection gets no audit record", "action", action.Name, "actor", action.Actor, "why", why)
		return
	}
	if skipped > 0 {
		why = fmt.Sprintf("%s (and %d more of this actor and action on this node since the last record)", why, skipped)
	}

	// The request was not validated, so its strings may have any length.
	action.Reason = fmt.Sprintf("%.1024s", action.Reason)
	action.Changes = nil
	action.Targets = slices.Clone(action.Targets[:min(len(action.Targets), MaxTargets)])
	for i, target := range action.Targets {
		action.Targets[i] = fmt.Sprintf("%.128s", target)
	}

	ctx, cancel := detach(ctx)
	defer cancel()
	id, err := t.commitIntent(ctx, action, fsm.AuditRejected)
	if err != nil {
		t.log.Warn("cannot record a rejected action", "action", action.Name, "actor", action.Actor, "why", why, "error", err)
		return
	}
	t.commitOutcome(ctx, id, fsm.AuditRejected, why)
}

// detach returns a context for records that the node writes in its own name. They must reach the trail even if
// the client has disconnected or its token has been revoked.
func detach(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(peer.WithGrant(context.WithoutCancel(ctx), nil), outcomeTimeout)
}

// commitIntent reserves quota and commits the intent. result is the outcome if it is known in advance.
func (t *Trail) commitIntent(ctx context.Context, action Action, result string) ([16]byte, error) {
	id := [16]byte(uuid.New())
	targets := action.stored()

	record := &fsm.AuditRecord{
		ID:        id,
		Actor:     action.Actor,
		Action:    action.Name,
		Reason:    action.Reason,
		RequestID: action.RequestID,
		Targets:   targets,
		At:        t.cluster.Now().UnixNano(),
		Open:      true,
		Result:    result,
	}
	if err := t.quota.reserve(record, action.Routine); err != nil {
		return id, &cluster.ProposeError{Outcome: cluster.NotCommitted, Reason: cluster.ReasonOverloaded, Err: err}
	}

	res, err := command.Commit[command.PlainResult](ctx, t.cluster, command.AuditIntent{
		ID:        id,
		Actor:     action.Actor,
		Action:    action.Name,
		Reason:    action.Reason,
		RequestID: action.RequestID,
		Targets:   targets,
	})
	if err != nil {
		if pe, ok := errors.AsType[*cluster.ProposeError](err); ok && pe.Outcome != cluster.Unknown {
			t.quota.cancel(id)
		}
		return id, err
	}
	if res.Status != command.OK {
		t.quota.cancel(id)
		reason := cluster.ReasonInternal
		if res.Status == command.TooMany {
			reason = cluster.ReasonOverloaded
		}
		err := fmt.Errorf("audit intent rejected: %s: %s", res.Status, res.Message)
		return id, &cluster.ProposeError{Outcome: cluster.NotCommitted, Reason: reason, Err: err}
	}

	t.log.Info("action started", "action", action.Name, "actor", action.Actor, "intent", hex.EncodeToString(id[:]),
		"request", action.RequestID, "ids", action.Targets, "changes", action.loggedChanges())
	return id, nil
}

// commitOutcome records an action's result. It retries for up to outcomeTimeout, even if ctx has ended.
func (t *Trail) commitOutcome(ctx context.Context, id [16]byte, result, detail string) {
	ctx, cancel := detach(ctx)
	defer cancel()

	log := t.log.With("intent", hex.EncodeToString(id[:]), "result", result)
	for {
		res, err := command.Commit[command.PlainResult](ctx, t.cluster, command.AuditOutcome{ID: id, Result: result, Detail: detail})
		if err == nil {
			if res.Status != command.OK {
				log = log.With("not_recorded", res.Status)
			}
			log.Info("action ended", "detail", detail)
			return
		}

		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
			log.Error("cannot commit the outcome of an action; the audit trail will show it as unknown", "error", err)
			return
		}
	}
}
