package node

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/delivery"
)

const (
	keyedByK = `"order":"key","key_from":["/k"]`

	// These are settings of a queue. The transform fails for firstOfKey, and turns secondOfKey into [2].
	untransformed = `"keys":"plain","queue":{"body":"data"}`
	needsFieldA   = `"transform":"[data.a]",` + untransformed

	firstOfKey  = `{"k":1}`
	secondOfKey = `{"k":1,"a":2}`
)

func (q queues) acceptTwoOfOneKey() {
	q.operate("channels/c/events", firstOfKey)
	q.operate("channels/c/events", secondOfKey)
}

func TestANewTransformDoesNotFreeTheKeyOfALeasedEvent(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare(keyedByK, untransformed)
		q.acceptTwoOfOneKey()
		first := q.gets(3600, firstOfKey)

		q.declare(keyedByK, needsFieldA)
		time.Sleep(time.Second)
		q.gets(30)

		q.ack(first...)
		q.gets(30, "[2]")
		require.Empty(t, q.letters("q", "poison"))
	})
}

func TestANewTransformDoesNotFreeTheKeyOfAParkedEvent(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		const once = `"retry":{"max_attempts":1},`
		q.declare(keyedByK, once+untransformed)
		q.acceptTwoOfOneKey()
		q.fail(firstOfKey)

		q.declare(keyedByK, once+needsFieldA)
		time.Sleep(time.Second)
		q.gets(30)
		parked := q.letters("q", "parked")
		require.Len(t, parked, 1)

		// Neither kind of retry offers an event that no receive could return.
		require.Equal(t, map[string]int{"not_sent": 1}, q.replay(apitype.ActionRequest{IDs: []string{parked[0].ID}}))
		q.operate("emitters/c/q/retry", "{}")
		q.gets(30)

		q.operate("dlq/discard", apitype.ActionRequest{IDs: []string{parked[0].ID}, Reason: "obsolete"})
		time.Sleep(2 * time.Second)
		q.gets(30, "[2]")
	})
}

func TestAnOrderedQueueParksAReturnedEventUntilItsTransformIsFixed(t *testing.T) {
	for name, settings := range map[string]string{
		"no redrive": `"retry":{"max_attempts":5},` + untransformed,
		"redrive":    `"retry":{"max_attempts":5},"keys":"plain","accept_warnings":["original-redrive"],"queue":{"body":"data","redrive":"dead"}`,
	} {
		t.Run(name, func(t *testing.T) {
			withQueues(t, 1, func(t *testing.T, q queues) {
				const dead = `{"semantics":"at-least-once","order":"none","emitters":[{"name":"dead","kind":"queue","queue":{"name":"dead"}}]}`
				ask[apitype.Applied](q.nodes[0], "PUT /v1/channels/dead", dead)
				q.declare(keyedByK, settings)
				q.acceptTwoOfOneKey()
				first := q.gets(5, firstOfKey)[0]

				q.declare(keyedByK, `"transform":"[data.a]",`+settings)
				time.Sleep(10 * time.Second)
				parked := q.letters("q", "parked")
				require.Len(t, parked, 1)
				require.Contains(t, parked[0].Reason, delivery.TransformFailed)
				require.Contains(t, q.explain(first.MessageID).Next, "until you correct the spec")

				// No receive fails, and other keys flow.
				q.gets(30)
				q.operate("channels/c/events", `{"k":2,"a":3}`)
				q.ack(q.gets(30, "[3]")...)

				q.declare(keyedByK, settings)
				q.ack(q.gets(30, firstOfKey)...)
				q.gets(30, secondOfKey)
			})
		})
	}
}

func TestAQueueThatDoesNotParkGivesUpAReturnedEventWhoseTransformFails(t *testing.T) {
	for state, channel := range map[string]string{
		"dead":   keyedByK + `,"on_key_failure":"skip"`,
		"poison": `"order":"none"`,
	} {
		t.Run(state, func(t *testing.T) {
			withQueues(t, 1, func(t *testing.T, q queues) {
				q.declare(channel, untransformed)
				q.operate("channels/c/events", firstOfKey)
				q.fail(firstOfKey)
				q.operate("channels/c/events", secondOfKey)

				q.declare(channel, needsFieldA)
				letters := q.letters("q", state)
				require.Len(t, letters, 1)
				require.Contains(t, letters[0].Reason, delivery.TransformFailed)
				q.gets(30, "[2]")
			})
		})
	}
}
