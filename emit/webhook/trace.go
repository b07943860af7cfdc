package webhook

import (
	"net/http"

	"penstock/event"
)

// setTrace adds the headers of W3C Trace Context, unless the spec has set its own.
func setTrace(header http.Header, t event.Trace) {
	if t.Parent == "" || header[event.HeaderTraceParent] != nil {
		return
	}
	header[event.HeaderTraceParent] = []string{t.Parent}
	if t.State != "" {
		header[event.HeaderTraceState] = []string{t.State}
	}
}
