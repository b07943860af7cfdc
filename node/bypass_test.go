package node

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

const (
	keyedByMail = `"order":"key","key_from":["/mail"]`
	onlyTotal   = `"transform":"data.total"`
)

// putRefused requires a 409 for a spec, also in a dry run. fields and emitters are parts of the spec's JSON.
func (q queues) putRefused(channel, fields, emitters, why string) {
	q.t.Helper()
	for _, query := range []string{"", "?dry_run=1"} {
		text := `{"semantics":"at-least-once",` + fields + `,"emitters":[` + emitters + `]}`
		status, body := q.nodes[0].request("PUT", "/v1/channels/"+channel+query, "application/json", strings.NewReader(text))
		require.Equal(q.t, http.StatusConflict, status, body)
		require.Contains(q.t, body, why)
	}
}

// groupOfNext receives a message that must not reveal a mail address, and returns its group.
func (q queues) groupOfNext() string {
	q.t.Helper()
	messages := q.receive(30)
	require.Len(q.t, messages, 1)
	require.NotContains(q.t, messages[0].Body, "@")

	group := messages[0].Attributes["MessageGroupId"]
	require.Len(q.t, group, 32)
	q.ack(messages...)
	return group
}

func TestATransformHidesTheKeyAndKeepsItsGroups(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		groupOf := func(mail string) string {
			q.operate("channels/c/events", `{"total":1,"mail":"`+mail+`"}`)
			return q.groupOfNext()
		}

		q.declare(keyedByMail, onlyTotal)
		first := groupOf("a@example.com")
		require.NotEqual(t, first, groupOf("b@example.com"))

		q.declare(keyedByMail, `"transform":"[data.total]"`)
		require.Equal(t, first, groupOf("a@example.com"))

		q.declare(keyedByMail, "")
		q.operate("channels/c/events", `{"mail":"a@example.com"}`)
		require.Equal(t, first, q.receive(30)[0].Attributes["MessageGroupId"], "the hashes outlast the transform")

		q.putRefused("c", keyedByMail, `{"name":"q","kind":"queue","keys":"plain"}`, "fixed when the emitter is created")
	})
}

func TestAnEmitterWithPlainKeysGetsATransformOnlyIfItsSpecAcceptsThat(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare(keyedByMail, "")
		q.putRefused("c", keyedByMail, `{"name":"q","kind":"queue",`+onlyTotal+`}`, "keys: plain")
		q.putRefused("c", keyedByMail, `{"name":"q","kind":"queue","keys":"hashed",`+onlyTotal+`}`, "fixed when")
		q.declare(keyedByMail, `"keys":"plain",`+onlyTotal)
	})
}

func TestARedriveDoesNotUndoATransform(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		const (
			source    = onlyTotal + `,"retry":{"max_attempts":1},"queue":{"redrive":"dead"}`
			target    = `{"name":"dead","kind":"queue","queue":{"name":"dead"}`
			unordered = `"order":"none"`
			differs   = "does not have the same transform"
		)
		q.putRefused("c", keyedByMail, `{"name":"q","kind":"queue",`+source+`},`+target+`}`, differs)

		q.declare(keyedByMail, source)
		q.putRefused("dead", unordered, target+`}`, differs)
		q.rejects(differs, "CreateQueue", params{"QueueName": "dead"})

		ask[apitype.Applied](q.nodes[0], "PUT /v1/channels/dead", `{"semantics":"at-least-once","order":"none","emitters":[`+target+`,`+onlyTotal+`}]}`)
		q.putRefused("dead", unordered, target+`,"transform":"data"}`, differs)

		q.operate("channels/c/events", `{"total":1,"mail":"a@example.com"}`)
		require.Len(t, q.receive(1), 1)
		time.Sleep(5 * time.Second)
		q.on("dead").groupOfNext()
	})
}

func TestAMoveToAQueueWithTheSameTransformKeepsTheKeyHidden(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		const target = `{"name":"other","kind":"queue","queue":{"name":"other"},` + onlyTotal + `}`
		other := q.on("other")
		ask[apitype.Applied](q.nodes[0], "PUT /v1/channels/other", `{"semantics":"at-least-once","order":"none","emitters":[`+target+`]}`)
		q.declare(keyedByMail, onlyTotal)

		q.operate("channels/c/events", `{"total":1,"mail":"a@example.com"}`)
		q.startMove(params{"DestinationArn": other.ARN()})
		require.Equal(t, "COMPLETED", q.awaitMove().Status)
		other.groupOfNext()
	})
}

func TestARestoredBypassIsReportedAndDoesNotStopOtherChanges(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		const restored = `{"semantics":"at-least-once",` + keyedByMail + `,"emitters":[{"name":"q","kind":"queue",` + onlyTotal + `}]}`
		isReported := func() bool {
			time.Sleep(time.Minute)
			_, status := q.nodes[0].request("GET", "/v1/status", "", nil)
			return strings.Contains(status, "transform-bypassed")
		}

		q.operate("channels/c/restore", `{"id":"`+strings.Repeat("1", 32)+`","reason":"test","spec":`+restored+`}`)
		q.declare(keyedByMail, onlyTotal+`,"late_after":"1h"`)
		require.True(t, isReported())

		q.declare(keyedByMail, onlyTotal+`,"keys":"plain"`)
		require.False(t, isReported())
	})
}
