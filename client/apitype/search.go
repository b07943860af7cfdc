package apitype

import (
	"cmp"
	"slices"
)

// SearchResult is one page of a search of a channel's events. A page may be short or empty although more events match.
// The search has ended only if Next is zero.
type SearchResult struct {
	Events []FoundEvent `json:"events"` // newest first
	// Next is the value of ?before= for the next page.
	Next Position `json:"next,omitzero"`

	// The search runs from the log index ToIndex down to FromIndex, and has come to ReachedIndex. The ToIndex of a first
	// page is the value of ?after= that selects the events which have arrived since.
	FromIndex    uint64 `json:"from_index"`
	ToIndex      uint64 `json:"to_index"`
	ReachedIndex uint64 `json:"reached_index"`
	// Examined counts the events that this page has compared. ReachedAt is when the oldest of them was accepted.
	Examined  int    `json:"examined"`
	ReachedAt string `json:"reached_at,omitempty"`

	// FirstIndex is the first readable index. Below it, the search finds only carried events. PartlyDeleted means that
	// the searched range may have had other events down there.
	FirstIndex    uint64 `json:"first_index"`
	PartlyDeleted bool   `json:"partly_deleted"`
	// HistoryFrom is the time after which the log has all events of the channel. It is empty if there never was one.
	HistoryFrom string `json:"history_from,omitempty"`

	// FilterFailures counts the events of this page for which the filter failed. They are not in Events, but might match.
	FilterFailures      int            `json:"filter_failures"`
	NewestFilterFailure *FilterFailure `json:"newest_filter_failure,omitempty"`

	// Field is set in a search for a field or by a filter. It covers only this page, so join those of all pages with FieldReport.Add.
	Field *FieldReport `json:"field,omitempty"`
}

// FieldReport tells a search for a value that no event has from one for a field that no event has.
type FieldReport struct {
	// Compared counts the events whose data was searched, and Present means that one of them has the field, with any value.
	Compared int  `json:"compared"`
	Present  bool `json:"present"`
	// Name is set in a search by a filter, to the last name of the field that all those events lack. It is empty if Present is set.
	Name string `json:"name,omitempty"`
	// Similar has a few fields that may have been meant, the likeliest first. It is empty if Present is set.
	Similar []string `json:"similar,omitempty"`
}

// MaxSimilarFields limits FieldReport.Similar.
const MaxSimilarFields = 3

// Add adds the field report of the next page of a search.
func (f *FieldReport) Add(page *SearchResult) {
	if page.Field == nil {
		// An older node doesn't say, so its events may have had the field.
		f.Present = f.Present || page.Examined > 0
	} else {
		f.Compared += page.Field.Compared
		f.Name = cmp.Or(f.Name, page.Field.Name)
		f.Present = f.Present || page.Field.Present || (page.Field.Name != "" && page.Field.Name != f.Name)
		for _, name := range page.Field.Similar {
			if len(f.Similar) < MaxSimilarFields && !slices.Contains(f.Similar, name) {
				f.Similar = append(f.Similar, name)
			}
		}
	}

	if f.Present {
		f.Name, f.Similar = "", nil
	}
}

// Missing reports whether there were events to compare, and none of them has the field.
func (f FieldReport) Missing() bool { return f.Compared > 0 && !f.Present }

// FoundEvent is one result of a search.
type FoundEvent struct {
	Position   Position `json:"position"`
	AcceptedAt string   `json:"accepted_at"`
	ID         string   `json:"id"`
	Source     string   `json:"source"`
	Type       string   `json:"type"`
	Subject    string   `json:"subject,omitempty"`
	Key        string   `json:"key,omitempty"` // the order key
	Size       int      `json:"size"`          // of the data, in bytes
	// Preview is the start of the data, up to 200 bytes. It is empty if these bytes are not UTF-8.
	Preview string `json:"preview,omitempty"`
	// Deliveries has the state at each emitter. It is empty if a lost log entry keeps the node from knowing.
	Deliveries []DeliverySummary `json:"deliveries,omitempty"`

	// Seq is the event's sequence number in its channel, starting at 1.
	Seq uint64 `json:"seq,omitempty"`
}

// DeliverySummary is the state of an event at one emitter.
type DeliverySummary struct {
	Emitter string `json:"emitter"`
	// State is pending, delivered, filtered, dead, poison, discarded, lost or not-started. It is resolved if the delivery
	// has ended, is no open dead letter, and the node has not found its outcome in time.
	State string `json:"state"`
	// Parked is set if a pending event was rejected or ran out of retries, and blocks later events with its key.
	Parked bool `json:"parked,omitempty"`
	// Replayed is set if the event was filtered or discarded, and a node remembers that a replay has delivered it since.
	Replayed bool `json:"replayed,omitempty"`
}

// SearchStates returns the delivery states by which a search can select. Parked events are also pending.
func SearchStates() []string {
	return []string{"pending", "parked", "delivered", "filtered", "dead", "poison", "discarded", "lost"}
}

// FilterFailure says why the filter of a search failed for one event.
type FilterFailure struct {
	Position Position `json:"position"`
	Reason   string   `json:"reason"`
}
