package calendar

import (
	"strconv"
	"strings"
	"time"
)

// Repeats reports whether the calendar had already reached the time of a stamp before it was set back. Stamp then maps
// that time to an earlier instant.
func (c Calendar) Repeats(stamp int64) bool { return c.Stamp(c.Time(stamp)) < stamp }

// Cursor is Timestamp for a time that a client sends back to continue its work. If the time repeats, it is followed by "@"
// and the stamp, so that Parse returns the same instant.
func (c Calendar) Cursor(stamp int64) string {
	if !c.Repeats(stamp) {
		return c.Timestamp(stamp)
	}
	return c.Timestamp(stamp) + "@" + strconv.FormatInt(stamp, 10)
}

// Parse returns the positive stamp of a time in RFC 3339, or of a Cursor. It reports false for any other text, including
// a cursor whose time and stamp disagree.
func (c Calendar) Parse(text string) (stamp int64, ok bool) {
	timeText, stampText, hasStamp := strings.Cut(text, "@")
	at, err := time.Parse(time.RFC3339, timeText)
	if err != nil {
		return 0, false
	}
	if !hasStamp {
		return c.Stamp(at), true
	}

	stamp, err = strconv.ParseInt(stampText, 10, 64)
	if err != nil || stamp <= 0 || !c.Time(stamp).Equal(at) {
		return 0, false
	}
	return stamp, true
}
