package node

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/node/config"
)

// postKeyed is post with the first letter of each id as its order key.
func (m *mailer) postKeyed(ids ...string) {
	var events []params
	for _, id := range ids {
		events = append(events, params{"specversion": "1.0", "source": "/s", "id": id, "type": id[:1], "partitionkey": id[:1], "data": id})
	}
	body, _ := json.Marshal(events)
	code, response := m.nodes[0].request("POST", "/v1/channels/c/events", "application/cloudevents-batch+json", strings.NewReader(string(body)))
	require.Equal(m.t, http.StatusOK, code, response)
	time.Sleep(2 * time.Second)
}

// parkPair parks the batch p1,r1. The batches p2,s1 and p3,t1 wait behind it, and x1,x2 overtakes them.
func (m *mailer) parkPair() {
	m.status.Store(http.StatusUnprocessableEntity)
	m.postKeyed("p1", "r1")
	m.status.Store(http.StatusOK)
	m.postKeyed("p2", "s1", "p3", "t1", "x1", "x2")
}

func (m *mailer) parked() []apitype.DeadLetter {
	return ask[apitype.DeadLetterPage](m.nodes[0], "GET /v1/dlq?channel=c&emitter=mail&state=parked&events=true", "").DeadLetters
}

func (m *mailer) foundParked() (ids []string) {
	for _, e := range ask[apitype.SearchResult](m.nodes[0], "GET /v1/channels/c/search?delivery=parked", "").Events {
		ids = append(ids, e.ID)
	}
	return ids
}

// resendParked resumes the emitter, and has it send what is parked.
func (m *mailer) resendParked() {
	m.operate("emitters/c/mail/resume", "{}")
	time.Sleep(5 * time.Second)
	m.operate("emitters/c/mail/retry", "{}")
}

func TestAPurgeByKeyTakesOnlyThatKeyOutOfParkedAndWaitingBatches(t *testing.T) {
	for _, order := range []string{"key", "total"} {
		t.Run(order, func(t *testing.T) {
			withMailer(t, 3, order, inPairs, func(t *testing.T, m *mailer) {
				m.parkPair()
				m.requireRejectedPurge(`{"key":"p","reason":"not paused"}`, http.StatusConflict)
				before := m.parked()[0]
				require.Equal(t, []string{"r1", "p1"}, m.foundParked())

				m.pause()
				m.requirePurge(params{"key": "p", "dry_run": true}, 3, 0)
				m.requirePurge(params{"key": "p"}, 3, 0)
				m.requirePurge(params{"key": "p"}, 0, 0)

				after := m.parked()
				require.Len(t, after, 1)
				require.Equal(t, "r1", after[0].EventID, "the batch is named after its first pending event")
				require.Equal(t, 1, after[0].Events)
				require.Equal(t, []string{"r1"}, m.foundParked())
				require.Equal(t, "discarded", ask[apitype.ResolvedLetter](m.nodes[0], "GET /v1/dlq/"+before.ID, "").State)

				require.Contains(t, string(ask[json.RawMessage](m.nodes[0], "GET /v1/events/p2", "")), "it was purged")

				audited := ask[json.RawMessage](m.nodes[0], "GET /v1/audit?target=event:p2", "")
				for _, want := range []string{"event:p1", "event:p3", "one order key"} {
					require.Contains(t, string(audited), want)
				}
				require.NotContains(t, string(audited), "event:r1")
				require.NotContains(t, string(audited), "key p", "the record outlives the person's events")

				m.resendParked()
				m.requireFinally("r1", "s1", "t1", "x1,x2")
			})
		})
	}
}

func TestAPurgeByIDSaysWhatStillWaitsAndWorksInAnyOrder(t *testing.T) {
	withMailer(t, 1, "key", inPairs, func(t *testing.T, m *mailer) {
		m.parkPair()
		m.pause()

		first := m.purge(params{"position": m.parked()[0].Position})
		require.EqualValues(t, 1, first.Discarded)
		require.Contains(t, first.Warnings[0], "2 later events with the same key will still be sent")

		// The state no longer shows that these have waited behind p1.
		m.requirePurge(params{"event_id": "p2"}, 1, 0)
		m.requirePurge(params{"event_id": "p3"}, 1, 0)
		m.requirePurge(params{"event_id": "x1"}, 0, 0)
		m.requireRejectedPurge(`{"position":"1.7","reason":"no such event"}`, http.StatusNotFound)

		m.resendParked()
		m.requireFinally("r1", "s1", "t1", "x1,x2")
	})
}

