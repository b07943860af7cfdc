package main

import (
	"fmt"
	"io"
	"maps"
	"slices"

	"penstock/client/apitype"
	"penstock/internal/humanize"
)

// outageTable shows how long a destination may be down from now on, at the recent rate of events.
func outageTable(w io.Writer, o *apitype.Outage) {
	if o == nil || len(o.Backlogs) == 0 {
		return
	}

	row(w, "SPACE", "USED", "LIMIT", "COVERS AN OUTAGE OF", "AT THE LIMIT")
	for _, name := range slices.Sorted(maps.Keys(o.Backlogs)) {
		u := o.Backlogs[name]
		row(w, "backlog of "+name, humanize.Bytes(u.Bytes), humanize.Bytes(u.LimitBytes), coveredText(u), "new events get 429")
	}

	row(w, "log, all channels", humanize.Bytes(o.Log.Bytes), humanize.Bytes(o.Log.LimitBytes), coveredText(o.Log),
		"the channel with the most gets 429")

	fmt.Fprintf(w, "The log's limit for undelivered events is a part of wal.max_bytes, which is %s. The rest is a reserve,\nso the log can be above its limit.\n", humanize.Bytes(o.LogMaxBytes))
	fmt.Fprintln(w)
}

// coveredText describes the longest outage that the remaining space can absorb.
func coveredText(u apitype.Usage) string {
	switch {
	case u.Bytes >= u.LimitBytes:
		return "none: it is full"
	case u.CoversSeconds == nil:
		return "(no recent events)"
	}
	return humanize.Seconds(*u.CoversSeconds)
}
