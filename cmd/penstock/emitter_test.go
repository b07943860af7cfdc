package main

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

func TestEmitterListAndShowNameTheCause(t *testing.T) {
	f := newFake(t, map[string]string{
		"GET /v1/emitters":            `{"emitters":[{` + downEmitter + `}],"silent":["n3"]}`,
		"GET /v1/emitters/orders/crm": `{` + downEmitter + `,"findings":[` + downFinding + `]}`,
	})
	code, out, errs := cli(t, f, "", "emitter", "list", "orders")
	require.Zero(t, code, errs)
	require.Regexp(t, `orders/crm +down .* 2,400 .* connection refused`, out)
	require.Contains(t, errs, "no response from n3")
	require.Equal(t, []string{"GET /v1/emitters?channel=orders"}, f.requests)

	code, out, errs = cli(t, f, "", "emitter", "show", "orders/crm")
	require.Zero(t, code, errs)
	require.Regexp(t, `(?s)error: +connection refused \(transient\).*penstock emitter retry orders/crm`, out)
}

func TestEmitterTestFailsWithTheResponse(t *testing.T) {
	const route = "POST /v1/emitters/orders/crm/test"
	f := newFake(t, map[string]string{route: `{"ok":false,"detail":"401 Unauthorized","response":"bad signature"}`})
	code, out, _ := cli(t, f, "", "emitter", "test", "orders/crm")
	require.Equal(t, exitFailed, code)
	require.Contains(t, out, "bad signature")
	f.responses[route] = `{"ok":true}`
	code, out, _ = cli(t, f, "", "emitter", "test", "orders/crm")
	require.Zero(t, code)
	require.Contains(t, out, "passed")
	f.responses[route] = `{"ok":true,"skipped":true}`
	_, out, _ = cli(t, f, "", "emitter", "test", "orders/crm")
	require.Contains(t, out, "was not tested")
}

// retrying is a node whose emitter is down, and has the fields of after once it was retried.
func retrying(t *testing.T, after string) *fake {
	var retried atomic.Bool
	return serving(t, func(w http.ResponseWriter, r *http.Request) {
		switch {
		case strings.HasSuffix(r.URL.Path, "/retry"):
			retried.Store(true)
			fmt.Fprint(w, `{"probe":true}`)
		case retried.Load():
			fmt.Fprint(w, `{`+downEmitter+after+`}`)
		default:
			fmt.Fprint(w, `{`+downEmitter+`}`)
		}
	})
}

const fixed = `,"state":"ok","ledger":{"delivered":2400,"pending":0}`

func TestEmitterRetryTellsWhatCameOfIt(t *testing.T) {
	shorten(t, &retrySettleTime, 0)

	for _, c := range []struct {
		after, wait, says string
		code              int
	}{
		{fixed, "1h", "is delivering again\nSince the retry: 2,400 delivered", exitOK},
		{`,"last_failure":{"at":"2025-01-02T03:05:00Z","error":"503 Service Unavailable"}`, "1h", "has failed again\n503", exitFailed},
		{`,"state":"failing","retrying":2,"ledger":{"delivered":2398,"pending":2},"last_failure":{"at":"2025-01-02T03:05:00Z"}`, "1h", "is delivering again", exitOK},
		{"", "1ms", "has no result yet", exitUnknown},
		{"", "0", "is retrying now", exitOK},
	} {
		code, out, errs := cli(t, retrying(t, c.after), "", "emitter", "retry", "orders/crm", "--wait", c.wait)
		require.Equal(t, c.code, code, errs)
		require.Contains(t, out, c.says)
	}
}

func TestARetryOfManyParkedKeysSucceedsDespiteOneFailure(t *testing.T) {
	before := apitype.Emitter{ParkedKeys: 400, Ledger: apitype.LedgerRow{Pending: 400}}

	for name, c := range map[string]struct {
		parked, resending, delivered, pending uint64
		retrying                              int
		want                                  string
	}{
		"under way":                  {parked: 213, resending: 213, retrying: 214, delivered: 186, pending: 214, want: retryDelivers},
		"done, behind a new backlog": {retrying: 1, delivered: 399, pending: 900, want: retryDelivers},
		"most are rejected again":    {parked: 390, resending: 200, retrying: 200, delivered: 10, pending: 390, want: retryFails},
		"some stay parked":           {parked: 3, delivered: 397, pending: 3, want: retryFails},
	} {
		var r retryReport
		r.updateResult(before, apitype.EmitterDetail{Emitter: apitype.Emitter{
			ParkedKeys:    c.parked,
			ResendingKeys: c.resending,
			Retrying:      c.retrying,
			LastFailure:   &apitype.Failure{At: "later"},
			Ledger:        apitype.LedgerRow{Delivered: c.delivered, Pending: c.pending},
		}})
		require.Equal(t, c.want, r.Result, name)
	}
}

func TestEmitterRetryDoesNotAskForItselfAfterItHasWorked(t *testing.T) {
	f := retrying(t, fixed+`,"findings":[`+downFinding+`,{"title":"it has dead letters"}]`)
	_, out, _ := cli(t, f, "", "emitter", "retry", "orders/crm")
	require.NotContains(t, out, "penstock emitter retry")
	require.Contains(t, out, "it has dead letters")
}

func TestEmitterRetryDoesNotClaimTheWorkOfAHealthyEmitter(t *testing.T) {
	f := newFake(t, map[string]string{"GET /v1/emitters/c/a": `{"state":"ok","ledger":{"pending":7}}`, "POST /v1/emitters/c/a/retry": `{}`})
	code, out, errs := cli(t, f, "", "emitter", "retry", "c/a")
	require.Zero(t, code, errs)
	require.Contains(t, out, "has no events to retry")
}

func TestPauseTakesAWholeChannel(t *testing.T) {
	f := newFake(t, map[string]string{
		"GET /v1/channels/c/ledger":   `{"emitters":[{"emitter":"a"},{"emitter":"gone","removed":true},{"emitter":"b"}]}`,
		"POST /v1/emitters/c/a/pause": `{}`, "POST /v1/emitters/c/b/pause": `{}`, "POST /v1/emitters/c/a/resume": `{}`,
	})
	code, out, errs := cli(t, f, "", "emitter", "pause", "c", "-o", "json")
	require.Zero(t, code, errs)
	require.JSONEq(t, `{"channel":"c","emitters":["a","b"],"paused":true}`, out)

	code, out, errs = cli(t, f, "", "emitter", "resume", "c")
	require.Equal(t, exitFailed, code)
	require.Equal(t, "resume  c/a  done\n", out)
	require.Contains(t, errs, "resume c/b: ")

	code, _, _ = cli(t, f, "", "emitter", "pause", "c/")
	require.Equal(t, exitUsage, code, "an empty variable in a script must not pause all")
}

func TestEmitterRetrySaysUntilWhenARateLimitedEmitterWaits(t *testing.T) {
	const limited = `,"next_attempt":"2025-01-02T03:06:00Z","last_failure":{"class":"rate-limited"}`
	code, out, _ := cli(t, retrying(t, limited), "", "emitter", "retry", "orders/crm", "--wait", "600ms")
	require.Equal(t, exitUnknown, code)
	require.Regexp(t, `(?s)is still waiting.*2025-01-02T03:06:00Z`, out)
}