func TestAPurgeByKeyKeepsABatchThatMayBeOnItsWay(t *testing.T) {
	for name, status := range map[string]int64{"retrying": http.StatusServiceUnavailable, "cut off": hangs} {
		t.Run(name, func(t *testing.T) {
			withMailer(t, 1, "key", inPairs, func(t *testing.T, m *mailer) {
				m.status.Store(status)
				m.postKeyed("p1", "r1", "p2", "s1")
				m.pause()
				time.Sleep(time.Minute)

				m.requirePurge(params{"key": "p"}, 1, 1)
				require.Contains(t, strings.Join(m.purge(params{"key": "p"}).Warnings, ""), "a resume sends the kept events")
				m.requireFinally("p1,r1", "s1")
			})
		})
	}
}

func TestAtTheFirstFeatureLevelAParkedBatchStaysWhole(t *testing.T) {
	withMailer(t, 1, "key", inPairs, func(t *testing.T, m *mailer) {
		m.parkPair()
		m.pause()

		m.requireRejectedPurge(`{"key":"p","reason":"too early"}`, http.StatusConflict)
		m.requirePurge(params{"type": "p"}, 2, 1)
		require.Equal(t, 2, m.parked()[0].Events)
	}, func(cfg *config.Config) { cfg.Cluster.MaxFeatureLevel = 1 })
}

func TestAPurgeByKeyWorksAndHoldsAcrossFailovers(t *testing.T) {
	withMailer(t, 3, "key", inPairs, func(t *testing.T, m *mailer) {
		restartAll := func() {
			for node := range m.nodes {
				m.restart(node)
			}
			time.Sleep(30 * time.Second)
		}

		m.parkPair()
		m.pause()
		restartAll()
		m.requirePurge(params{"key": "p"}, 3, 0)

		restartAll()
		require.Equal(t, "r1", m.parked()[0].EventID)
		m.resendParked()
		m.requireFinally("r1", "s1", "t1", "x1,x2")
	})
}

func TestAPurgeByKeyTakesDeadLettersAndInvalidEvents(t *testing.T) {
	withMailer(t, 1, "none", "", func(t *testing.T, m *mailer) {
		m.declare(`"types":["p","r"],"on_invalid":"poison"`, "", m.emitter)
		postInvalid := func(id string) {
			body := `{"specversion":"1.0","source":"/s","id":"` + id + `","type":"unknown","partitionkey":"p"}`
			code, response := m.nodes[0].request("POST", "/v1/channels/c/events", "application/cloudevents+json", strings.NewReader(body))
			require.Equal(t, http.StatusOK, code, response)
		}

		m.status.Store(http.StatusUnprocessableEntity)
		postInvalid("poison")
		m.postKeyed("p1", "r1")
		m.pause()
		time.Sleep(time.Second)
		postInvalid("pending")
		m.postKeyed("p2", "r2")

		m.requirePurge(params{"key": "p"}, 4, 0)
		m.requireFinally("r2")

		left := ask[apitype.DeadLetterPage](m.nodes[0], "GET /v1/dlq?channel=c&emitter=mail&events=true", "").DeadLetters
		require.Len(t, left, 1)
		require.Equal(t, "r1", left[0].EventID)
	})
}

