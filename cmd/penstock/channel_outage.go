package main

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"penstock/client/apitype"
)

// outageTable shows how long a destination may be down from now on, at the recent rate of events.
func outageTable(w io.Writer, o *apitype.Outage) {
	if o == nil || len(o.Backlogs) == 0 {
		return
	}
	row(w, "SPACE", "USED", "LIMIT", "COVERS AN OUTAGE OF", "THEN")
	for _, name := range slices.Sorted(maps.Keys(o.Backlogs)) {
		u := o.Backlogs[name]
		row(w, "backlog of "+name, mib(u.Bytes), mib(u.LimitBytes), coveredText(u.CoversSeconds), o.OnUnresolved)
	}
	row(w, "log, all channels", mib(o.Log.Bytes), mib(o.Log.LimitBytes), coveredText(o.Log.CoversSeconds), "dead_letter.overflow")
	fmt.Fprintln(w)
}

func coveredText(seconds *float64) string {
	const day = 24 * 60 * 60
	switch {
	case seconds == nil:
		return "(no recent events)"
	case *seconds > 365*day:
		return "over a year"
	case *seconds > 2*day:
		return fmt.Sprintf("%.1f days", *seconds/day)
	}
	return (time.Duration(*seconds) * time.Second).String()
}
