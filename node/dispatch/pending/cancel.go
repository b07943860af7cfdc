package pending

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"penstock/cluster/peer"
	"penstock/emit"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/loop"
)

const (
	// CancelMargin is how long before its due time an event can still be cancelled. It leaves a second for the commit,
	// on top of the two that emit.CancelSlack explains.
	CancelMargin = time.Second + confirmMargin
	// confirmMargin is how long before the due time the commit of a cancellation must be known.
	confirmMargin = 2 * emit.CancelSlack

	// cancelChunk is the most events in one command.
	cancelChunk = 1 << 14
	// cancelStepTime is how long one request of a bulk cancellation reads, so that a client can show progress.
	cancelStepTime = 2 * time.Second
	// cancelRetryPause is the time between two calls to the owner for one request of a producer.
	cancelRetryPause = 250 * time.Millisecond
)

var (
	// errCommit marks the failure of a proposal, which may be committed all the same.
	errCommit = errors.New("commit the cancellation")
	// errUnconfirmed marks the failure of a call to the owner, which may have cancelled events all the same.
	errUnconfirmed = errors.New("the outcome is unknown")
	errSpecChanged = errors.New("the emitter's due times have changed during the request")
)

// byOperator is the dedup key of an operator's cancellation. The producer knows nothing of such a cancellation, so its
// retry must remain a duplicate.
var byOperator [16]byte

// Result counts the pending and poison events that a cancellation has found.
type Result struct {
	// Cancelled events are discarded in the log, and get no attempt.
	Cancelled uint64 `json:"cancelled"`
	// TooLate events were due, nearly due, or already being sent. They may arrive.
	TooLate uint64 `json:"too_late"`
	// NoVerdicts stands for ErrNoVerdicts between nodes.
	NoVerdicts bool `json:"no_verdicts,omitempty"`
}

func (r *Result) add(other Result) {
	r.Cancelled += other.Cancelled
	r.TooLate += other.TooLate
}

// candidate is a pending or poison event that someone wants to cancel.
type candidate struct {
	seq    uint64
	due    int64  // 0 if it has no delay, and neverDue for poison
	copyOf uint64 // the event from which a replay has made it, or 0
}

const cancelEventMethod peer.Method[cancelEventRequest, cancelEventResponse] = "delayed.cancel-event"

// cancelEventRequest comes from a producer. Package peerauth checks Channel and Source against its token.
type cancelEventRequest struct {
	Ref     delivery.EmitterRef `json:"ref"`
	Channel string              `json:"channel"`
	Source  string              `json:"source"`
	EventID string              `json:"id"`
}

// cancelEventResponse is the owner's response to a cancelEventRequest.
type cancelEventResponse struct {
	Result
	// Interrupted says why the owner failed after it may have cancelled events. Errors lose their type between nodes,
	// so the owner's handler returns an error only if it has certainly changed nothing.
	Interrupted string `json:"interrupted,omitempty"`
}

// CancelEvent cancels all delayed and poison events of an emitter that have this source and id. The emitter must have a delay
// or a deliver_at. An empty Result means that this call has cancelled nothing. After an error, some of the events may be
// cancelled, and the call can be repeated.
//
// It tries again while the emitter restarts or changes its owner. If the producer had to repeat its request instead, it
// would hear "not pending" from the channel's other emitters, at which the request has succeeded.
func (s *Service) CancelEvent(ctx context.Context, e *fsm.EmitterInfo, source, id string) (Result, error) {
	request := cancelEventRequest{Ref: e.EmitterRef, Channel: e.Channel, Source: source, EventID: id}

	// Leave the caller time to respond.
	lastTry := time.Now().Add(peer.TimeLeft(ctx) * 3 / 4)

	var unconfirmed error
	for {
		result, err := s.askOwnerToCancel(ctx, e, request)
		if errors.Is(err, errUnconfirmed) {
			unconfirmed = err
		}

		// These responses all say that nothing was done, which is unknown after an unconfirmed try.
		notPending := err == nil && result == (Result{})
		if notPending || errors.Is(err, peer.ErrForbidden) || errors.Is(err, ErrNoVerdicts) {
			return Result{}, cmp.Or(unconfirmed, err)
		}
		if err == nil {
			return result, nil
		}

		if time.Until(lastTry) < cancelRetryPause || !loop.Sleep(ctx, cancelRetryPause) {
			return result, err
		}
		latest, exists := s.deps.Machine.Emitter(e.EmitterRef)
		if !exists {
			return result, err
		}
		e = &latest
	}
}

