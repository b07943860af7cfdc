package emit

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
)

// Choice is the answer of the receiving emitter's selection for one dead letter. The zero value sends it.
type Choice struct {
	// Filtered means that its own emitter does not select it. The replay closes it.
	Filtered bool
	// Refusal says why it is neither sent nor closed. It quotes no payload.
	Refusal string
}

// choose divides the letters of one batch into a group to send and a group to close. It answers the refused ones.
func (g replayGroup) choose(ctx context.Context, letters []OpenLetter) (groups []replayGroup) {
	if g.letters = letters; g.to.Choose == nil || g.claim.IgnoreFilter {
		return []replayGroup{g}
	}
	choices, err := g.to.Choose(ctx, g.letters)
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

const detailFiltered = "not sent: the emitter does not select the event"
