package dlq

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"penstock/internal/delivery"
)

// ParcelBytes is the most that a Courier should bring to another volume at once, unless it is a single record.
const ParcelBytes = 2 << 20

// Line is a record as it is stored, with the fields that can be read without parsing it.
type Line struct {
	ID string
	delivery.EmitterRef
	Bytes []byte // with its newline; valid only until the callback returns
}

// Emitters returns the emitters that have records in the volume. It reads no file.
func (v *Volume) Emitters() []delivery.EmitterRef {
	v.mu.Lock()
	defer v.mu.Unlock()

	all := map[delivery.EmitterRef]bool{}
	maps.Copy(all, v.active.emitters)
	for i := range v.sealed {
		maps.Copy(all, v.sealed[i].emitters)
	}
	return slices.SortedFunc(maps.Keys(all), compareEmitters)
}

// Courier takes records to other nodes. Volume.HandOver calls its methods from one goroutine.
type Courier interface {
	// Wants reports whether the emitter's records should leave the volume.
	Wants(delivery.EmitterRef) bool
	// Add takes the record of such an emitter, including its noted replays.
	Add(context.Context, Line)
	// Flush sends what is left, and returns the ids that other nodes have confirmed since the last call.
	Flush(context.Context) map[delivery.EmitterRef][]string
	// Unmoved reports whether the emitter has stayed with the node that confirmed its records.
	Unmoved(delivery.EmitterRef) bool
}

// HandOver gives records to the courier, and removes those that have arrived. It returns their number. It works on one file
// at a time, which bounds its memory and rewrites each file once.
func (v *Volume) HandOver(ctx context.Context, c Courier) (removed int, err error) {
	add := func(_ uint64, line []byte) error {
		if ref := emitterOf(line); c.Wants(ref) {
			id, _, _ := headOf(line)
			c.Add(ctx, Line{ID: string(id), EmitterRef: ref, Bytes: line})
		}
		return ctx.Err()
	}

	for _, number := range v.numbers() {
		if !slices.ContainsFunc(v.emittersIn(number), c.Wants) {
			continue
		}
		if err := v.latestOf(number, add); err != nil {
			return removed, fmt.Errorf("hand over dead letters: %w", err)
		}

		n, err := v.release(ctx, c.Flush(ctx), c.Unmoved)
		removed += n
		if err != nil {
			return removed, fmt.Errorf("hand over dead letters: %w", err)
		}
	}
	return removed, nil
}

// TakeOver merges the records of another volume that open accepts, and removes those again that were resolved during the write.
// It may modify records, which must all be of one channel.
//
// The channel may exceed its quota a little. Otherwise two full volumes whose nodes have swapped emitters would wait for
// each other for ever, because each gains space only when the other takes its records.
func (v *Volume) TakeOver(ctx context.Context, records []Record, open func(*Record) bool) error {
	_, err := v.mergeOpen(ctx, records, open, overdraft{bytes: 2 * ParcelBytes, files: 2})
	return err
}

func (v *Volume) emittersIn(number uint64) []delivery.EmitterRef {
	v.mu.Lock()
	defer v.mu.Unlock()

	if number == v.next {
		return slices.Collect(maps.Keys(v.active.emitters))
	}
	for i := range v.sealed {
		if v.sealed[i].number == number {
			return slices.Collect(maps.Keys(v.sealed[i].emitters))
		}
	}
	return nil
}

// release removes records that another node has confirmed. It calls unmoved while nothing can be merged, because an
// emitter may have returned meanwhile. The other node then hands the records back, and removes its own copies.
func (v *Volume) release(ctx context.Context, confirmed map[delivery.EmitterRef][]string, unmoved func(delivery.EmitterRef) bool) (int, error) {
	v.mergeMu.Lock()
	defer v.mergeMu.Unlock()

	var changes []Change
	for ref, ids := range confirmed {
		if !unmoved(ref) {
			continue
		}
		for _, id := range ids {
			changes = append(changes, Change{ID: id, Resolved: true})
		}
	}

	if err := v.Update(ctx, changes); err != nil {
		return 0, err
	}
	return len(changes), nil
}

// emitterOf extracts the emitter from the start of a line.
func emitterOf(line []byte) delivery.EmitterRef {
	number := func(field string) uint64 {
		_, rest, _ := bytes.Cut(line, []byte(field))
		digits, _, _ := bytes.Cut(rest, []byte(","))
		n, _ := strconv.ParseUint(string(digits), 10, 64)
		return n
	}
	return delivery.EmitterRef{ChannelIndex: number(`,"channelIndex":`), EmitterIndex: number(`,"emitterIndex":`)}
}

func compareEmitters(a, b delivery.EmitterRef) int {
	return cmp.Or(cmp.Compare(a.ChannelIndex, b.ChannelIndex), cmp.Compare(a.EmitterIndex, b.EmitterIndex))
}
