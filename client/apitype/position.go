package apitype

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
)

// Position is where an event was first committed: a log index, and an ordinal within that entry. It never changes.
// Its text is INDEX.ORD. The zero Position is unset, because indexes start at 1.
type Position struct {
	Index   uint64
	Ordinal uint32
}

// ParsePosition reads INDEX or INDEX.ORD. A missing ordinal is 0.
func ParsePosition(s string) (Position, error) {
	before, after, dotted := strings.Cut(s, ".")
	index, err := strconv.ParseUint(before, 10, 64)
	var ordinal uint64
	if err == nil && dotted {
		ordinal, err = strconv.ParseUint(after, 10, 32)
	}
	if err != nil {
		return Position{}, fmt.Errorf("position %q: want INDEX or INDEX.ORD, both unsigned decimal numbers", s)
	}
	return Position{Index: index, Ordinal: uint32(ordinal)}, nil
}

// String returns INDEX.ORD.
func (p Position) String() string {
	return strconv.FormatUint(p.Index, 10) + "." + strconv.FormatUint(uint64(p.Ordinal), 10)
}

// IsZero reports whether p is unset.
func (p Position) IsZero() bool { return p.Index == 0 }

// TagFlag is set in the ordinal of a cursor, such as the header Penstock-Next, if its other bits also identify the part of the log that
// the reader has seen. No event has such an ordinal.
const TagFlag = 1 << 30

// HasTag reports whether p is a cursor with TagFlag.
func (p Position) HasTag() bool { return p.Ordinal&TagFlag != 0 }

// Compare orders positions as the log does.
func (p Position) Compare(q Position) int {
	return cmp.Or(cmp.Compare(p.Index, q.Index), cmp.Compare(p.Ordinal, q.Ordinal))
}

// MarshalText encodes p like String.
func (p Position) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

// UnmarshalText decodes p like ParsePosition.
func (p *Position) UnmarshalText(b []byte) (err error) {
	*p, err = ParsePosition(string(b))
	return err
}
