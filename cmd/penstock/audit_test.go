package main

import (
	"cmp"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

func TestAuditReachesEveryRecord(t *testing.T) {
	const total = 2 * auditPageSize
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		before, _ := strconv.ParseUint(r.FormValue("before"), 10, 64)
		limit, _ := strconv.Atoi(r.FormValue("limit"))

		var page apitype.AuditPage
		for seq := cmp.Or(before, total+1) - 1; seq > 0 && page.Before == 0; seq-- {
			page.Records = append(page.Records, apitype.AuditRecord{Seq: seq})
			if len(page.Records) == min(limit, auditPageSize) {
				page.Before = seq
			}
		}
		_ = json.NewEncoder(w).Encode(page)
	}))
	defer node.Close()

	for flags, want := range map[string]int{"": 50, "-n 1001": 1001, "-n 5000": total, "-n 0": total, "--before 8": 7} {
		code, out, errs := cli(t, &fake{Server: node}, "", strings.Fields("audit -o json "+flags)...)
		require.Zero(t, code, errs)
		require.Equal(t, want, strings.Count(out, `"seq"`), flags)
	}
}

func TestAuditPassesItsFiltersToTheNode(t *testing.T) {
	f := newFake(t, map[string]string{"GET /v1/audit": `{"records":[]}`})
	code, _, errs := cli(t, f, "", strings.Fields("audit --action channel.put --actor ada --target orders --result success")...)
	require.Zero(t, code, errs)

	for _, parameter := range []string{"action=channel.put", "actor=ada", "target=orders", "result=success"} {
		require.Contains(t, f.requests[0], parameter)
	}
}

func TestAuditTakesTheVerbListAndNoOther(t *testing.T) {
	f := newFake(t, map[string]string{"GET /v1/audit": `{"records":[{"seq":1,"actor":"ada"}]}`})
	code, out, errs := cli(t, f, "", "audit", "list", "--actor", "ada")
	require.Zero(t, code, errs)
	require.Contains(t, out, "ada")

	code, _, errs = cli(t, f, "", "audit", "delete")
	require.Equal(t, exitUsage, code, errs)
}

func TestAuditRejectsAnUnknownResultAndANegativeLimit(t *testing.T) {
	for _, flag := range []string{"--result=failed", "--limit=-1"} {
		code, _, errs := cli(t, nil, "", "audit", flag)
		require.Equal(t, exitUsage, code, errs)
	}
}

func TestAuditShowsTheEmitterOfAJobAndOfAnActionByID(t *testing.T) {
	f := newFake(t, map[string]string{"GET /v1/audit": `{"records":[
		{"action":"job.end","ids":["j1","c/a"],"result":"cancelled"},
		{"action":"dlq.replay","ids":["c/a","event:o-1","event:o-2","d1","d2"]}]}`})

	code, out, errs := cli(t, f, "", "audit", "--result", "cancelled")
	require.Zero(t, code, errs)
	require.Regexp(t, `job.end +c/a j1 +cancelled`, out)
	require.Regexp(t, `dlq.replay +c/a event:o-1 \+1 `, out)
}