func TestADiscardOfAParkedBatchNamesItsEventsAndThoseThatItLetsThrough(t *testing.T) {
	withMailer(t, 1, "key", inPairs, func(t *testing.T, m *mailer) {
		m.parkPair()
		request := params{"ids": []string{m.parked()[0].ID}, "reason": "hopeless", "dry_run": true}
		plan := ask[apitype.ActionResult](m.nodes[0], "POST /v1/dlq/discard", request)
		require.Len(t, plan.Warnings, 1)
		require.Contains(t, plan.Warnings[0], "2 later events with the same key will be sent at once")

		delete(request, "dry_run")
		require.Equal(t, plan.Warnings, ask[apitype.ActionResult](m.nodes[0], "POST /v1/dlq/discard", request).Warnings)
		audited := ask[json.RawMessage](m.nodes[0], "GET /v1/audit?target=event:r1", "")
		require.Contains(t, string(audited), "event:p1")
		m.requireFinally("p2,s1", "p3,t1", "x1,x2")
	})
}

func TestTheAdviceForAKeyThatAPurgeHasKeptDiscardsIt(t *testing.T) {
	withMailer(t, 1, "key", inPairs, func(t *testing.T, m *mailer) {
		m.status.Store(http.StatusServiceUnavailable)
		m.postKeyed("p1", "r1", "p2", "s1")
		m.pause()
		time.Sleep(time.Minute)

		const list = "dlq list c/mail --state retrying --event-key KEY"
		require.Contains(t, strings.Join(m.purge(params{"key": "p"}).Warnings, ""), list)

		const selection = `{"channel":"c","emitter":"mail","state":"retrying","key":"p","reason":"erasure"}`
		code, refusal := m.nodes[0].request("POST", "/v1/dlq/discard/selected", "application/json", strings.NewReader(selection))
		require.Equal(t, http.StatusConflict, code)
		require.NotContains(t, refusal, "emitter purge", "the purge has just kept this batch")

		kept := ask[apitype.DeadLetterPage](m.nodes[0], "GET /v1/dlq?channel=c&emitter=mail&state=retrying&key=p", "").DeadLetters
		ask[apitype.ActionResult](m.nodes[0], "POST /v1/dlq/discard", params{"ids": []string{kept[0].ID}, "reason": "erasure"})
		m.requirePurge(params{"key": "p"}, 0, 0)
		m.requireFinally("s1")
	})
}

func TestACursorOfAPurgeIsOnlyGoodForItsKey(t *testing.T) {
	withMailer(t, 1, "key", inPairs, func(t *testing.T, m *mailer) {
		m.parkPair()
		m.pause()

		counted := m.purge(params{"key": "p", "dry_run": true})
		m.requireRejectedPurge(`{"key":"r","reason":"never counted","cursor":"`+counted.Start+`"}`, http.StatusBadRequest)
		m.requireRejectedPurge(`{"position":"0","reason":"names no event"}`, http.StatusBadRequest)
	})
}

func TestABulkDiscardOfParkedEventsSaysWhatItLetsThrough(t *testing.T) {
	withMailer(t, 1, "key", inPairs, func(t *testing.T, m *mailer) {
		m.parkPair()

		request := params{"channel": "c", "emitter": "mail", "state": "parked", "reason": "hopeless"}
		done := ask[apitype.Discarded](m.nodes[0], "POST /v1/dlq/discard/selected", request)
		require.Contains(t, strings.Join(done.Warnings, ""), "2 later events with the same key will be sent at once")
	})
}

func TestNoResponseQuotesAnEventThatWasPurgedFromAParkedBatch(t *testing.T) {
	withMailer(t, 1, "key", inPairs, func(t *testing.T, m *mailer) {
		m.quotes.Store(true)
		m.parkPair()
		requireQuoted := func(want bool) {
			for _, path := range []string{"dlq/" + m.parked()[0].ID, "dlq/groups", "dlq/export", "events/r1", "events/s1"} {
				code, response := m.nodes[0].request("GET", "/v1/"+path, "", nil)
				require.Equal(t, http.StatusOK, code, response)
				require.Equal(t, want, strings.Contains(response, "P1"), "%s: %s", path, response)
			}
		}
		requireQuoted(true)

		m.pause()
		m.requirePurge(params{"key": "p"}, 3, 0)
		m.operate("emitters/c/mail/resume", "{}")
		time.Sleep(time.Minute)
		requireQuoted(false)
	})
}
