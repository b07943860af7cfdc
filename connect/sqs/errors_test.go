package sqs

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/connect/internal/suite"
)

func TestThrottlingIsTransientAndOnlyRejectedCredentialsAreAuth(t *testing.T) {
	tests := []struct {
		status          int // 200 fails the entry instead of the request
		kind, queryCode string
		want            string
	}{
		{403, "RequestThrottled", "RequestThrottled", "transient"},
		{403, "OverLimit", "OverLimit", "transient"},
		{403, "ThrottlingException", "", "transient"},
		{400, "KmsThrottled", "KMS.ThrottlingException", "transient"},
		{400, "QueueDoesNotExist", "AWS.SimpleQueueService.NonExistentQueue", "transient"},
		{200, "ThrottlingException", "", "transient"},
		{403, "SignatureDoesNotMatch", "", "auth"},
		{400, "ExpiredTokenException", "", "auth"},
		{400, "AccessDeniedException", "AccessDenied", "auth"},
		{400, "KmsAccessDenied", "KMS.AccessDeniedException", "auth"},
		{200, "KMS.AccessDeniedException", "", "auth"},
	}

	for _, test := range tests {
		t.Run(fmt.Sprint(test.status, " ", test.kind), func(t *testing.T) {
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				var request struct{ Entries []struct{ Id string } }
				assert.NoError(t, json.NewDecoder(r.Body).Decode(&request))

				if test.queryCode != "" {
					w.Header().Set("X-Amzn-Query-Error", test.queryCode+";Sender")
				}
				w.WriteHeader(test.status)
				if test.status == http.StatusOK {
					fmt.Fprintf(w, `{"Successful": [], "Failed": [{"Id": %q, "Code": %q, "SenderFault": true}]}`, request.Entries[0].Id, test.kind)
				} else {
					fmt.Fprintf(w, `{"__type": "com.amazonaws.sqs#%s", "message": "no"}`, test.kind)
				}
			}))
			defer server.Close()

			sink := suite.OpenSink(t, Sink{}, suite.Instance(t, suite.Map{
				"region": "eu-west-1", "endpoint": server.URL, "queue_url": server.URL + "/1/work", "access_key_id": "id", "secret_access_key": "secret",
			}))
			require.Equal(t, test.want, suite.Deliver(t, sink, suite.Batch(1, "1")))
		})
	}
}
