package dlq

import (
	"fmt"
	"maps"
	"slices"

	"penstock/internal/limit/fairshare"
)

// overdraft is how far a write may take a channel beyond its quota. The limits of the whole volume still apply.
type overdraft struct{ bytes, files int64 }

// marginOfParked is the negative overdraft of parked events. An emitter goes on without their records, so they must not take
// the last space from its dead letters and poison, which would block it.
func (v *Volume) marginOfParked() overdraft {
	const share = 8
	return overdraft{bytes: -v.cfg.MaxBytes / share, files: -int64(v.cfg.MaxFiles) / share}
}

// checkSpace returns ErrFull if n more bytes of a channel do not fit, even after checking for deleted files and compacting.
func (v *Volume) checkSpace(channel string, n int64, extra overdraft) error {
	if v.overWith(channel, n, extra) == "" {
		return nil
	}

	if err := v.refresh(); err != nil {
		return err
	}
	if v.overWith(channel, n, extra) != "" {
		if err := v.compact(); err != nil {
			return err
		}
	}

	if bound := v.overWith(channel, n, extra); bound != "" {
		return fmt.Errorf("%w for channel %s, which holds %d of %d bytes in %d sealed files: replay or discard its dead letters, or raise dead_letter.%s",
			ErrFull, channel, v.bytesOf(channel), v.bytes(), len(v.sealed), bound)
	}
	return nil
}

// over returns the name of the limit whose quota n more bytes of a channel would exceed, or "".
func (v *Volume) over(channel string, n int64) string { return v.overWith(channel, n, overdraft{}) }

func (v *Volume) overWith(channel string, n int64, extra overdraft) string {
	own := v.bytesOf(channel)
	fileSize := v.cfg.SegmentBytes

	// A sealed file counts as a full one, because it takes no more records.
	files := fairshare.Use{Limit: int64(v.cfg.MaxFiles) * fileSize, Used: int64(len(v.sealed))*fileSize + v.active.size, Own: own}
	fits := func(u fairshare.Use, more, extra int64) bool { return u.Used+more <= u.Limit && u.Fits(more-extra) }

	switch {
	case !fits(fairshare.Use{Limit: v.cfg.MaxBytes, Used: v.bytes(), Own: own}, n, extra.bytes):
		return "max_bytes"
	case !fits(files, min(n, fileSize), extra.files*fileSize): // one append never starts two files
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

// largest returns the channel that holds the most bytes, or "" if the volume is empty.
func (v *Volume) largest() (channel string) {
	held := map[string]int64{}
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
