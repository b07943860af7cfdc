package node

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

const (
	inAMinute = `"delay":"1m"`
	withATypo = `,"transform":"data.absent"`
)

func (q queues) postJSON(path, body string) (status int, response string) {
	return q.nodes[0].request("POST", "/v1/"+path, "application/json", strings.NewReader(body))
}

// sendSame sends an event that withdraw can cancel, with the same content each time. It returns the status.
func (q queues) sendSame(id string) int {
	body := fmt.Sprintf(`{"specversion":"1.0","source":"/erp","id":%q,"type":"t","data":{}}`, id)
	status, _ := q.nodes[0].request("POST", "/v1/channels/c/events", "application/cloudevents+json", strings.NewReader(body))
	return status
}

func TestAReminderOutlastsATransformThatWasWrongOnlyBeforeItWasDue(t *testing.T) {
	for _, timing := range []string{atItsTime, inAMinute, inAMinute + `,"filter":"has(data.at)"`} {
		t.Run(timing, func(t *testing.T) {
			withTrueTime(t, 1, func(t *testing.T, q queues) {
				w := newBodies(t)
				q.declare("", timing, w.timed(timing))
				q.remind("t", time.Minute, "paid", "unpaid")

				q.declare("", timing+withATypo, w.timed(timing+withATypo))
				q.remind("t", time.Minute, "sent meanwhile")
				time.Sleep(5 * time.Second)
				q.declare("", timing, w.timed(timing))
				require.Equal(t, "q cancelled, w cancelled", q.withdraw("paid"))

				time.Sleep(time.Minute)
				require.Len(t, w.take(), 2)
				require.Equal(t, "2 0 0", q.counts())
			})
		})
	}
}

func TestAReminderWhoseTransformFailsIsNotSentEarlyAndBecomesPoisonWhenDue(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		q.declare("", inAMinute+withATypo, newBodies(t).timed(inAMinute+withATypo))
		q.remind("t", time.Minute, "a")
		time.Sleep(5 * time.Second)

		for _, emitter := range []string{"q", "w"} {
			require.Len(t, q.delayed(emitter), 1, emitter)
			require.Equal(t, "not_sent", q.sendNow(q.delayed(emitter)[0].ID), emitter)
			require.Len(t, q.delayed(emitter), 1, emitter)
		}

		time.Sleep(time.Minute)
		require.Len(t, q.letters("q", "poison"), 1)
		require.Len(t, q.letters("w", "poison"), 1)
	})
}

func TestAResendIsAConflictOnlyIfTheProducerHasCancelledTheEvent(t *testing.T) {
	withTrueTime(t, 3, func(t *testing.T, q queues) {
		q.declare(`"dedup":{"window":"2m"}`, `"delay":"1h"`, newBodies(t).timed(`"delay":"1h"`))
		for _, id := range []string{"by an operator", "by its producer", "kept"} {
			require.Equal(t, http.StatusOK, q.sendSame(id))
		}
		time.Sleep(5 * time.Second)

		q.operate("delayed/"+q.delayed("w")[0].ID+"/cancel", `{"reason":"a test"}`)
		require.Equal(t, "q cancelled, w cancelled", q.withdraw("by its producer"))
		require.Equal(t, "q not_pending, w not_pending", q.withdraw("by its producer"))
		for node := range q.nodes {
			q.restart(node)
		}
		time.Sleep(10 * time.Second)

		require.Equal(t, http.StatusUnprocessableEntity, q.sendSame("by its producer"))
		require.Equal(t, http.StatusOK, q.sendSame("by an operator"))
		require.Equal(t, http.StatusOK, q.sendSame("kept"))

		time.Sleep(3 * time.Minute)
		require.Equal(t, http.StatusOK, q.sendSame("by its producer"), "the dedup window has passed")
	})
}

func TestACancellationGets503WhileItsChannelIsBeingRestored(t *testing.T) {
	for name, applied := range map[string]bool{"deleted": false, "applied again": true} {
		t.Run(name, func(t *testing.T) {
			withTrueTime(t, 1, func(t *testing.T, q queues) {
				emitter := newBodies(t).timed(atItsTime)
				if applied {
					q.declare("", "", emitter)
				}

				channel := `{"semantics":"at-least-once","order":"none","emitters":[` + emitter + `]}`
				for _, step := range []string{`{}`, `{"id":"01000000000000000000000000000000","total":1,"spec":` + channel + `}`} {
					q.operate("channels/c/restore", step)
					time.Sleep(10 * time.Second)

					status, body := q.postJSON("channels/c/cancel", `{"source":"/erp","id":"a"}`)
					require.Equal(t, http.StatusServiceUnavailable, status, body)
				}

				status, body := q.postJSON("emitters/c/w/delayed/cancel", `{"reason":"a flood"}`)
				require.Equal(t, http.StatusServiceUnavailable, status, body)
			})
		})
	}
}

func TestACancellationWorksAgainOnceARestoreHasReleasedItsChannel(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		q.declare("", inAMinute)
		q.operate("channels/c/restore", `{}`)
		q.remind("t", time.Minute, "paid")
		time.Sleep(5 * time.Second)

		q.operate("channels/c/restore", `{"release":true}`)
		require.Equal(t, "q cancelled", q.withdraw("paid"))
	})
}

func TestCancellationsByProducersGoToTheAccessLogInsteadOfTheAuditTrail(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		q.declare("", inAMinute)
		q.remind("t", time.Minute, "paid")
		time.Sleep(5 * time.Second)

		require.Equal(t, "q cancelled", q.withdraw("paid"))
		require.Equal(t, "q not_pending", q.withdraw("never sent"))

		require.Empty(t, ask[apitype.AuditPage](q.nodes[0], "GET /v1/audit?action=event.cancel", "").Records)
		require.EqualValues(t, 2, q.nodes[0].metric(`penstock_node_access_records_total{kind="cancel",line="written"}`))
	})
}
