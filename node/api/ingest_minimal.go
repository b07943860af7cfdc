package api

import (
	"net/http"
	"strings"

	"penstock/client/apitype"
	"penstock/node/ingest"
)

// prefersMinimal reports whether return=minimal is among the request's preferences (RFC 7240).
func prefersMinimal(h http.Header) bool {
	for _, list := range h.Values(apitype.HeaderPrefer) {
		for preference := range strings.SplitSeq(list, ",") {
			preference, _, _ = strings.Cut(preference, ";")
			if strings.EqualFold(strings.TrimSpace(preference), apitype.PreferMinimal) {
				return true
			}
		}
	}
	return false
}

// allNewAndValid reports whether the receipt has events, and each is stored as it was sent.
func allNewAndValid(receipt ingest.Receipt) bool {
	return len(receipt.Events) > 0 && len(receipt.Dups) == 0 && len(receipt.Kept) == 0 && receipt.Poisoned == 0
}

// minimalResponse is the short form of the response, from which the producer works out all that detail would list. It is
// only for new and valid CloudEvents, because the node may choose the number, the ids and the sources of other events.
func minimalResponse(receipt ingest.Receipt) *apitype.SendResult {
	first := apitype.Position{Index: receipt.Index, Ordinal: receipt.FirstOrdinal}
	return &apitype.SendResult{Index: receipt.Index, Accepted: int(receipt.Accepted), First: first}
}
