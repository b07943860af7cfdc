package webhook

import (
	"context"
	"io"
	"maps"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit/sink"
	"penstock/internal/delivery"
	"penstock/internal/expr"
	"penstock/internal/spec"
	"penstock/internal/testkit/bubble"
)

// classifyByOKField is a classify expression for an API that reports failures in its body. It takes the class from the field "error".
const classifyByOKField = `response.status == 404 || response.body.ok ? "success" : response.body.error`

const noRetryAfter = 0

func withClassify(expression string) func(*Config) {
	return func(c *Config) { c.Webhook.Classify = expression }
}

// deliverToHandler delivers one event to a destination with this handler.
func deliverToHandler(t *testing.T, handler http.HandlerFunc, change ...func(*Config)) sink.Result {
	r := newReceiver(t)
	r.respond(handler)
	return deliverOne(t, newSink(t, r.URL, change...))
}

func TestStatusesFallIntoTheDocumentedClasses(t *testing.T) {
	to := target{spec: &spec.Webhook{}}
	for status := -1; status < 1000; status++ {
		want := delivery.ClassTransient
		switch {
		case status/100 == 2:
			want = delivery.ClassNone
		case status == 401, status == 403:
			want = delivery.ClassAuth
		case status == 429:
			want = delivery.ClassRateLimited
		case status == 302, status == 307, status == 404, status == 405, status == 408, status == 423, status == 425:
			want = delivery.ClassTransient
		case status >= 300 && status < 500:
			want = delivery.ClassPermanent
		}
		require.Equal(t, want, to.usualClass(expr.Response{Status: status}, noRetryAfter), "status %d", status)
	}

	// A 403 with Retry-After is a rate limit.
	require.Equal(t, delivery.ClassRateLimited, to.usualClass(expr.Response{Status: 403}, time.Minute))
}

// Some APIs report errors in the body of a 200. The webhook's classify expression can turn such a response into a failure,
// here with the class in its field "error".
func TestAFailureInsideASuccessfulResponseIsAFailure(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const body = `{"ok":false,"error":"rate-limited"}`
		result := deliverToHandler(t, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Retry-After", "7")
			respondJSON(200, body)(w, r)
		}, withClassify(classifyByOKField))

		require.False(t, result.OK)
		require.Equal(t, delivery.ClassRateLimited, result.Class)
		require.Equal(t, 7*time.Second, result.RetryAfter)
		require.Equal(t, "200 OK, which webhook.classify calls rate-limited", result.Reason)
		require.Equal(t, body, result.Body.For(asConsumer))
	})
}

// The webhook's classify expression overrides the status. This one accepts a 404, or any body whose field "ok" is true.
func TestAnyStatusCanBeASuccess(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		for status, body := range map[int]string{404: "<gone>", 200: `{"ok":true}`} {
			want := sink.Result{OK: true, Status: status, Content: sink.NewContent("application/json", int64(len(body)))}
			require.Equal(t, want, deliverToHandler(t, respondJSON(status, body), withClassify(classifyByOKField)))
		}
	})
}

// If the classify expression cannot be evaluated on a response, the attempt fails. An error status keeps its usual class,
// and a 200 becomes a permanent failure.
func TestAResponseThatCannotBeClassifiedIsNeverASuccess(t *testing.T) {
	// Each body begins as a success would, or is one apart from its size.
	const success = `{"ok":true}`
	cases := map[string]struct {
		write  func(w http.ResponseWriter, r *http.Request)
		reason string
	}{
		"an empty body": {func(http.ResponseWriter, *http.Request) {}, "the body is not JSON"},
		"another shape": {
			func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, `{"okay":true}`) },
			"the field ok is missing",
		},
		"too large": {
			func(w http.ResponseWriter, _ *http.Request) {
				_, _ = io.WriteString(w, success+strings.Repeat(" ", maxClassifiedBytes+1-len(success)))
			},
			"the body has more than 256KiB",
		},
		"a broken connection": {
			func(w http.ResponseWriter, _ *http.Request) {
				_, _ = io.WriteString(w, success)
				w.(http.Flusher).Flush()
				panic(http.ErrAbortHandler)
			},
			"the body did not arrive in full",
		},
		"no end": {
			func(w http.ResponseWriter, r *http.Request) {
				_, _ = io.WriteString(w, success)
				w.(http.Flusher).Flush()
				<-r.Context().Done()
			},
			"the body did not arrive in full",
		},
	}
	classes := map[int]delivery.Class{200: delivery.ClassPermanent, 401: delivery.ClassAuth, 503: delivery.ClassTransient}

	for name, c := range cases {
		bubble.Run(t, name, func(t *testing.T) {
			for status, want := range classes {
				result := deliverToHandler(t, func(w http.ResponseWriter, r *http.Request) {
					w.WriteHeader(status)
					c.write(w, r)
				}, withClassify(classifyByOKField))

				require.False(t, result.OK)
				require.Equal(t, want, result.Class, status)
				require.False(t, delivery.RejectedForGood(result.Class, result.Cause), "we don't know what the destination meant")
				require.Regexp(t, `webhook.classify failed: 1:\d+: `+c.reason, result.Reason)
			}
		})
	}
}

