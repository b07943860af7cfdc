package api

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/internal/delivery"
)

// Clients may depend on the order of fields, on omitted fields, and on null against [].
func TestResponsesKeepTheirBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.rewire(func(d *Deps) { d.Ready = func() error { return nil } })
		var got strings.Builder
		call := func(request string) string {
			method, rest, _ := strings.Cut(request, " ")
			path, body, _ := strings.Cut(rest, " ")
			a := s.call(method, path, body, batchType, "X-Request-Id: r")
			fmt.Fprintf(&got, "%s\n%d %s%s\n", request, a.code, a.header.Get("ETag"), a.body)
			return a.body
		}
		all := func(requests ...string) {
			for _, request := range requests {
				call(request)
			}
		}
		const hooked = `{"semantics":"at-least-once","order":"none","emitters":[{"name":"e","kind":"webhook",` +
			`"webhook":{"url":"http://127.0.0.1:1/?a=b&c=d","headers":{"X":"${env:NONE}"}}}]}`
		const bare = `{"semantics":"at-least-once","order":"none"}`
		all("GET /healthz", "GET /readyz", "GET /v1/channels", "GET /v1/dlq", "GET /v1/jobs", "GET /v1/audit",
			"PUT /v1/channels/bare "+bare, "GET /v1/channels/bare", "GET /v1/channels/bare/ledger", "GET /v1/channels/bare/offsets",
			"POST /v1/channels/bare/check", "GET /v1/channels/bare/sources", "DELETE /v1/channels/bare",
			"PUT /v1/channels/orders?dry_run=1 "+hooked, "PUT /v1/channels/orders "+hooked, "PUT /v1/channels/orders "+hooked,
			"PUT /v1/channels/orders?dry_run=1 "+hooked, "GET /v1/channels",
			"POST /v1/channels/orders/events?detail=1&source=s&partition=p&offset=7:3 "+batch("a", "a=other"),
			"PUT /v1/channels/orders?dry_run=1 "+bare, "GET /v1/channels/orders/offsets", "GET /v1/channels/orders/offsets/s/p",
			"GET /v1/events/a", "GET /v1/events/none")
		em := s.Own(s.Emitter("orders", "e"), "n1")
		dead := failed(1, s.Now(), delivery.ClassPermanent)
		dead.Kind, dead.Positions = delivery.Dead, append(dead.Positions, s.Machine.Lookup(event.IDHashOf("a"))[0].Position)
		s.Report(em, dead)
		hex := regexp.MustCompile(`[0-9a-f]{16,}`) // ids and hashes
		letter := regexp.MustCompile(`"id":"(.*?)"`).FindStringSubmatch(call("GET /v1/dlq?events=1"))[1]
		const job = `{"kind":"dead_letters","channel":"orders","emitter":"e"`
		all("GET /v1/dlq/"+letter, "GET /v1/events/a", "GET /v1/channels/orders/ledger", "POST /v1/jobs "+job+`,"dry_run":true}`)
		id := hex.FindString(call("POST /v1/jobs " + job + "}"))
		all("POST /v1/jobs/"+id+"/pause", "GET /v1/jobs/"+id, "POST /v1/jobs/"+id+"/cancel", "GET /v1/jobs", `POST /v1/dlq/replay {"ids":["none"]}`)
		s.Report(em, outcome(delivery.Discarded, 1, s.Now()))
		all("GET /v1/dlq/"+letter, "POST /v1/emitters/orders/e/pause", "POST /v1/emitters/orders/e/resume", "GET /v1/audit?limit=1",
			"GET /v1/cluster", `POST /v1/cluster/members {"id":"n3"}`, `POST /v1/cluster/members/n3/demote {"id":"n4","force":true}`,
			"POST /v1/cluster/transfer", "POST /v1/cluster/snapshot", `POST /v1/dlq/replay {"ids":7}`, `POST /v1/jobs {"x":1}`)
		for _, bound := range []string{`"512MiB"`, `5`, `0`, `null`, `true`, `""`, `"1 parsec"`, `"9999999999TiB"`} {
			call(`PUT /v1/cluster/dedup {"bound":` + bound + `}`)
		}

		const file = "testdata/responses.txt"
		text := hex.ReplaceAllString(got.String(), "HEX")
		if *update {
			require.NoError(t, os.WriteFile(file, []byte(text), 0o644))
		}
		want, err := os.ReadFile(file)
		require.NoError(t, err)
		require.Equal(t, string(want), text)
	})
}
