package event

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
)

// Position is where an event was first committed: a log index and an ordinal within that entry. It never
// changes (I6).
//
// The ordinal counts the events of all requests in the entry, including rejected ones, so positions depend
// only on the log. The zero Position is unset, because indexes start at 1.
type Position struct {
	Index   uint64
	Ordinal uint32
}

// String returns INDEX.ORD, the form used in URLs, responses and on the command line.
func (p Position) String() string {
	return strconv.FormatUint(p.Index, 10) + "." + strconv.FormatUint(uint64(p.Ordinal), 10)
}

// IsZero reports whether p is unset.
func (p Position) IsZero() bool { return p.Index == 0 }

// Compare orders positions as the log does.
func (p Position) Compare(q Position) int {
	if c := cmp.Compare(p.Index, q.Index); c != 0 {
		return c
	}
	return cmp.Compare(p.Ordinal, q.Ordinal)
}

// MarshalText encodes p like String.
func (p Position) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

// UnmarshalText decodes p like ParsePosition.
func (p *Position) UnmarshalText(b []byte) error {
	q, err := ParsePosition(string(b))
	if err != nil {
		return err
	}
	*p = q
	return nil
}

// ParsePosition reads INDEX or INDEX.ORD; a missing ordinal is 0.
func ParsePosition(s string) (Position, error) {
	indexText, ordinalText, dotted := strings.Cut(s, ".")
	index, err := strconv.ParseUint(indexText, 10, 64)
	if err != nil {
		return Position{}, fmt.Errorf("position %q: want INDEX or INDEX.ORD, both unsigned decimal numbers", s)
	}
	if !dotted {
		return Position{Index: index}, nil
	}

	ordinal, err := strconv.ParseUint(ordinalText, 10, 32)
	if err != nil {
		return Position{}, fmt.Errorf("position %q: want INDEX or INDEX.ORD, both unsigned decimal numbers", s)
	}
	return Position{Index: index, Ordinal: uint32(ordinal)}, nil
}
