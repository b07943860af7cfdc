package feed

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
)

// batch is the request that is being filled.
type batch struct {
	name    string
	scope   string
	records []record
	size    int
	end     mark // just after the last record
	skipped bool // an invalid line of the input was skipped
	closed  bool // the source was closed before this run
}

// fits reports whether r may join the batch, which must not be empty.
func (b *batch) fits(r record, maxBytes, maxEvents int) bool {
	hasRoom := b.size+len(r.data)+1 <= maxBytes && len(b.records) < maxEvents
	return hasRoom && r.kind == b.records[0].kind && !r.isBody()
}

func (b *batch) add(r record) {
	b.records = append(b.records, r)
	b.size += len(r.data) + 1
	b.end = r.end
}

// key derives the idempotency key from the request's bytes and their origin.
func (b *batch) key(records []record, body []byte) string {
	if len(records) == 0 {
		return ""
	}

	h := sha256.New()
	fmt.Fprintf(h, "%s\x00%d\x00", b.scope, records[0].start)
	h.Write(body)
	return "send-" + hex.EncodeToString(h.Sum(nil)[:16])
}
