package historycopy

import (
	"context"
	"errors"
	"fmt"
	"sort"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/peer"
	"penstock/cluster/replica"
	"penstock/wal"
)

// The copy moves backwards, but disks and the request for entries read forwards. So a node first asks the donor where the next
// segment's worth of entries begins, which only the donor can know.

const offerMethod peer.Method[offerRequest, offerResponse] = "history.offer"

const (
	// A Copier holds one offer in memory, so these limit its memory and the size of its segments. The last entry may come on top.
	maxOfferBytes   = 16 << 20
	maxOfferEntries = 1 << 16

	callTimeout = 3 * time.Second
)

// offerRequest asks for about Bytes of the entries that end with Last, and for none below First.
type offerRequest struct {
	First uint64           `json:"first"`
	Last  replica.Position `json:"last"`
	Bytes int64            `json:"bytes"`
}

// offerResponse offers the entries from First up to the request's Last. PrevTerm is the term of the entry before them.
type offerResponse struct {
	First    uint64 `json:"first"`
	PrevTerm uint64 `json:"prev_term"`
}

func (c *Copier) offer(_ context.Context, request offerRequest) (offerResponse, error) {
	// The last entry is committed. If this log has it too, the entries before it are committed as well (Raft's log matching
	// property), and can't change while we read them.
	last := request.Last.Index
	if term, err := c.termOf(last); err != nil || term != request.Last.Term {
		return offerResponse{}, errors.Join(fmt.Errorf("this node lacks entry %d of term %d", last, request.Last.Term), err)
	}

	base, _ := c.deps.Log.Base()
	lowest := max(request.First, base+1, firstPayload)
	if lowest > last {
		return offerResponse{}, fmt.Errorf("this node has no wanted entry up to %d", last)
	}

	// Go back as far as the limits allow.
	bytesAfter := c.deps.Log.SizeFrom(last)
	candidates := int(min(last-lowest, maxOfferEntries-1))
	before := sort.Search(candidates, func(n int) bool { return c.deps.Log.SizeFrom(last-uint64(n)-1)-bytesAfter > request.Bytes })

	// Offer less if damage hides the term that the new segment's header needs.
	for first := last - uint64(before); ; first++ {
		prevTerm, err := c.termOf(first - 1)
		if _, damaged := errors.AsType[*wal.DamageError](err); !damaged || first == last {
			return offerResponse{First: first, PrevTerm: prevTerm}, err
		}
	}
}

// termOf returns the term of an entry or of the log's base. It fails if the base moves past index during the call.
func (c *Copier) termOf(index uint64) (uint64, error) {
	if base, term := c.deps.Log.Base(); index == base {
		return term, nil
	}

	var e raft.Log
	if err := c.deps.Log.GetLog(index, &e); err != nil {
		return 0, fmt.Errorf("read the term of entry %d: %w", index, err)
	}
	return e.Term, nil
}
