package webhook

import (
	"bufio"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/emit/sink"
	"penstock/emit/sink/sinktest"
	"penstock/event"
	"penstock/internal/spec"
	"penstock/internal/testkit/bubble"
)

// headOf delivers the batch, and returns the head of its request as it was on the wire.
func headOf(t *testing.T, b *sink.Batch, change ...func(*Config)) string {
	listener := bubble.Listen(t, "127.0.0.1:0")
	wire := make(chan string, 1)
	go func() {
		c, err := listener.Accept()
		if err != nil {
			return
		}
		defer c.Close()

		var text strings.Builder
		if req, err := http.ReadRequest(bufio.NewReader(io.TeeReader(c, &text))); err == nil {
			_, _ = io.Copy(io.Discard, req.Body)
		}
		wire <- text.String()
		_, _ = io.WriteString(c, "HTTP/1.1 204 No Content\r\n\r\n")
	}()

	result := newSink(t, "http://"+listener.Addr().String(), change...).Deliver(t.Context(), b)
	require.True(t, result.OK, result.Reason)
	head, _, _ := strings.Cut(<-wire, "\r\n\r\n")
	return head
}

// requireSpelled requires each header exactly once, in that spelling.
func requireSpelled(t *testing.T, head string, names ...string) {
	t.Helper()
	for _, name := range names {
		require.Contains(t, head, "\n"+name+": ")
		require.Equal(t, 1, strings.Count(strings.ToLower(head), "\n"+strings.ToLower(name)+": "), head)
	}
}

func signedBy(scheme string) func(*Config) {
	return func(c *Config) {
		c.Secrets = secretValues{"${env:S}": secretOne}
		c.Webhook.Secrets, c.Webhook.Scheme = []string{"${env:S}"}, scheme
	}
}

func TestHeadersKeepTheSpellingOfTheSpecAndOfStandardWebhooks(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		fixed := []string{"apiKey", "X-Shop-ID", "Idempotency-Key", "user-agent", "accept-encoding", "authorization"}
		b := sinktest.Batch("c", "1")
		b.Requests = []sink.Request{{Headers: map[string]string{"x-order-no": "7"}}}

		head := headOf(t, b, signedBy(""), func(c *Config) {
			c.Webhook.HeaderFrom = map[string]string{"x-order-no": "data.no"}
			c.Webhook.Headers = map[string]string{}
			for _, name := range fixed {
				c.Webhook.Headers[name] = "v"
			}
		})

		requireSpelled(t, head, fixed...)
		requireSpelled(t, head, "x-order-no", "webhook-id", "webhook-timestamp", "webhook-signature")
	})
}

func TestTwoSpellingsOfOneHeaderAlwaysGiveTheSameRequest(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		for range 50 { // the order of a map differs from one loop to the next
			head := headOf(t, sinktest.Batch("c", "1"), func(c *Config) {
				c.Webhook.Headers = map[string]string{"X-REGION": "us", "X-Region": "ap", "x-region": "eu"}
			})

			requireSpelled(t, head, "x-region")
			require.Contains(t, head, "\nx-region: eu")
		}
	})
}

func TestTheHeadersOfASchemeAndRestoredOnesKeepTheirSpelling(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := sinktest.Batch("c", "1")
		stored := event.StoredHeaders{Scheme: spec.SchemeGitHub, Values: map[string]string{"x-github-hook-id": "1", "x-tenantid": "2"}}
		b.Deliveries[0].Event.SetOwn(event.ExtensionHeaders, stored.Encode())
		head := headOf(t, b, signedBy(spec.SchemeGitHub), func(c *Config) {
			c.InboundHeaders = func() []string { return []string{"X-TenantID"} }
		})
		requireSpelled(t, head, "X-GitHub-Delivery", "X-GitHub-Event", "X-GitHub-Hook-ID", "X-TenantID")

		head = headOf(t, b, signedBy(spec.SchemeHMAC), func(c *Config) {
			c.Webhook.HMAC = spec.HMAC{Header: "x-sig", TimestampHeader: "X-TS", Signed: "{timestamp}.{body}"}
		})
		requireSpelled(t, head, "x-sig", "X-TS")
	})
}

// Time stands still in a bubble, so equal requests get equal signatures.
func TestTheSpellingOfAHeaderDoesNotChangeAnAWSSignature(t *testing.T) {
	signed := func(name string) (authorization string) {
		bubble.Test(t, func(t *testing.T) {
			head := headOf(t, sinktest.Batch("c", "1"), withRole(""), func(c *Config) {
				c.Webhook.AWS.RoleARN = ""
				c.Webhook.Headers = map[string]string{name: "Kinesis_20131202.PutRecord", "Host": "kinesis.test"}
			})
			requireSpelled(t, head, name, "Authorization")
			_, rest, _ := strings.Cut(head, "\nAuthorization: ")
			authorization, _, _ = strings.Cut(rest, "\r")
		})
		return authorization
	}

	require.Contains(t, signed("x-amz-target"), ";x-amz-target,")
	require.Equal(t, signed("X-Amz-Target"), signed("x-amz-target"))
}