// The sink normally waits only for drainTime for a response body. If a classify expression needs the body, it waits longer,
// and reads up to maxClassifiedBytes.
func TestASlowBodyOfTheLargestSizeIsClassified(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const end = `{"ok":true}`
		result := deliverToHandler(t, func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, strings.Repeat(" ", maxClassifiedBytes-len(end)))
			w.(http.Flusher).Flush()
			time.Sleep(10 * drainTime)
			_, _ = io.WriteString(w, end)
		}, withClassify(classifyByOKField))

		require.True(t, result.OK, result.Reason)
	})
}

// A classify expression waits for its turn to be evaluated (TakeTurn). The attempt succeeds even if that takes twice the
// webhook's timeout, and it ends its turn afterwards.
func TestWaitingForATurnDoesNotCountAgainstTheTimeout(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		ended := false
		result := deliverToHandler(t, respondJSON(200, `{"ok":true}`), withClassify(classifyByOKField), func(c *Config) {
			c.TakeTurn = func(ctx context.Context) (func(), error) {
				time.Sleep(2 * c.Webhook.Timeout.Duration())
				return func() { ended = true }, ctx.Err()
			}
		})

		require.True(t, result.OK, result.Reason)
		require.True(t, ended)
	})
}

// Secrets are scrubbed from a response before the classify expression sees it. Header values that are written literally in
// the spec stay visible.
func TestTheExpressionSeesLiteralValuesButNoSecrets(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const expression = `response.body.key.startsWith("sk_") ? "poison" : response.body.state == "error" ? "permanent" : "success"`
		result := deliverToHandler(t, respondJSON(200, `{"key":"sk_live_123","state":"error"}`), withClassify(expression), func(c *Config) {
			c.Secrets = secretValues{"${env:S}": "sk_live_123"}
			c.Webhook.Headers = map[string]string{"X-Key": "${env:S}", "X-Log-Level": "error"}
		})

		// The class would be poison if the secret were visible, and the attempt a success if the literal "error" were hidden.
		require.Equal(t, delivery.ClassPermanent, result.Class)
		require.NotContains(t, result.Body.For(asConsumer), "sk_")
	})
}

// Any authentication failure, and not just a 401, discards the cached OAuth2 token. The test counts the requests to the
// token server after each attempt.
func TestEveryResponseOfTheClassAuthDropsTheToken(t *testing.T) {
	for name, rejection := range map[string]http.HandlerFunc{
		"a 403":        respondJSON(403, ""),
		"inside a 200": respondJSON(200, `{"ok":false,"error":"auth"}`),
	} {
		bubble.Run(t, name, func(t *testing.T) {
			server, api := newReceiver(t), newReceiver(t)
			server.issueTokens(noExpiry)
			api.respond(rejection)
			s := newSink(t, api.URL, withOAuth2(server.URL), withClassify(classifyByOKField))

			// The second attempt gets a new token, but the third comes too soon after the first drop.
			for _, wantTokens := range []int{1, 2, 2} {
				require.Equal(t, delivery.ClassAuth, deliverOne(t, s).Class)
				require.Len(t, server.all(), wantTokens)
			}
		})
	}
}

// An error that may come from the proxy is retried, even if the classify expression calls every response a success.
func TestAProxysOwnErrorIsNeverASuccess(t *testing.T) {
	for _, status := range []int{403, 407, 502} {
		bubble.Test(t, func(t *testing.T) {
			p := newTestProxy(t, nil, func(w http.ResponseWriter, _ *http.Request) bool {
				w.WriteHeader(status)
				return true
			})

			result := deliverOne(t, newSink(t, "http://hooks.example/", throughProxy(t, p.address), withClassify(`"success"`)))
			require.False(t, result.OK, status)
			require.Equal(t, delivery.ClassTransient, result.Class)
		})
	}
}

