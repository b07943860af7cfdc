package console

import (
	"io"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

func TestAGroupsMessageDoesNotRepeatItsStatus(t *testing.T) {
	require.Equal(t, "Found", groupRow{Group: apitype.Group{Status: 302, Reason: "302 Found"}}.Message())
}

func TestAnEventThatWasNotSentIsNotSaidToHaveFailed(t *testing.T) {
	const status = `"status": "not_sent", "detail": "the emitter has no owner now"`
	c := withAPI("s", func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{`+status+`, "results": [{`+status+`}]}`)
	})
	session := logIn(c)

	for _, action := range []string{"try?id=a", "delayed?id=a&do=send"} {
		notice := ask(c, "POST", action, "", session).Cookies()[0]
		page, err := io.ReadAll(ask(c, "GET", "dead-letters", "", session, notice).Body)
		require.NoError(t, err)

		require.Contains(t, string(page), "The event was not sent", action)
		require.Contains(t, string(page), "the emitter has no owner now", action)
	}
}

func TestAMovesPageCountsAllTheEventsThatItHasLeft(t *testing.T) {
	c := withAPI("s", func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"kind":"move","state":"done","ended_at":"2026-01-02T03:04:05Z","total":12,"failed":7,"skipped":5}`)
	})

	page, err := io.ReadAll(ask(c, "GET", "job?id=j", "", logIn(c)).Body)
	require.NoError(t, err)
	require.Contains(t, string(page), "it has left up to 12 events in the queue")
}
