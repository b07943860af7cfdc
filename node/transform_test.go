package node

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/bubble"
)

// bodies is a destination that takes every request.
type bodies struct {
	url string
	mu  sync.Mutex
	got []string
}

func newBodies(t *testing.T) *bodies {
	b := new(bodies)
	b.url = bubble.Server(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		b.mu.Lock()
		defer b.mu.Unlock()
		b.got = append(b.got, string(body))
	})).URL
	return b
}

// take returns the bodies since the last call.
func (b *bodies) take() (got []string) {
	time.Sleep(3 * time.Second)
	b.mu.Lock()
	defer b.mu.Unlock()
	got, b.got = b.got, nil
	return got
}

// emitter returns the webhook w, which takes batches of two.
func (b *bodies) emitter(transform string) string {
	return fmt.Sprintf(`{"name":"w","kind":"webhook","transform":%q,"batch":{"events":2,"linger":"100ms"},"webhook":{"url":%q,"mode":"plain"}}`, transform, b.url)
}

func (q queues) letters(emitter, state string) []apitype.DeadLetter {
	time.Sleep(time.Second)
	return ask[apitype.DeadLetterPage](q.nodes[0], "GET /v1/dlq?channel=c&emitter="+emitter+"&state="+state, "").DeadLetters
}

const inParts = `"split":"/"`

func TestAFailedTransformMakesPoisonThatNoReplaySendsUntilItIsFixed(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		w := newBodies(t)
		q.declare(inParts, "", w.emitter(`data.name`))
		q.operate("channels/c/events", `[{"name":"a","card":1},{"card":2}]`)
		require.Equal(t, []string{`["a"]`}, w.take())
		poison := q.letters("w", "poison")
		require.Len(t, poison, 1)
		require.Contains(t, poison[0].Reason, "the emitter's transform failed: 1:")

		request := apitype.ActionRequest{IDs: []string{poison[0].ID}, Force: true}
		require.Equal(t, map[string]int{"forbidden": 1}, q.replay(request))
		request.IgnoreFilter = true
		require.Equal(t, map[string]int{"failed": 1}, q.replay(request))
		q.operate("jobs", fmt.Sprintf(`{"channel":"c","emitter":"w","kind":%q,"force":true,"ignore_filter":true}`, apitype.JobDeadLetters))
		require.Empty(t, w.take())
		q.operate("jobs", fmt.Sprintf(`{"channel":"c","emitter":"w","kind":%q,"from_index":1}`, apitype.JobDelivered))
		require.NotContains(t, fmt.Sprint(w.take()), "card")

		q.declare(inParts, "", w.emitter(`has(data.name) ? data.name : "nobody"`))
		require.Equal(t, map[string]int{"delivered": 1}, q.replay(request))
		require.Equal(t, []string{`["nobody"]`}, w.take())
	})
}

func TestWaitingEventsGetThePresentTransformOrBecomeDeadLettersTogether(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		w := newBodies(t)
		q.declare(inParts, "", w.emitter(""))
		q.operate("emitters/c/w/pause", "{}")
		q.operate("channels/c/events", `[{"name":"a"},{"name":"b"},{"name":"c"},{}]`)
		q.declare(inParts, "", w.emitter(`data.name`))
		q.operate("emitters/c/w/resume", "{}")
		require.Equal(t, []string{`["a","b"]`}, w.take())
		dead := q.letters("w", "dead")
		require.Len(t, dead, 2)
		require.Regexp(t, `^nothing was sent: event@[0-9.]+: the transform failed: 1:`, dead[0].Reason)

		q.declare(inParts, "", w.emitter(`size(data)`))
		q.replay(apitype.ActionRequest{IDs: []string{dead[0].ID, dead[1].ID}})
		require.Equal(t, []string{`[1,0]`}, w.take())
	})
}

func TestAReplayToAnotherEmitterUsesTheTransformOfThatEmitter(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		w := newBodies(t)
		q.declare("", `"transform":"[data.a]","retry":{"max_attempts":1},"queue":{"body":"data"}`, w.emitter(`data.b`))
		q.operate("channels/c/events", `{"a":1,"b":2}`)
		q.fail("[1]")
		require.Equal(t, []string{"[2]"}, w.take())
		q.operate("jobs", `{"channel":"c","emitter":"q","kind":"dead_letters","to":"w","ignore_filter":true}`)
		time.Sleep(3 * time.Second)
		require.Equal(t, []string{"[2]"}, w.take())
	})
}

func TestAQueueTransformsTheOriginalOnceAtEachReceive(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare("", `"transform":"[data]","accept_warnings":["original-redrive"],"retry":{"max_attempts":2},"queue":{"name":"q","redrive":"r","body":"data"}`,
			`{"name":"r","kind":"queue","types":["none"],"transform":"{\"r\": data}","retry":{"max_attempts":1},"queue":{"name":"r","body":"data"}}`)
		q.operate("channels/c/events", `{"a":1}`)
		q.fail(`[{"a":1}]`)
		q.fail(`[{"a":1}]`) // read from the log again
		q.on("r").fail(`{"r":{"a":1}}`)
		q.replay(apitype.ActionRequest{IDs: []string{q.letters("r", "dead")[0].ID}})
		q.on("r").gets(30, `{"r":{"a":1}}`)

		q.send("as it was sent")
		q.gets(30, "as it was sent")
	})
}

func TestAQueueMakesPoisonOfAWaitingEventThatANewTransformFailsFor(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare(inParts, "")
		q.operate("channels/c/events", `[{"a":1},{"b":2}]`)
		q.declare(inParts, `"transform":"[data.a]","queue":{"body":"data"}`)
		q.gets(30, "[1]")
		poison := q.letters("q", "poison")
		require.Len(t, poison, 1)
		require.Contains(t, poison[0].Reason, "the emitter's transform failed: 1:")

		q.replay(apitype.ActionRequest{IDs: []string{poison[0].ID}, Force: true, IgnoreFilter: true})
		q.gets(30)
	})
}

func TestApplyWarnsOfATransformThatFailsForRecentEvents(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare(inParts, "")
		q.operate("channels/c/events", `[{"a":1},{"b":2}]`)
		applied := ask[apitype.Applied](q.nodes[0], "PUT /v1/channels/c",
			`{"semantics":"at-least-once","order":"none","emitters":[{"name":"q","kind":"queue"},{"name":"e","kind":"stdout","transform":"data.a"}]}`)
		require.Len(t, applied.Warnings, 1)
		require.Contains(t, applied.Warnings[0], "emitter e: an expression fails for 1 of the last 2 events that it selects")
	})
}

func TestAnEmitterTestAsksForDataIfItsOwnEventFailsTheTransform(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare(inParts, "", newBodies(t).emitter(`data.name`))
		require.Contains(t, q.operate("emitters/c/w/test", "{}")["detail"], "--data FILE")
		require.NotContains(t, q.operate("emitters/c/w/test", `{"sample":{"data":{}}}`)["detail"], "--data FILE")
	})
}

func TestTheSizeOfAReceiveCountsWhatATransformAdds(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare(inParts, `"transform":"data.l.map(i, data.s)","queue":{"body":"data"}`)
		small := `{"s":"` + strings.Repeat("a", 4000) + `","l":[` + strings.Repeat("0,", 99) + `0]}` // 400 kB when it is transformed
		q.operate("channels/c/events", "["+strings.Repeat(small+",", 4)+small+"]")
		time.Sleep(time.Second)
		require.Equal(t, 2, len(q.receive(30)))
	})
}
