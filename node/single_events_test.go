package node

import (
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/bubble"
)

// smallHook is the webhook c/hook, whose destination fails every request with more than one event.
type smallHook struct {
	queues
	url     string
	order   string
	webhook string // further keys of the webhook section, each followed by a comma

	mu      sync.Mutex
	arrived []string
}

var itemName = regexp.MustCompile(`item-\d`)

func newSmallHook(t *testing.T, q queues, order string, status int) *smallHook {
	h := &smallHook{queues: q, order: order}
	h.url = bubble.Server(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		items := itemName.FindAllString(string(body), -1)
		if len(items) > 1 {
			w.WriteHeader(status)
			return
		}

		h.mu.Lock()
		defer h.mu.Unlock()
		h.arrived = append(h.arrived, items...)
	})).URL
	return h
}

// apply declares the emitter with these keys, and waits for it to start.
func (h *smallHook) apply(keys string) {
	ask[apitype.Applied](h.nodes[0], "PUT /v1/channels/c", fmt.Sprintf(`{"semantics":"at-least-once","order":%q,
		"emitters":[{"name":"hook","kind":"webhook",%s,"webhook":{%s"url":%q}}]}`, h.order, keys, h.webhook, h.url))
	time.Sleep(time.Second)
}

// sendThree sends three events of one key, and waits for their first attempt.
func (h *smallHook) sendThree() {
	for i := range 3 {
		body := fmt.Sprintf(`{"specversion":"1.0","id":"%d","source":"/s","type":"t","partitionkey":"k","data":"item-%[1]d"}`, i+1)
		code, response := h.nodes[0].request("POST", "/v1/channels/c/events", "application/cloudevents+json", strings.NewReader(body))
		require.Equal(h.t, http.StatusOK, code, response)
	}
	time.Sleep(5 * time.Second)
}

func (h *smallHook) received() []string {
	time.Sleep(time.Minute)

	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.arrived)
}

func (h *smallHook) replayFirst(state string) map[string]int {
	letters := ask[apitype.DeadLetterPage](h.nodes[0], "GET /v1/dlq?state="+state, "").DeadLetters
	require.NotEmpty(h.t, letters)
	return h.replay(apitype.ActionRequest{IDs: []string{letters[0].ID}})
}

const (
	batchesOfThree = `"batch":{"events":3,"linger":"1s"}`
	singleEvents   = `"batch":{"events":1}`
)

func TestAWebhookWithoutBatchesSendsAnOlderBatchEventByEvent(t *testing.T) {
	replayByID := func(state string) func(*smallHook) {
		return func(h *smallHook) { require.Equal(h.t, map[string]int{"delivered": 1}, h.replayFirst(state)) }
	}
	retry := func(h *smallHook) { h.operate("emitters/c/hook/retry", apitype.ReasonRequest{}) }
	replayByJob := func(h *smallHook) {
		h.operate("jobs", params{"kind": apitype.JobDeadLetters, "channel": "c", "emitter": "hook"})
	}

	const tooLarge = http.StatusRequestEntityTooLarge
	for name, c := range map[string]struct {
		order  string
		status int
		paused bool
		resend func(*smallHook) // nil if the batch needs no operator
	}{
		"pending": {
			order:  "key",
			status: tooLarge,
			paused: true,
			resend: func(h *smallHook) { h.operate("emitters/c/hook/resume", apitype.ReasonRequest{}) },
		},
		"retrying":       {order: "key", status: http.StatusInternalServerError},
		"parked, by id":  {order: "key", status: tooLarge, resend: replayByID("parked")},
		"parked, retry":  {order: "total", status: tooLarge, resend: retry},
		"dead, by id":    {order: "none", status: tooLarge, resend: replayByID("dead")},
		"dead, by a job": {order: "none", status: tooLarge, resend: replayByJob},
	} {
		for _, mode := range []string{"binary", "structured", "plain"} {
			t.Run(name+"/"+mode, func(t *testing.T) {
				withQueues(t, 1, func(t *testing.T, q queues) {
					h := newSmallHook(t, q, c.order, c.status)
					h.webhook = fmt.Sprintf(`"mode":%q,`, mode)
					h.apply(batchesOfThree)
					if c.paused {
						h.operate("emitters/c/hook/pause", apitype.ReasonRequest{})
					}
					h.sendThree()
					require.Zero(t, h.ledger("c")[0].Delivered)

					h.apply(singleEvents)
					if c.resend != nil {
						c.resend(h)
					}

					require.Equal(t, []string{"item-1", "item-2", "item-3"}, h.received())
					require.EqualValues(t, 3, h.ledger("c")[0].Delivered)
				})
			})
		}
	}
}

// Such a destination could not recognize the single events as duplicates of a batch that it has stored.
func TestAWebhookThatDeduplicatesByBatchIDKeepsAnOlderBatchWhole(t *testing.T) {
	const byBatchID = `"idempotent_by":"compaction-id",`

	withQueues(t, 1, func(t *testing.T, q queues) {
		h := newSmallHook(t, q, "none", http.StatusRequestEntityTooLarge)
		h.apply(byBatchID + batchesOfThree)
		h.sendThree()

		findings := ask[apitype.EmitterDetail](h.nodes[0], "GET /v1/emitters/c/hook", "").Findings
		require.Len(t, findings, 1)
		require.Contains(t, findings[0].Remedy, "size limit")
		require.NotContains(t, findings[0].Remedy, "batch.events")

		h.apply(byBatchID + singleEvents)

		require.Equal(t, map[string]int{"failed": 1}, h.replayFirst("dead"))
		require.Empty(t, h.received())
	})
}
