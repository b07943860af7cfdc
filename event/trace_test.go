package event

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const (
	someParent  = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	otherParent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-00"
)

func withExtensions(n int) Event {
	e := Event{ID: "a", Source: "/s", Type: "t"}
	for i := range n {
		e.Extensions = append(e.Extensions, Extension{Name: fmt.Sprintf("x%02d", i), Value: "v"})
	}
	return e
}

func TestOnlyAValidTraceparentIsAContext(t *testing.T) {
	for parent, want := range map[string]string{
		someParent:                                        someParent,
		"cc" + someParent[2:] + "-more":                   someParent,
		"cc" + someParent[2:] + "more":                    "",
		"ff" + someParent[2:]:                             "",
		someParent + "-more":                              "",
		someParent[:54]:                                   "",
		someParent[:53] + "\r\n":                          "",
		strings.ToUpper(someParent):                       "",
		"00-" + strings.Repeat("0", 32) + someParent[35:]: "",
		someParent[:36] + strings.Repeat("0", 16) + "-01": "",
		strings.ReplaceAll(someParent, "-", "0"):          "",
	} {
		require.Equal(t, want, TraceOfHeader(http.Header{"Traceparent": {parent}}).Parent, parent)
		e := Event{Extensions: []Extension{{Name: "traceparent", Value: parent}}}
		require.Equal(t, want, e.Trace().Parent, parent)
	}
	require.Zero(t, TraceOfHeader(http.Header{"Traceparent": {someParent, otherParent}}))
	require.Zero(t, TraceOfHeader(http.Header{"Tracestate": {"a=1"}}))
	require.Equal(t, "0af7651916cd43dd8448eb211c80319c", Trace{Parent: someParent}.ID())
	require.True(t, Trace{Parent: someParent}.Sampled())
	require.False(t, Trace{Parent: otherParent}.Sampled())
}

func TestATracestateIsBoundedAndPrintable(t *testing.T) {
	stateOf := func(values ...string) string {
		return TraceOfHeader(http.Header{"Traceparent": {someParent}, "Tracestate": values}).State
	}
	full := "a=" + strings.Repeat("x", 510)
	require.Equal(t, "a=1,b=2", stateOf("a=1", "b=2"))
	require.Equal(t, full, stateOf(full, "b=2"))
	require.Equal(t, "b=2", stateOf("b=2", full))
	require.Empty(t, stateOf(full+"x"))
	require.Empty(t, stateOf("a=ü"))
	require.Empty(t, stateOf("a=\x00"))
}

func TestTheTraceContextIsNotContent(t *testing.T) {
	events := []Event{withExtensions(2), withExtensions(2), withExtensions(3)}
	bare := ContentHashOf(&events[0])
	AddTrace(events[:1], Trace{someParent, "a=1"})
	AddTrace(events[1:], Trace{Parent: otherParent})
	require.Len(t, events[0].Extensions, 4)
	require.Equal(t, bare, ContentHashOf(&events[0]))
	require.Equal(t, bare, ContentHashOf(&events[1]))
	require.NotEqual(t, bare, ContentHashOf(&events[2]))
}

func TestARequestsContextNeverChangesWhatAProducerHasSet(t *testing.T) {
	for _, own := range []Extension{{Name: "traceparent", Value: otherParent}, {Name: "traceparent", Value: "junk"}, {Name: "tracestate", Value: "b=2"}} {
		events := []Event{{}, {Extensions: []Extension{own}}, {}}
		AddTrace(events, Trace{someParent, "a=1"})
		require.Equal(t, []Extension{own}, events[1].Extensions)
		require.Equal(t, Trace{someParent, "a=1"}, events[0].Trace())
		require.Equal(t, Trace{someParent, "a=1"}, events[2].Trace())
		require.Zero(t, SharedTrace(3, func(i int) *Event { return &events[i] }))
	}
}

func TestAContextLeavesSpaceForAllOtherExtensions(t *testing.T) {
	for own, want := range map[int]Trace{61: {someParent, "a=1"}, 62: {Parent: someParent}, 63: {}, 64: {}} {
		events := []Event{withExtensions(own)}
		AddTrace(events, Trace{someParent, "a=1"})
		require.Equal(t, own < MaxExtensions, events[0].SetKey("k"))
		encoded, err := EncodeRequest(nil, RequestHeader{}, HashKey{}, events, nil, nil)
		require.NoError(t, err)
		request, err := DecodeRequest(encoded)
		require.NoError(t, err)
		stored, err := request.Events()
		require.NoError(t, err)
		require.Equal(t, want, stored[0].Trace(), own)
	}
}

func TestCopiesOfAContextNeverOverfillARequest(t *testing.T) {
	long := Trace{someParent, "a=" + strings.Repeat("x", 510)}
	for _, c := range []struct {
		events, bytes int
		want          Trace
	}{{1, DefaultEventBytes, long}, {1000, 400, long}, {10_000, 400, Trace{Parent: someParent}}, {10_000, 750, Trace{}}} {
		noise := make([]byte, c.events*c.bytes)
		_, _ = rand.NewChaCha8([32]byte{}).Read(noise)
		events := make([]Event, c.events)
		for i := range events {
			events[i] = Event{ID: fmt.Sprint(i), Source: "/s", Type: "t", DataKind: DataBinary, Data: noise[i*c.bytes:][:c.bytes]}
		}
		AddTrace(events, long)
		require.Equal(t, c.want, SharedTrace(len(events), func(i int) *Event { return &events[i] }), "%d of %d bytes", c.events, c.bytes)
		encoded, err := EncodeRequest(nil, RequestHeader{}, HashKey{}, events, nil, nil)
		require.NoError(t, err)
		require.Less(t, len(encoded), 8<<20)
	}
}
