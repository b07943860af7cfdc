package sqs

import (
	"context"
	"encoding/xml"
	"slices"
	"strings"
)

const (
	maxEntries = 10
	maxEntryID = 80
)

// entryAction returns one result for each entry, or an error for all. It serves an action and its batch form.
type entryAction func(*call, context.Context, []entry) ([]entryResult, error)

// entryResult has more than an id only for a send.
type entryResult struct {
	XMLName                                              xml.Name `json:"-"`
	ID                                                   string   `json:"Id,omitempty" xml:"Id,omitempty"`
	MessageID                                            string   `json:"MessageId,omitempty" xml:"MessageId,omitempty"`
	MD5OfMessageBody, SequenceNumber                     string   `json:",omitempty" xml:",omitempty"`
	MD5OfMessageAttributes, MD5OfMessageSystemAttributes string   `json:",omitempty" xml:",omitempty"`

	err error
}

type batchResult struct {
	Successful []entryResult
	Failed     []entryFailure `xml:"BatchResultErrorEntry"`
}

type entryFailure struct {
	ID            string `json:"Id" xml:"Id"`
	SenderFault   bool
	Code, Message string
}

// single adapts an entryAction to a request with one entry.
func single(do entryAction) func(*call, context.Context) (any, error) {
	return func(c *call, ctx context.Context) (any, error) {
		results, err := do(c, ctx, []entry{c.entry})
		if err != nil {
			return nil, err
		}
		return &results[0], results[0].err
	}
}

// batch adapts an entryAction to a batch request, in which a bad entry does not fail the others.
func batch(do entryAction) func(*call, context.Context) (any, error) {
	return func(c *call, ctx context.Context) (any, error) {
		if err := checkEntries(c.Entries); err != nil {
			return nil, err
		}

		results, err := do(c, ctx, c.Entries)

		out := batchResult{make([]entryResult, 0, len(results)), []entryFailure{}}
		name := c.Action + "ResultEntry"
		for i, r := range results {
			r.ID = c.Entries[i].ID
			r.XMLName.Local = name
			if r.err == nil {
				out.Successful = append(out.Successful, r)
			} else {
				out.Failed = append(out.Failed, entryFailure{r.ID, true, KindOf(r.err).code, r.err.Error()})
			}
		}
		return out, err
	}
}

func checkEntries(all []entry) error {
	switch {
	case len(all) == 0:
		return emptyBatch.Errorf("Entries: a batch needs at least one")
	case len(all) > maxEntries:
		return tooManyEntries.Errorf("Entries: %d, more than the limit of %d", len(all), maxEntries)
	}

	bytes := 0
	for i, e := range all {
		if !isName(e.ID, maxEntryID, "-_") {
			return invalidEntryID.Errorf("Id of entry %d: %.100q is not 1 to %d letters, digits, '-' and '_'", i+1, e.ID, maxEntryID)
		}
		if slices.ContainsFunc(all[:i], func(earlier entry) bool { return earlier.ID == e.ID }) {
			return idsNotDistinct.Errorf("Id of entry %d: an earlier entry has %q too", i+1, e.ID)
		}
		bytes += e.size()
	}
	if bytes > maxMessageBytes {
		return batchTooLong.Errorf("Entries: the messages have %d bytes together, more than the limit of %d", bytes, maxMessageBytes)
	}
	return nil
}

// isName reports whether s consists of 1 to maxLen letters, digits and characters from marks.
func isName(s string, maxLen int, marks string) bool {
	return s != "" && len(s) <= maxLen && !strings.ContainsFunc(s, func(r rune) bool {
		return (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && (r < '0' || r > '9') && !strings.ContainsRune(marks, r)
	})
}
