package main

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"

	"penstock/client/apitype"
	"penstock/internal/words"
)

// outageTable shows how long a destination may be down from now on, at the recent rate of events.
func outageTable(w io.Writer, o *apitype.Outage) {
	if o == nil || len(o.Backlogs) == 0 {
		return
	}
	row(w, "SPACE", "USED", "LIMIT", "COVERS AN OUTAGE OF", "AT THE LIMIT")
	for _, name := range slices.Sorted(maps.Keys(o.Backlogs)) {
		u := o.Backlogs[name]
		row(w, "backlog of "+name, words.Bytes(u.Bytes), words.Bytes(u.LimitBytes), coveredText(u.CoversSeconds), cmp.Or(atLimit[o.OnUnresolved], o.OnUnresolved))
	}
	row(w, "log, all channels", words.Bytes(o.Log.Bytes), words.Bytes(o.Log.LimitBytes), coveredText(o.Log.CoversSeconds),
		"new events get 429, unless the nodes drop old dead letters")
	fmt.Fprintln(w)
}

// atLimit explains the values of retention.on_unresolved.
var atLimit = map[string]string{"reject": "new events get 429", "dead_letter": "the oldest events become dead letters"}

func coveredText(seconds *float64) string {
	if seconds == nil {
		return "(no recent events)"
	}
	return words.Seconds(*seconds)
}
