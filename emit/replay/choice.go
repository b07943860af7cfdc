package replay

import (
	"context"
	"crypto/sha256"
	"encoding/hex"

	"penstock/emit"
)

// Choice is what the receiving emitter's filter decides about one dead letter. The zero value means that the letter is
// sent.
type Choice struct {
	// Filtered means that the letter's own emitter does not select it, so the replay closes it without sending it.
	Filtered bool

	// Rejection, if set, explains why the letter is neither sent nor closed. It never quotes the payload.
	Rejection string
}

// choose divides the letters of one batch into a group to send and a group to close. It reports the rejected ones.
func (g letterGroup) choose(ctx context.Context, letters []OpenLetter) (groups []letterGroup, err error) {
	choices := make([]Choice, len(letters))
	g.letters = letters
	if g.deps.Choose != nil && !g.claim.IgnoreFilter {
		if choices, err = g.deps.Choose(ctx, letters); err != nil {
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
			g.respond(emit.ReplayStatus{ID: l.ID, State: emit.ReplayForbidden, Detail: "not sent: " + c.Rejection})
		case c.Filtered:
			filtered.letters = append(filtered.letters, l)
		default:
			send.letters = append(send.letters, l)
		}
	}

	if len(send.letters) < len(g.letters) {
		renamePart(send.letters)
	}

	for _, part := range []letterGroup{send, filtered} {
		if len(part.letters) == 0 {
			continue
		}
		if err := part.buildBatch(ctx); err != nil {
			return nil, err
		}
		groups = append(groups, part)
	}
	return groups, nil
}

// renamePart gives part of a batch an id of its own. If it kept the batch's id, the destination would mistake a later
// replay of the rest for a duplicate.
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
