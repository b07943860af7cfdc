package api

import (
	"net/http"
	"net/http/pprof"
)

// Profiles returns the handler for the debug port. Profiles reveal stacks and the command line, and they cost
// CPU time, so they need the role admin.
func (a *API) Profiles() http.Handler {
	return a.newMux([]route{
		{pattern: "GET /debug/pprof/", need: needAdmin, handle: handler{serve: pprof.Index}},
		{pattern: "GET /debug/pprof/cmdline", need: needAdmin, handle: handler{serve: pprof.Cmdline}},
		{pattern: "GET /debug/pprof/profile", need: needAdmin, handle: handler{serve: pprof.Profile}},
		{pattern: "GET /debug/pprof/trace", need: needAdmin, handle: handler{serve: pprof.Trace}},
	})
}
