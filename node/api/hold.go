package api

import (
	"cmp"
	"net/http"
	"time"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/fsm/command"
)

// heldRetryAfter is what the producers of a held cluster are told. A hold lasts minutes, because it waits for a person.
const heldRetryAfter = 5 * time.Second

// notWhileHeld rejects an operator's request that would send something. It is no 503, so that no client waits for the resume.
func notWhileHeld(title string) *problem {
	return newProblem(http.StatusConflict, apitype.KindConflict, title, fsm.HeldText).notCommitted()
}

// resume ends the hold after a restore or a recovery. Without a hold, it changes nothing.
func (a clusterAPI) resume(r *http.Request, in body[apitype.ReasonRequest]) (apitype.Resumed, *problem) {
	ctx, cancel := a.changeContext(r)
	defer cancel()

	req, prob := in.decode()
	action := actionOf(r, "cluster.resume", req.Reason)
	if prob := cmp.Or(prob, checkReason(req.Reason, maxActionReason)); prob != nil {
		return apitype.Resumed{}, a.reject(ctx, action, prob)
	}
	if prob := a.readIndex(ctx); prob != nil {
		return apitype.Resumed{}, prob
	}

	// No cluster is held below the command's feature level, so this also keeps it from older nodes.
	if !a.machine.Held() {
		return apitype.Resumed{}, nil
	}

	defer a.diagnosis.Refresh()
	return apitype.Resumed{WasHeld: true}, a.audited(ctx, action, "", func() *problem {
		_, prob := a.commitPlain(ctx, command.Hold{Held: false})
		return prob
	})
}