// askOwnerToCancel calls the owner once. Its error wraps errUnconfirmed unless the call has certainly changed nothing.
func (s *Service) askOwnerToCancel(ctx context.Context, e *fsm.EmitterInfo, request cancelEventRequest) (Result, error) {
	response, err := askOwner(ctx, s, e, cancelEventMethod, request)

	call, callFailed := errors.AsType[*peer.CallError](err)
	responseLost := callFailed && call.Started && !call.Remote
	if responseLost {
		return Result{}, fmt.Errorf("%w: %w", errUnconfirmed, err)
	}
	if response.Interrupted != "" {
		return Result{}, fmt.Errorf("%w: node %s: %s", errUnconfirmed, e.Owner, response.Interrupted)
	}
	if response.NoVerdicts {
		return Result{}, ErrNoVerdicts
	}
	return response.Result, err
}

func (s *Service) serveCancelEvent(ctx context.Context, q cancelEventRequest) (cancelEventResponse, error) {
	result, err := s.cancelEventHere(ctx, q)

	mayHaveCancelled := result != (Result{}) || errors.Is(err, errCommit)
	if err != nil && mayHaveCancelled {
		return cancelEventResponse{Interrupted: err.Error()}, nil
	}
	if errors.Is(err, ErrNoVerdicts) {
		return cancelEventResponse{Result: Result{NoVerdicts: true}}, nil
	}
	return cancelEventResponse{Result: result}, err
}

func (s *Service) cancelEventHere(ctx context.Context, q cancelEventRequest) (Result, error) {
	e, err := s.owned(ctx, q.Ref)
	if err != nil {
		return Result{}, err
	}
	if e.Channel != q.Channel {
		return Result{}, fmt.Errorf("the emitter does not belong to channel %.128q", q.Channel)
	}

	// Even if the lookup is incomplete, cancel what it has found. That event may be the one that holds up the emitter.
	seqs, incomplete := s.lookUp(ctx, e, q.Source, q.EventID)

	hashKey, _ := s.deps.Machine.HashKey() // A cluster with a channel has its key.
	dedupKey := event.DedupKeyOf(hashKey, e.ChannelIndex, q.Source, q.EventID)

	// The index has only hashes, so the event itself decides.
	result, err := s.cancelSeqs(ctx, e, seqs, dedupKey, func(d *emit.Delivery) bool {
		return d.Event.Source == q.Source && d.Event.ID == q.EventID
	})
	if err := cmp.Or(err, incomplete); err != nil || result != (Result{}) {
		return result, err
	}
	return Result{}, s.rememberCancellation(ctx, e, dedupKey)
}

const cancelOneMethod peer.Method[ID, Result] = "delayed.cancel"

// Cancel cancels one delayed event of an emitter. After an error it may be cancelled, and the call can be repeated.
func (s *Service) Cancel(ctx context.Context, e *fsm.EmitterInfo, seq uint64) (Result, error) {
	result, err := askOwner(ctx, s, e, cancelOneMethod, ID{Ref: e.EmitterRef, Seq: seq})
	if result.NoVerdicts {
		return Result{}, ErrNoVerdicts
	}
	return result, err
}

func (s *Service) cancelOneHere(ctx context.Context, id ID) (Result, error) {
	e, err := s.owned(ctx, id.Ref)
	if err != nil {
		return Result{}, err
	}

	result, err := s.cancelSeqs(ctx, e, []uint64{id.Seq}, byOperator, func(*emit.Delivery) bool { return true })
	if errors.Is(err, ErrNoVerdicts) {
		return Result{NoVerdicts: true}, nil
	}
	return result, err
}

