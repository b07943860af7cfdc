package dlq

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"penstock/internal/limit/fairshare"
)

// checkSpace returns ErrFull if n more bytes of a channel do not fit, even after checking for deleted files and compacting.
func (v *Volume) checkSpace(channel string, n int64) error {
	if v.over(channel, n) == "" {
		return nil
	}

	if err := v.refresh(); err != nil {
		return err
	}
	if v.over(channel, n) != "" {
		if err := v.compact(); err != nil {
			return err
		}
	}

	if bound := v.over(channel, n); bound != "" {
		return fmt.Errorf("%w for channel %s, which holds %d of %d bytes in %d sealed files: replay or discard its dead letters, or raise dead_letter.%s",
			ErrFull, channel, v.bytesOf(channel), v.bytes(), len(v.sealed), bound)
	}
	return nil
}

// over returns the name of the limit whose quota n more bytes of a channel would exceed, or "".
func (v *Volume) over(channel string, n int64) string {
	own := v.bytesOf(channel)
	fileSize := v.cfg.SegmentBytes

	// A sealed file counts as a full one, because it takes no more records.
	files := fairshare.Use{Limit: int64(v.cfg.MaxFiles) * fileSize, Used: int64(len(v.sealed))*fileSize + v.active.size, Own: own}
	switch {
	case !(fairshare.Use{Limit: v.cfg.MaxBytes, Used: v.bytes(), Own: own}).Fits(n):
		return "max_bytes"
	case !files.Fits(min(n, fileSize)): // one append never starts two files
		return "max_files"
	}
	return ""
}

// bytesOf returns the size of a channel's records.
func (v *Volume) bytesOf(channel string) int64 {
	n := v.active.channels[channel]
	for i := range v.sealed {
		n += v.sealed[i].channels[channel]
	}
	return n
}

// largest returns the channel that would hold most after n more bytes of the given one.
func (v *Volume) largest(channel string, n int64) string {
	held := map[string]int64{channel: n}
	for _, s := range append([]segment{v.active}, v.sealed...) {
		for name, bytes := range s.channels {
			held[name] += bytes
		}
	}

	for _, name := range slices.Sorted(maps.Keys(held)) {
		if held[name] > held[channel] {
			channel = name
		}
	}
	return channel
}

// freeSpace makes space for n bytes of a channel. The largest channel loses its records in the oldest file that has any.
// freeSpace holds no lock while Discard runs.
func (v *Volume) freeSpace(ctx context.Context, channel string, n int64) error {
	v.dropMu.Lock()
	defer v.dropMu.Unlock()

	v.mu.Lock()
	bound := v.over(channel, n)
	victim := v.largest(channel, n)
	if bound == "" { // another drop has freed space
		v.mu.Unlock()
		return nil
	}
	number, err := v.oldestFileOf(victim)
	v.mu.Unlock()
	if err != nil {
		return err
	}

	_, err = v.dropFrom(ctx, number, bound, func(r *Record) bool { return r.Channel == victim })
	return err
}

// oldestFileOf returns the number of the oldest file with records of a channel, and seals that file.
func (v *Volume) oldestFileOf(channel string) (uint64, error) {
	if i := slices.IndexFunc(v.sealed, func(s segment) bool { return s.channels[channel] > 0 }); i >= 0 {
		return v.sealed[i].number, nil
	}
	if v.active.channels[channel] == 0 {
		return 0, fmt.Errorf("%w: channel %s has nothing to drop", ErrFull, channel)
	}

	number := v.next
	return number, v.sealActive()
}
