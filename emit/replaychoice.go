package emit

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
)

// Choice is the decision of the receiving emitter's selection for one dead letter. The zero value sends it.
type Choice struct {
	// Filtered means that its own emitter does not select it. The replay closes it.
	Filtered bool
	// Rejection says why it is neither sent nor closed. It quotes no payload.
	Rejection string
}

// choose divides the letters of one batch into a group to send and a group to close. It reports the rejected ones.
func (g replayGroup) choose(ctx context.Context, letters []OpenLetter) (groups []replayGroup, err error) {
	choices := make([]Choice, len(letters))
	g.letters = letters
	if g.to.Choose != nil && !g.claim.IgnoreFilter {
		if choices, err = g.to.Choose(ctx, letters); err != nil {
			return nil, err
		}
	}
	send := g
	filtered := g
	send.letters = nil
	filtered.letters = nil
	filtered.filtered = true
	for i, l := range g.letters {
		switch c := choices[i]; {
		case c.Rejection != "":
			g.respond(ReplayStatus{ID: l.ID, State: ReplayForbidden, Detail: "not sent: " + c.Rejection})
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
		if len(part.letters) == 0 {
			continue
		}
		if err := part.outline(ctx); err != nil {
			return nil, err
		}
		groups = append(groups, part)
	}
	return groups, nil
}

// renamePart gives a part of a batch an id of its own. Under the batch's id, a destination would take a later replay
// of the rest for a duplicate.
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