// cancelSeqs cancels the wanted events among those with the given sequence numbers, which must ascend.
func (s *Service) cancelSeqs(ctx context.Context, e *fsm.EmitterInfo, seqs []uint64, dedupKey [16]byte, wanted func(*emit.Delivery) bool) (Result, error) {
	var total Result
	times := s.timetableOf(e)
	for chunk := range slices.Chunk(seqs, cancelChunk) {
		var found []candidate
		for _, seq := range chunk {
			_, err := s.visitCancellable(ctx, e, seq, seq, func(d *emit.Delivery, invalid bool) bool {
				if !wanted(d) {
					return true
				}
				if c, ok := s.candidateOf(ctx, e, times, d, invalid); ok {
					found = append(found, c)
				}
				return true
			})
			if err := cmp.Or(err, ctx.Err()); err != nil {
				return total, err
			}
		}

		result, err := s.cancel(ctx, e, found, dedupKey)
		total.add(result)
		if err != nil {
			return total, err
		}
	}
	return total, nil
}

const cancelSelectedMethod peer.Method[Bulk, BulkResult] = "delayed.cancel-selected"

// Bulk is one step of the cancellation or the purge of an emitter's selected events.
type Bulk struct {
	Ref       delivery.EmitterRef `json:"ref"`
	Selection Selection           `json:"selection"`
	// First and Last are the sequence numbers that remain to be examined.
	First uint64 `json:"first"`
	Last  uint64 `json:"last"`
	// DryRun only counts.
	DryRun bool `json:"dry_run,omitempty"`
}

// BulkResult is the result of one step. Events that were already due are not delayed, so it does not count them.
type BulkResult struct {
	Result
	// Next is the First of the next step. It is above Last after the final step.
	Next uint64 `json:"next"`
}

// CancelSelected takes one step of about two seconds. It reads the events from the log, so it also works if the emitter
// is paused, or has stopped reading because it has too many. After an error the step can be repeated.
func (s *Service) CancelSelected(ctx context.Context, e *fsm.EmitterInfo, step Bulk) (BulkResult, error) {
	step.Ref = e.EmitterRef
	result, err := askOwner(ctx, s, e, cancelSelectedMethod, step)
	if result.NoVerdicts {
		return BulkResult{}, ErrNoVerdicts
	}
	return result, err
}

func (s *Service) cancelSelectedHere(ctx context.Context, q Bulk) (BulkResult, error) {
	stopAt := time.Now().Add(min(cancelStepTime, peer.TimeLeft(ctx)/2))
	e, err := s.owned(ctx, q.Ref)
	if err != nil {
		return BulkResult{}, err
	}
	if !e.Spec.MayHaveDelayed() {
		return BulkResult{Next: q.Last + 1}, nil
	}

	out := BulkResult{Next: q.First}
	times := s.timetableOf(e)
	for {
		var found []candidate
		now := s.sentUntil()
		next, err := s.visitPending(ctx, e, out.Next, q.Last, func(d *emit.Delivery) bool {
			if q.Selection.selects(d) {
				if due, ok := times.dueOf(ctx, d); ok && due > now {
					found = append(found, candidate{seq: d.Seq, due: due, copyOf: d.Event.ReplayOf()})
				}
			}
			return len(found) < cancelChunk && time.Now().Before(stopAt)
		})
		if err := cmp.Or(err, ctx.Err()); err != nil {
			return out, err
		}

		result := Result{Cancelled: uint64(len(found))}
		if !q.DryRun {
			result, err = s.cancel(ctx, e, found, byOperator)
		}
		out.add(result)

		if errors.Is(err, ErrNoVerdicts) {
			// The error would hide what this step has counted. In that case the next step reports it.
			out.NoVerdicts = out.Cancelled == 0 && out.TooLate == 0
			return out, nil
		}
		if err != nil {
			return out, err
		}
		out.Next = next

		if out.Next > q.Last || !time.Now().Before(stopAt) {
			return out, nil
		}
	}
}

// cancel commits the cancellation of the candidates, which must ascend. e is the emitter as it was when their due times
// were computed. dedupKey is that of command.Cancel.
func (s *Service) cancel(ctx context.Context, e *fsm.EmitterInfo, candidates []candidate, dedupKey [16]byte) (Result, error) {
	if len(candidates) == 0 {
		return Result{}, nil
	}

	// Under an earlier spec or calendar these events may have been due, and their attempts may still be in flight.
	if s.deps.Outdated(e) {
		return Result{}, errors.New("the emitter is restarting with new settings")
	}

	// Package peerauth has checked the caller. Only a node may commit due times, so it does that in its own name.
	ctx = peer.WithGrant(ctx, nil)

	var total Result
	for len(candidates) > 0 {
		if err := s.awaitVerdicts(ctx, e.EmitterRef, candidates[len(candidates)-1].seq); err != nil {
			return total, err
		}

		result, again, err := s.commitCancel(ctx, e, candidates, dedupKey)
		if err != nil {
			return total, err
		}
		s.tellEmitter(ctx, e.EmitterRef, seqsOf(candidates))

		total.add(result)
		candidates = again
	}
	return total, nil
}