// At a fixed URL, a 404 or 405 affects all events and may pass, so it is retried. If the path is computed from the event, it
// rejects that event.
func TestAMissingRouteIsTransientUnlessTheEventChoosesTheURL(t *testing.T) {
	fixed := target{spec: &spec.Webhook{}}
	fromEvent := target{spec: &spec.Webhook{Path: `["contacts", data.id]`}}

	for _, status := range []int{http.StatusNotFound, http.StatusMethodNotAllowed} {
		require.Equal(t, delivery.ClassTransient, fixed.usualClass(expr.Response{Status: status}, noRetryAfter), status)
		require.Equal(t, delivery.ClassPermanent, fromEvent.usualClass(expr.Response{Status: status}, noRetryAfter), status)
	}
}

func TestAConflictWithRetryAfterIsTransientEvenWithoutAWait(t *testing.T) {
	for _, wait := range []string{"7", "0", "Sun, 06 Nov 1994 08:49:37 GMT"} {
		bubble.Test(t, func(t *testing.T) {
			result := deliverToHandler(t, func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Retry-After", wait)
				w.WriteHeader(http.StatusConflict)
			})
			require.Equal(t, delivery.ClassTransient, result.Class, wait)
		})
	}
}

// classifyInGuide returns the first classify line of the API guide that follows the given words.
func classifyInGuide(t *testing.T, words string) string {
	page, err := os.ReadFile("../../docs/guides/apis.md")
	require.NoError(t, err)

	_, rest, _ := strings.Cut(string(page), words)
	line := regexp.MustCompile(`classify: '([^']+)'`).FindStringSubmatch(rest)
	require.NotNil(t, line, words)
	return line[1]
}

func TestTheGuidesClassifyLinesDoWhatItSays(t *testing.T) {
	var (
		done       = classifyInGuide(t, "already has the event")
		inProgress = classifyInGuide(t, "is still in progress")
		redirects  = classifyInGuide(t, "does its work and then redirects")
		teams      = classifyInGuide(t, "Microsoft Teams")
	)
	require.Contains(t, delivery.RedirectAdvice, redirects)

	for _, c := range []struct {
		line   string
		status int
		header http.Header
		body   string
		want   delivery.Class
	}{
		{line: done, status: 409, want: delivery.ClassNone},
		{line: done, status: 409, header: http.Header{"Retry-After": {"1"}}, want: delivery.ClassTransient},
		{line: done, status: 400, want: delivery.ClassPermanent},
		{line: inProgress, status: 409, want: delivery.ClassTransient},
		{line: inProgress, status: 200, want: delivery.ClassNone},
		{line: redirects, status: 302, want: delivery.ClassNone},
		{line: redirects, status: 307, want: delivery.ClassTransient},
		{line: teams, status: 202, want: delivery.ClassNone},
		{line: teams, status: 200, body: "1", want: delivery.ClassNone},
		{line: teams, status: 429, want: delivery.ClassRateLimited},
	} {
		bubble.Test(t, func(t *testing.T) {
			result := deliverToHandler(t, func(w http.ResponseWriter, r *http.Request) {
				maps.Copy(w.Header(), c.header)
				respondJSON(c.status, c.body)(w, r)
			}, withClassify(c.line))

			require.Equal(t, c.want, result.Class, "%+v", c)
			require.NotEqual(t, delivery.CauseUnclassified, result.Cause)
		})
	}
}

func TestTheReferencesClassifyExampleRetriesAMissingRoute(t *testing.T) {
	page, err := os.ReadFile("../../docs/reference/channels.md")
	require.NoError(t, err)
	example := regexp.MustCompile("(?s)/unregister\n +classify: \\|\n(.*?)```").FindStringSubmatch(string(page))
	require.NotNil(t, example)

	for body, want := range map[string]delivery.Class{
		`{"error":"unknown_device"}`: delivery.ClassNone,
		`{"error":"Not Found"}`:      delivery.ClassTransient,
		"404 page not found":         delivery.ClassTransient,
		"":                           delivery.ClassTransient,
	} {
		bubble.Test(t, func(t *testing.T) {
			result := deliverToHandler(t, respondJSON(http.StatusNotFound, body), withClassify(example[1]))
			require.Equal(t, want, result.Class, body)
		})
	}
}
