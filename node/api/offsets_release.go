package api

import (
	"cmp"
	"fmt"
	"net/http"

	"penstock/client/apitype"
	"penstock/fsm/command"
)

// releaseOffsets lets offsets that are guarded since a restore or a recovery follow their producer again.
func (a sourceAPI) releaseOffsets(r *http.Request, in body[apitype.OffsetReleaseRequest]) (apitype.OffsetRelease, *problem) {
	ctx, cancel := a.changeContext(r)
	defer cancel()

	req, prob := in.decode()
	action := actionOf(r, "offsets.release", req.Reason, pathTargets(r)...)
	if prob := cmp.Or(prob, checkReason(req.Reason, maxReason), checkOffsetRelease(req)); prob != nil {
		return apitype.OffsetRelease{}, a.reject(ctx, action, prob)
	}

	if prob := a.readIndex(ctx); prob != nil {
		return apitype.OffsetRelease{}, prob
	}
	ch, prob := a.channelOfPath(ctx, r)
	if prob != nil {
		return apitype.OffsetRelease{}, a.reject(ctx, action, prob)
	}

	release := command.OffsetRelease{Channel: ch.Name, Source: req.Source, WholeSource: req.Partition == nil}
	subject := fmt.Sprintf("source %.128q", req.Source)
	if req.Partition != nil {
		release.Partition = *req.Partition
		subject += fmt.Sprintf(", partition %.128q", release.Partition)
	}

	// Nothing is guarded below the command's feature level, so this also keeps it from older nodes.
	count := a.machine.Releasable(release)
	if count == 0 {
		return apitype.OffsetRelease{}, a.reject(ctx, action, notGuarded(subject))
	}

	return apitype.OffsetRelease{Released: count}, a.audited(ctx, action, subject, func() *problem {
		result, prob := a.commitPlain(ctx, release)
		if prob == nil && result.Status != command.OK {
			return notGuarded(subject)
		}
		return prob
	})
}

func checkOffsetRelease(req apitype.OffsetReleaseRequest) *problem {
	if req.Source == "" || len(req.Source) > maxSourceBytes {
		return badRequest(fmt.Sprintf("source: got %d bytes, want 1 to %d", len(req.Source), maxSourceBytes)).notCommitted()
	}
	if req.Partition != nil && len(*req.Partition) > maxSourceBytes {
		return badRequest(fmt.Sprintf("partition: got %d bytes, want at most %d", len(*req.Partition), maxSourceBytes)).notCommitted()
	}
	return nil
}

func notGuarded(subject string) *problem {
	return newProblem(http.StatusConflict, apitype.KindConflict, "nothing to release", "no offset is held back for "+subject).notCommitted()
}