// commitCancel commits one command. It also returns the candidates that need another one.
func (s *Service) commitCancel(ctx context.Context, e *fsm.EmitterInfo, candidates []candidate, dedupKey [16]byte) (result Result, again []candidate, _ error) {
	sentEarly, finish := s.early.beginCancel(e.EmitterRef)
	defer finish()

	inTime := s.inTime(e, candidates, sentEarly)
	result.TooLate = uint64(len(candidates) - len(inTime))
	if len(inTime) == 0 {
		return result, nil, nil
	}

	cancel := cancelOf(e, inTime)
	cancel.DedupKey = dedupKey
	proposal, err := s.commandFor(ctx, cancel, inTime)
	if err != nil {
		return result, nil, err
	}
	committed, err := command.Commit[command.LettersResult](ctx, s.deps.Cluster, proposal)
	if err != nil {
		return result, nil, fmt.Errorf("%w: %w", errCommit, err)
	}
	if committed.Status != command.OK {
		return result, nil, errSpecChanged
	}

	// A resume may have come first without this node's knowledge, and the emitter is then about to send all that is due.
	if s.deps.Machine.Held() {
		if _, err := s.deps.Cluster.ReadIndex(ctx); err != nil {
			return result, nil, fmt.Errorf("%w: %w", errCommit, err)
		}
	}

	now := s.sentUntil()
	for i, c := range inTime {
		switch committed.States[i] {
		case command.CancelDone:
			// After a slow commit, the owner may have read the event for its attempt without having seen the cancellation.
			if c.due-now < int64(confirmMargin) {
				result.TooLate++
				continue
			}
			result.Cancelled++
		case command.CancelUndecided:
			again = append(again, c)
		case command.CancelTooLate:
			// The deadline is that of the earliest event, which the next command leaves out.
			if now > cancel.Deadline {
				again = append(again, c)
				continue
			}
			result.TooLate++
		}
	}
	return result, again, nil
}

// inTime returns the candidates that can still be cancelled.
func (s *Service) inTime(e *fsm.EmitterInfo, candidates []candidate, sentEarly map[ID]earlySend) []candidate {
	earliest := s.sentUntil() + int64(CancelMargin)
	return slices.DeleteFunc(slices.Clone(candidates), func(c candidate) bool {
		if c.due < earliest {
			return true
		}
		if len(sentEarly) == 0 {
			return false
		}
		_, isSent := sentEarly[s.batchOf(ID{Ref: e.EmitterRef, Seq: c.seq})]
		return isSent
	})
}

// cancelOf returns a command that applies only while all candidates are far enough from their due times.
func cancelOf(e *fsm.EmitterInfo, candidates []candidate) command.Cancel {
	earliest := slices.MinFunc(candidates, func(a, b candidate) int { return cmp.Compare(a.due, b.due) })
	return command.Cancel{
		EmitterRef:       e.EmitterRef,
		SpecVersion:      e.ChannelVersion,
		CalendarRevision: e.Calendar.Revision,
		Deadline:         earliest.due - int64(confirmMargin),
		Seqs:             seqsOf(candidates),
	}
}

func seqsOf(candidates []candidate) []uint64 {
	seqs := make([]uint64, len(candidates))
	for i, c := range candidates {
		seqs[i] = c.seq
	}
	return seqs
}

// tellEmitter lets a running emitter drop cancelled events from its memory. If that fails, it drops them when they are due.
func (s *Service) tellEmitter(ctx context.Context, ref delivery.EmitterRef, seqs []uint64) {
	// The response must not be lost because this optional step has used up the request's time.
	ctx, cancel := context.WithTimeout(ctx, peer.TimeLeft(ctx)/2)
	defer cancel()

	// Catch up with the log first, because the emitter drops only events whose cancellation is in this node's state.
	if _, err := s.deps.Cluster.ReadIndex(ctx); err != nil {
		return
	}
	if control := s.deps.Control(ref); control != nil {
		_ = control.DropCancelled(ctx, seqs)
	}
}
