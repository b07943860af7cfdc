package node

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/bubble"
	"penstock/node/config"
)

// change is the data of an event. Either Who or Alias can be its order key.
type change struct {
	Who   string `json:"who"`
	Alias string `json:"alias"`
	N     int    `json:"n"`
}

const (
	byWho   = `"order":"key","key_from":["/who"]`
	byAlias = `"order":"key","key_from":["/alias"]`
)

// keyedHook is the destination of the channel c, whose events are changes.
type keyedHook struct {
	queues
	url string

	mu       sync.Mutex
	status   func(change) int // nil accepts everything
	attempts []change
	accepted []change
}

func withKeyedHook(t *testing.T, nodes int, test func(*testing.T, *keyedHook), tune ...func(*config.Config)) {
	withQueues(t, nodes, func(t *testing.T, q queues) {
		h := &keyedHook{queues: q}
		h.url = bubble.Server(t, h).URL
		test(t, h)
	}, tune...)
}

func pinnedToFirstLevel(c *config.Config) { c.Cluster.MaxFeatureLevel = 1 }

func (h *keyedHook) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var changes []change
	var batch []struct{ Data change }
	var body json.RawMessage
	_ = json.NewDecoder(r.Body).Decode(&body)
	if json.Unmarshal(body, &batch) == nil {
		for _, e := range batch {
			changes = append(changes, e.Data)
		}
	} else {
		changes = make([]change, 1)
		_ = json.Unmarshal(body, &changes[0])
	}

	// Earlier changes take longer, so that later ones overtake them if they can.
	time.Sleep(time.Duration(max(10-changes[0].N, 1)) * time.Millisecond)

	h.mu.Lock()
	defer h.mu.Unlock()
	h.attempts = append(h.attempts, changes...)
	for _, c := range changes {
		if h.status != nil && h.status(c) != http.StatusOK {
			w.WriteHeader(h.status(c))
			return
		}
	}
	h.accepted = append(h.accepted, changes...)
}

// respond sets the destination's behaviour, and forgets its attempts.
func (h *keyedHook) respond(status func(change) int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.status, h.attempts = status, nil
}

func always(status int) func(change) int { return func(change) int { return status } }

func (h *keyedHook) attemptCount() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.attempts)
}

// got returns the numbers of the accepted changes of one person, in the order of their arrival.
func (h *keyedHook) got(who string) (numbers []int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, c := range h.accepted {
		if c.Who == who {
			numbers = append(numbers, c.N)
		}
	}
	return numbers
}

// hook returns an emitter that sends to the destination. more are further members.
func (h *keyedHook) hook(name string, more ...string) string {
	mode := "binary"
	if slices.ContainsFunc(more, func(member string) bool { return strings.HasPrefix(member, `"batch"`) }) {
		mode = "structured"
	}
	members := append([]string{fmt.Sprintf(`"name":%q,"kind":"webhook","webhook":{"url":%q,"mode":%q}`, name, h.url, mode)}, more...)
	return "{" + strings.Join(members, ",") + "}"
}

func (h *keyedHook) tryApply(channel string, emitters ...string) (code int, response string) {
	defer time.Sleep(100 * time.Millisecond)
	body := `{"semantics":"at-least-once",` + channel + `,"emitters":[` + strings.Join(emitters, ",") + `]}`
	return h.nodes[0].request("PUT", "/v1/channels/c", "application/json", strings.NewReader(body))
}

func (h *keyedHook) apply(channel string, emitters ...string) {
	h.t.Helper()
	code, response := h.tryApply(channel, emitters...)
	require.Less(h.t, code, http.StatusMultipleChoices, response)
}

// change sends the changes with these numbers for each person, and waits for their first attempts.
func (h *keyedHook) change(people []string, numbers ...int) {
	h.t.Helper()
	var lines []string
	for _, n := range numbers {
		for _, who := range people {
			lines = append(lines, fmt.Sprintf(`{"who":%q,"alias":"a.k.a. %[1]s","n":%d}`, who, n))
		}
	}

	code, response := h.nodes[0].request("POST", "/v1/channels/c/events", "application/x-ndjson", strings.NewReader(strings.Join(lines, "\n")))
	require.Equal(h.t, http.StatusOK, code, response)
	time.Sleep(2 * time.Second)
}

func people(n int) (all []string) {
	for i := range n {
		all = append(all, fmt.Sprint("p", i))
	}
	return all
}

func (h *keyedHook) completed(request apitype.JobRequest) apitype.JobRequest {
	request.Kind = cmp.Or(request.Kind, apitype.JobDeadLetters)
	request.Channel = "c"
	request.Emitter = cmp.Or(request.Emitter, "hook")
	return request
}

func (h *keyedHook) startReplay(request apitype.JobRequest) apitype.Job {
	h.t.Helper()
	return ask[apitype.Job](h.nodes[0], "POST /v1/jobs", h.completed(request))
}

func (h *keyedHook) previewReplay(request apitype.JobRequest) apitype.JobPreview {
	h.t.Helper()
	request.DryRun = true
	return ask[apitype.JobPreview](h.nodes[0], "POST /v1/jobs", h.completed(request))
}

func (h *keyedHook) awaitJob(job apitype.Job) apitype.Job {
	h.t.Helper()
	for deadline := time.Now().Add(10 * time.Minute); job.EndedAt == ""; time.Sleep(100 * time.Millisecond) {
		require.True(h.t, time.Now().Before(deadline), "%+v", job)
		job = ask[apitype.Job](h.nodes[0], "GET /v1/jobs/"+job.ID, "")
	}
	return job
}

// replay runs a job to its end, and returns its delivered, failed and skipped events.
func (h *keyedHook) replay(request apitype.JobRequest) [3]uint64 {
	h.t.Helper()
	job := h.awaitJob(h.startReplay(request))
	return [3]uint64{job.Delivered, job.Failed, job.Skipped}
}

func (h *keyedHook) findings(kind string) []apitype.Finding {
	all := ask[apitype.Status](h.nodes[0], "GET /v1/status", "").Findings
	return slices.DeleteFunc(all, func(f apitype.Finding) bool { return f.Kind != kind })
}
