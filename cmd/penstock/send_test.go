package main

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSendReportsThatItSentNothing(t *testing.T) {
	f := newFake(t, nil)
	f.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"position":4,"record":2,"accepted":1}`) // responds to both the offset and the events
	})
	code, _, errs := cli(t, f, "1\n2\n", "send", "c", "--source", "erp")
	require.Equal(t, 5, code, errs)
	require.Contains(t, errs, "nothing was sent")
	require.Contains(t, errs, "another producer")

	code, _, errs = cli(t, f, "", "send", "c")
	require.Equal(t, 5, code, errs)
	code, _, errs = cli(t, f, "1\n2\n3\n", "send", "c", "--source", "erp")
	require.Zero(t, code, errs)
	require.Contains(t, errs, "skipped the input up to 4:2")

	code, _, errs = cli(t, f, "1\n2\n3", "send", "c", "--source", "erp")
	require.Equal(t, 5, code, errs)
	require.Contains(t, errs, "line 3 was not sent")
}

func TestSendFailsIfOtherEventsTookItsIDs(t *testing.T) {
	f := newFake(t, map[string]string{"POST /v1/channels/c/events": `{"index":7,"accepted":1,"duplicates":1,"conflicts":1}`})
	code, out, errs := cli(t, f, "1\n2\n", "send", "c", "-o", "json")
	require.Equal(t, exitFailed, code)
	require.Contains(t, out, `"conflicts": 1`)
	require.Contains(t, errs, "1 of 2 events were dropped")
}
