package api

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/node/dispatch/job"
)

// cursorAfterFirstEvent returns the cursor of a dry run over three events that had time for only one.
func cursorAfterFirstEvent(t *testing.T, body string, asked time.Time) string {
	var req apitype.JobRequest
	require.NoError(t, json.Unmarshal([]byte(body), &req))

	c, prob := dryRunCursorOf(&req, asked)
	require.Nil(t, prob)
	c.Last, c.Total = 3, 3
	c.Counted = job.Preview{Selected: 1, Batches: 1, Next: 2}
	return c.String()
}

func TestADryRunContinuesWithTheCountsAndTheTimeOfItsFirstStep(t *testing.T) {
	for _, kind := range []string{apitype.JobDeadLetters, apitype.JobDelivered} {
		s, _ := withLettersForJobs(t)
		const selection = `"since":"1h","dry_run":true`
		cursor := cursorAfterFirstEvent(t, jobBody(kind, selection), s.Now())

		s.Advance(2 * time.Hour)
		var out apitype.JobPreview
		s.call("POST", "/v1/jobs", jobBody(kind, fmt.Sprintf(`%s,"cursor":%q`, selection, cursor))).ok(&out)

		out.Warnings = nil
		require.Equal(t, apitype.JobPreview{DryRun: true, Complete: true, Total: 3, Selected: 3, Batches: 3}, out, kind)
	}
}

func TestTheCursorOfADryRunIsValidOnlyForItsOwnRequest(t *testing.T) {
	s, _ := withLettersForJobs(t)
	cursor := cursorAfterFirstEvent(t, jobBody(apitype.JobDeadLetters, `"dry_run":true`), s.Now())

	for _, fields := range []string{
		fmt.Sprintf(`"cursor":%q`, cursor),
		fmt.Sprintf(`"cursor":%q,"dry_run":true,"type":"t"`, cursor),
		`"cursor":"e30","dry_run":true`,
		`"cursor":"?","dry_run":true`,
	} {
		code, out := s.post("/v1/jobs", jobBody(apitype.JobDeadLetters, fields))
		require.Equal(t, 400, code, fields)
		require.Contains(t, out["detail"], "cursor")
	}
	require.Empty(t, s.Machine.Jobs())
}
