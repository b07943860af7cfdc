package emit

import (
	"context"
	"crypto/sha256"
	"encoding/hex"

	"penstock/internal/delivery"
)

// Choice is the answer of the receiving emitter's selection for one dead letter. The zero value sends it.
type Choice struct {
	// Filtered means that its own emitter does not select it. The replay closes it.
	Filtered bool
	// Refusal says why it is neither sent nor closed. It quotes no payload.
	Refusal string
}

// choose divides the letters of one batch into a group to send and a group to close. It answers the refused ones.
func (r *Replayer) choose(ctx context.Context, g replayGroup) (groups []replayGroup) {
	if r.deps.Choose == nil || g.claim.IgnoreFilter {
		return []replayGroup{g}
	}
	choices, err := r.deps.Choose(ctx, g.letters)
	if err != nil {
		g.all(ReplayNotDelivered, "not sent: "+oneLine(err.Error()))
		return nil
	}
	send, filtered := g, g
	send.letters, filtered.letters, filtered.filtered = nil, nil, true
	for i, l := range g.letters {
		switch c := choices[i]; {
		case c.Refusal != "":
			g.answer(ReplayStatus{ID: l.ID, State: ReplayForbidden, Detail: "not sent: " + c.Refusal})
		case c.Filtered:
			filtered.letters = append(filtered.letters, l)
		default:
			send.letters = append(send.letters, l)
		}
	}
	if len(send.letters) < len(g.letters) {
		renamePart(send.letters)
	}
	for _, part := range []replayGroup{send, filtered} {
		if len(part.letters) > 0 {
			groups = append(groups, part)
		}
	}
	return groups
}

// renamePart gives a part of a batch an id of its own. Under the batch's id, a destination would take a later replay
// of the rest for a repeat.
func renamePart(letters []OpenLetter) {
	h := sha256.New()
	for _, l := range letters {
		h.Write([]byte(l.ID))
	}
	id := hex.EncodeToString(h.Sum(nil)[:16])
	for i := range letters {
		letters[i].BatchID = id
	}
}

// closeFiltered closes the letters of g without an attempt.
func (r *Replayer) closeFiltered(g replayGroup) {
	if !r.maySend(&g) || !r.claim(&g) {
		return
	}
	var outcomes []Outcome
	var results []ReplayResult
	for _, l := range g.letters {
		outcomes = append(outcomes, Outcome{First: l.Seq, Last: l.Seq, Kind: delivery.Filtered, At: r.cfg.Now()})
		results = append(results, ReplayResult{Letter: l, Closed: true})
	}
	if !r.commitFor(&g, outcomes) {
		return
	}
	for _, l := range g.letters {
		r.meter.replayed(string(ReplayFiltered))
		r.log.Info("dead letter closed as filtered", "id", l.ID)
	}
	g.all(ReplayFiltered, detailFiltered)
	r.deps.Letters.Resolved(context.WithoutCancel(r.ctx), results)
}

const detailFiltered = "not sent: the emitter does not select the event"

// commitFor commits the outcomes of a claimed group. On failure it reports a status for each letter.
func (r *Replayer) commitFor(g *replayGroup, outcomes []Outcome) bool {
	err := r.commit(outcomes)
	if err != nil {
		r.log.Warn("cannot commit the outcome of a replay", "id", g.letters[0].ID, "outcome", outcomes[0].Kind.String(), "error", err)
		r.deps.Letters.Over(g.claim, g.seqs())
		g.all(ReplayUnknown, "the outcome is not committed; look up the id for the result")
	}
	return err == nil
}
