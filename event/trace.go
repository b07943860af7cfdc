package event

import (
	"net/http"
	"slices"
	"strings"
)

// These extensions hold the context in which an event was created (CloudEvents, extension "Distributed Tracing"). They
// are not content: a retry with another context is no conflict.
const (
	ExtensionTraceParent = "traceparent"
	ExtensionTraceState  = "tracestate"
)

// The headers of W3C Trace Context, in the canonical form.
const (
	HeaderTraceParent = "Traceparent"
	HeaderTraceState  = "Tracestate"
)

const (
	// traceParentBytes is the length of version 00: "00-", the trace's id, "-", the span's id, "-", the flags.
	traceParentBytes = 55
	// maxTraceStateBytes is the length that W3C Trace Context asks every system to pass on.
	maxTraceStateBytes = 512
)

// Trace is a W3C trace context. The zero value is none. This package returns only valid ones, so they are safe in headers.
type Trace struct {
	// Parent has version 00. State is optional, and has at most 512 bytes.
	Parent, State string
}

// ID returns the trace's id, as 32 hexadecimal digits. It is "" for the zero value.
func (t Trace) ID() string {
	if t.Parent == "" {
		return ""
	}
	return t.Parent[3:35]
}

// Sampled reports whether the sender may have recorded its span.
func (t Trace) Sampled() bool { return t.Parent != "" && unhex(t.Parent[54])&1 == 1 }

// Trace returns the event's context. It is zero if the event has none, or an invalid one.
func (e *Event) Trace() Trace {
	parent, _ := e.Extension(ExtensionTraceParent)
	if parent == "" {
		return Trace{}
	}
	state, _ := e.Extension(ExtensionTraceState)
	return parseTrace(parent, state)
}

// TraceOfHeader returns the context of a request. It is zero if the request has none, or an invalid one.
func TraceOfHeader(h http.Header) Trace {
	parents := h[HeaderTraceParent]
	if len(parents) != 1 {
		return Trace{}
	}
	return parseTrace(parents[0], strings.Join(h[HeaderTraceState], ","))
}

func parseTrace(parent, state string) Trace {
	if !validTraceParent(parent) {
		return Trace{}
	}

	// Later versions start with the same fields, so they can be truncated to version 00.
	if parent[:2] != "00" {
		parent = "00" + parent[2:traceParentBytes]
	}
	return Trace{Parent: parent, State: usableTraceState(state)}
}

func validTraceParent(p string) bool {
	if len(p) < traceParentBytes || p[:2] == "ff" {
		return false
	}
	if len(p) > traceParentBytes && (p[:2] == "00" || p[traceParentBytes] != '-') {
		return false
	}

	for i := range traceParentBytes {
		c := p[i]
		separator := i == 2 || i == 35 || i == 52
		lowerHex := ('0' <= c && c <= '9') || ('a' <= c && c <= 'f')
		if (separator && c != '-') || (!separator && !lowerHex) {
			return false
		}
	}

	// Neither the trace id nor the span id may be all zeros.
	return strings.Trim(p[3:35], "0") != "" && strings.Trim(p[36:52], "0") != ""
}

// usableTraceState drops whole entries from the end of a long state. It returns "" unless the rest is printable ASCII.
func usableTraceState(state string) string {
	if len(state) > maxTraceStateBytes {
		state = state[:max(0, strings.LastIndexByte(state[:maxTraceStateBytes+1], ','))]
	}
	if strings.ContainsFunc(state, func(r rune) bool { return r < ' ' || r > '~' }) {
		return ""
	}
	return state
}

func isTrace(name string) bool { return name == ExtensionTraceParent || name == ExtensionTraceState }

const (
	// tracedRequestBytes is the size to which contexts may fill a request. It is well below the limit of a command.
	tracedRequestBytes = 7<<20 + 512<<10
	// copiedStateBytes bounds the copies of one state in a request.
	copiedStateBytes = 1 << 20
)

// AddTrace gives t to the events that have neither of its attributes. Copies of the events are not affected.
//
// A context must never cause a rejection. So where an event or the request lacks space, AddTrace leaves out first the state,
// and then the parent.
func AddTrace(events []Event, t Trace) {
	if t.Parent == "" {
		return
	}

	added := t.extensionsFor(events)

	// Most events of a request have the same extensions, so they can share the result.
	var before, after []Extension
	for i := range events {
		e := &events[i]
		if i == 0 || !slices.Equal(e.Extensions, before) {
			before, after = e.Extensions, withTrace(e.Extensions, added)
		}
		e.Extensions = after
	}
}

// extensionsFor returns as much of t as the request has space for.
func (t Trace) extensionsFor(events []Event) []Extension {
	space := tracedRequestBytes
	for i := range events {
		space -= envelopeSize + recordBound(&events[i])
	}

	const overhead = 4 // the kind and the two lengths
	parents := len(events) * (overhead + len(ExtensionTraceParent) + len(t.Parent))
	states := len(events) * (overhead + len(ExtensionTraceState) + len(t.State))
	both := []Extension{{Name: ExtensionTraceParent, Value: t.Parent}, {Name: ExtensionTraceState, Value: t.State}}

	switch {
	case parents > space:
		return nil
	case t.State == "" || states > min(space-parents, copiedStateBytes):
		return both[:1]
	}
	return both
}

// withTrace returns an event's extensions with the trace context added. It leaves room for the order key, which the channel
// may still derive.
func withTrace(own, added []Extension) []Extension {
	space := MaxExtensions - len(own)
	if !hasExtension(own, ExtensionKey) {
		space--
	}
	if space <= 0 || slices.ContainsFunc(own, func(x Extension) bool { return isTrace(x.Name) }) {
		return own
	}

	all := slices.Concat(own, added[:min(space, len(added))])
	slices.SortFunc(all, func(a, b Extension) int { return strings.Compare(a.Name, b.Name) })
	return all
}

// SharedTrace returns the context that all n events have, or the zero value. at returns one of the events.
func SharedTrace(n int, at func(i int) *Event) Trace {
	if n == 0 {
		return Trace{}
	}

	first, ok := at(0).Extension(ExtensionTraceParent)
	for i := 1; ok && i < n; i++ {
		parent, _ := at(i).Extension(ExtensionTraceParent)
		ok = parent == first
	}
	if !ok {
		return Trace{}
	}
	return at(0).Trace()
}
