package api

import (
	"cmp"
	"context"
	"encoding/hex"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/calendar"
	"penstock/internal/spec"
	"penstock/node/audit"
)

const (
	actionRestoreReserve = "channel.restore-reserve"
	actionRestoreFinish  = "channel.restore-finish"
	actionRestoreCancel  = "channel.restore-cancel"

	// maxRestoreBatchBytes fits the largest event in base64.
	maxRestoreBatchBytes = 2 * event.MaxBodyBytes
	maxRestoreMoment     = 256
	maxMessageID         = 128
)

func (a channelAPI) restoreProgress(r *http.Request) (apitype.RestoreProgress, *problem) {
	ctx, cancel := a.changeContext(r)
	defer cancel()
	return a.latestRestore(ctx, r.PathValue("channel"))
}

func (a channelAPI) latestRestore(ctx context.Context, name string) (apitype.RestoreProgress, *problem) {
	ch, prob := a.latestChannel(ctx, name)
	progress := apitype.RestoreProgress{
		Copied:      ch.Restore.Copied,
		Total:       ch.Restore.Total,
		Holds:       ch.Restore.Holds,
		Placeholder: ch.Restore.Placeholder,
	}
	if ch.Restore.Begun() {
		progress.ID = hex.EncodeToString(ch.Restore.ID[:])
	}
	return progress, prob
}

// beginRestore reserves a channel's name, or begins its restore (docs/internals/design/backup.md#restoring-one-channel).
func (a channelAPI) beginRestore(r *http.Request, in body[apitype.RestoreRequest]) (apitype.RestoreProgress, *problem) {
	ctx, cancel := a.changeContext(r)
	defer cancel()
	name := r.PathValue("channel")

	req, prob := in.decode()
	action := actionOf(r, actionRestoreReserve, req.Reason, pathTargets(r)...)
	if req.ID != "" {
		action.Name = audit.ChannelRestore
	}
	if req.Release {
		action.Name = actionRestoreCancel
	}
	if req.AllowReorder {
		action.Reason = "allowing reorder: " + req.Reason
	}
	if prob = cmp.Or(prob, checkReason(req.Reason, maxActionReason-len("allowing reorder: "))); prob != nil {
		return apitype.RestoreProgress{}, a.reject(ctx, action, prob)
	}

	cmd, want, prob := a.restoreCommand(ctx, name, req)
	if prob != nil {
		return apitype.RestoreProgress{}, a.reject(ctx, action, prob)
	}

	var result command.ChannelResult
	if req.ID == "" {
		result, prob = a.changeChannel(ctx, action, "", cmd)
	} else {
		detail := fmt.Sprintf("%d deliveries from %.*s", req.Total, maxRestoreMoment, req.Moment)
		result, prob = a.writeRestoredSpec(ctx, action, detail, &want, cmd)
	}
	if result.Status == command.VersionMismatch {
		return apitype.RestoreProgress{}, restoreConflict(result.Message)
	}
	if prob != nil {
		return apitype.RestoreProgress{}, prob
	}
	return a.latestRestore(ctx, name)
}

// writeRestoredSpec commits the start of a restore, which gives the channel the spec want unless it has one already.
func (a channelAPI) writeRestoredSpec(ctx context.Context, action audit.Action, detail string, want *spec.Channel,
	cmd command.RestoreBegin,
) (command.ChannelResult, *problem) {
	if prob := a.readIndex(ctx); prob != nil {
		return command.ChannelResult{}, prob
	}

	have, exists := a.machine.Channel(want.Name)
	if !exists || have.Restore.Placeholder {
		return a.writeSpec(ctx, action, detail, fsm.ChannelInfo{}, want, cmd)
	}

	// Leave the caller's spec out of the command, or deleting the channel right now would let it in without a record.
	cmd.Spec = have.Spec.Canonical()
	return a.changeChannel(ctx, action, detail, cmd)
}

// restoreCommand validates a request, and returns its command and spec. The spec must pass the same checks as one
// that is applied.
func (a channelAPI) restoreCommand(ctx context.Context, name string, req apitype.RestoreRequest) (cmd command.RestoreBegin, want spec.Channel, prob *problem) {
	if req.Release && req.ID != "" {
		return cmd, want, badRequest("release: only without an id").notCommitted()
	}

	cmd.Release = req.Release
	cmd.AllowReorder = req.AllowReorder
	text := []byte(`{"semantics": "at-least-once", "order": "none"}`) // A placeholder has no emitters and no sources.
	if req.ID != "" {
		if cmd.ID, prob = restoreID(req.ID); prob != nil {
			return cmd, want, prob
		}
		cmd.Total = req.Total
		cmd.Paused = req.Paused
		text = req.Spec
	}

	// Validation compiles the schema, which is CPU-heavy.
	if prob := waitForCore(ctx); prob != nil {
		return cmd, want, prob
	}
	want, err := channelSpec(name, text)
	if err != nil {
		return cmd, want, badSpec(err.Error())
	}
	want, err = want.WithKept(&spec.Channel{})
	if err != nil {
		return cmd, want, badSpec(err.Error())
	}
	if err := a.checkSettings(&want); err != nil {
		return cmd, want, badSpec(err.Error())
	}

	cmd.Spec = want.Canonical()
	if prob := a.requireEnabled(command.ChannelPut{Spec: cmd.Spec}, "channel not restored"); prob != nil {
		return cmd, want, prob
	}
	return cmd, want, a.verifyPlugins(ctx, &want)
}

