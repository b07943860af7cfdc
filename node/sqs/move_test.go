package sqs

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMoveTasksSpeakTheQueryDialect(t *testing.T) {
	const arn = "arn:aws:sqs:us-east-1:000000000000:"
	for query, want := range map[string]string{
		"Action=StartMessageMoveTask&SourceArn=" + arn + "q":                                "<StartMessageMoveTaskResult><TaskHandle>task</TaskHandle>",
		"Action=StartMessageMoveTask&SourceArn=" + arn + "q&DestinationArn=" + arn + "new":  "<Code>ResourceNotFoundException</Code>",
		"Action=StartMessageMoveTask&MaxNumberOfMessagesPerSecond=0&SourceArn=" + arn + "q": "0 is not between 1 and 500",
		"Action=CancelMessageMoveTask&TaskHandle=task":                                      "<ApproximateNumberOfMessagesMoved>1<",
		"Action=ListMessageMoveTasks&SourceArn=" + arn + "q": "<ListMessageMoveTasksResult><ListMessageMoveTasksResultEntry><TaskHandle>task</TaskHandle>" +
			"<Status>RUNNING</Status><SourceArn>" + arn + "q</SourceArn><DestinationArn>" + arn + "to</DestinationArn>",
	} {
		r := httptest.NewRequest(http.MethodPost, "/", nil)
		q, err := Decode(r, []byte(query))
		require.NoError(t, err)

		response := Response{Action: q.Action}
		response.Result, response.Err = q.Do(t.Context(), &echo{t: t})

		var body strings.Builder
		Encode(&body, http.Header{}, r, response)
		require.Contains(t, body.String(), want)
	}
}