// restoreEvents adds a batch, unless the channel has it already. Either way it responds with the progress.
func (a channelAPI) restoreEvents(r *http.Request, in body[apitype.RestoreBatch]) (apitype.RestoreProgress, *problem) {
	ctx, cancel := a.changeContext(r)
	defer cancel()

	batch, prob := in.decode()
	if prob != nil {
		return apitype.RestoreProgress{}, prob
	}
	id, prob := restoreID(batch.ID)
	if prob != nil {
		return apitype.RestoreProgress{}, prob
	}
	copies, prob := restoredCopies(batch.Events, a.machine.Calendar(), a.machine.HistoryID())
	if prob != nil {
		return apitype.RestoreProgress{}, prob
	}

	ch, prob := a.latestChannel(ctx, r.PathValue("channel"))
	if prob != nil {
		return apitype.RestoreProgress{}, prob
	}
	if ch.Restore.ID != id {
		return apitype.RestoreProgress{}, restoreConflict("no restore with this id has begun in the channel")
	}
	if ch.Restore.Copied == batch.Offset {
		finish := actionOf(r, actionRestoreFinish, "", pathTargets(r)...)
		if prob := a.commitCopies(ctx, ch, copies, finish); prob != nil {
			return apitype.RestoreProgress{}, prob
		}
	}
	return a.latestRestore(ctx, ch.Name)
}

// commitCopies adds the next copies. Only the last ones are audited, because a record for each batch would flood the trail.
func (a channelAPI) commitCopies(ctx context.Context, ch fsm.ChannelInfo, copies []event.Event, finish audit.Action) *problem {
	missing := ch.Restore.Total - ch.Restore.Copied
	if uint64(len(copies)) > missing {
		return restoreConflict(fmt.Sprintf("events: got %d, but the restore lacks only %d", len(copies), missing))
	}

	add := func() *problem {
		step := command.RestoreRequest{ID: ch.Restore.ID, Offset: ch.Restore.Copied}
		if err := a.ingester.Restore(ctx, ch, step, copies); err != nil {
			return a.ingestProblem(err)
		}
		return nil
	}
	if uint64(len(copies)) < missing {
		return add()
	}
	return a.audited(ctx, finish, fmt.Sprintf("all %d events are committed", ch.Restore.Total), add)
}

// restoredCopies addresses restored events to their emitters.
func restoredCopies(events []apitype.RestoredEvent, cal calendar.Calendar, history [16]byte) ([]event.Event, *problem) {
	if n := len(events); n == 0 || n > event.MaxEvents {
		return nil, badRequest(fmt.Sprintf("events: got %d, want 1 to %d", n, event.MaxEvents)).notCommitted()
	}

	copies := make([]event.Event, len(events))
	for i, d := range events {
		e, err := event.DecodeRecord(d.Event)
		if err != nil {
			return nil, badRequest(fmt.Sprintf("events[%d].event: %v", i, err)).notCommitted()
		}
		if len(d.MessageID) > maxMessageID || !event.FitsAttribute(d.MessageID) {
			return nil, badRequest(fmt.Sprintf("events[%d].message_id: want at most %d printable bytes", i, maxMessageID)).notCommitted()
		}
		addressees := event.AddressedTo(d.Emitters...)
		if addressees == "" || !event.FitsAttribute(addressees) {
			return nil, badRequest(fmt.Sprintf("events[%d].emitters: want the names of 1 to %d emitters", i, spec.MaxEmitters)).notCommitted()
		}

		// A detour through calendar times would move the end of a delay by every correction since the backup.
		stamps := d.Stamps
		if stamps.History != hex.EncodeToString(history[:]) {
			stamps = apitype.RestoredStamps{DelayFrom: cal.CurrentStamp(d.DelayFrom), Sent: cal.Stamp(d.Sent)}
		}
		if stamps.DelayFrom < 0 || stamps.Sent < 0 {
			return nil, badRequest(fmt.Sprintf("events[%d].stamps: want no negative numbers", i)).notCommitted()
		}

		// The offset keeps a batch from being added twice. Deduplication would drop pending events that share an id.
		e.ServerID = true
		e.SetOwn(event.ExtensionQueue, addressees)
		e.SetOwn(event.ExtensionMessageID, d.MessageID)
		e.SetOwn(event.ExtensionSent, strconv.FormatInt(stamps.Sent/int64(time.Millisecond), 10))
		e.SetOwn(event.ExtensionRestored, strconv.FormatInt(stamps.DelayFrom, 10))
		copies[i] = e
	}
	return copies, nil
}

func restoreID(text string) ([16]byte, *problem) {
	var zero [16]byte
	raw, err := hex.DecodeString(text)
	if err != nil || len(raw) != len(zero) || [16]byte(raw) == zero {
		return zero, badRequest("id: want 32 hexadecimal digits that are not all zero").notCommitted()
	}
	return [16]byte(raw), nil
}

func restoreConflict(detail string) *problem {
	return newProblem(http.StatusConflict, apitype.KindConflict, "channel not restored", detail).notCommitted()
}
