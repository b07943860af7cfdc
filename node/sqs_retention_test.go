package node

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// storeAttributes gives the queue attributes without their effect, as 0.3.0 stored them.
func (q queues) storeAttributes(attributes string) {
	code, text := q.nodes[0].request("PUT", "/v1/channels/q", "application/json", strings.NewReader(`{"semantics":"at-least-once","order":"none",
		"emitters":[{"name":"queue","kind":"queue","queue":{"name":"q","body":"data","sqs":{"attributes":`+attributes+`}}}]}`))
	require.Equal(q.t, http.StatusCreated, code, text)
}

func TestAQueueNeverReportsEncryption(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		encrypted := withAttribute("SqsManagedSseEnabled", "true")
		fresh := q.on("fresh")
		fresh.rejects("does not encrypt", "CreateQueue", encrypted)
		fresh.must("CreateQueue", withAttribute("SqsManagedSseEnabled", "false"))
		fresh.rejects("does not encrypt", "SetQueueAttributes", encrypted)

		q.storeAttributes(`{"SqsManagedSseEnabled":"true","KmsMasterKeyId":"alias/a"}`)
		q.must("CreateQueue", encrypted)
		all := q.must("GetQueueAttributes", params{"AttributeNames": []string{"All"}}).Attributes
		require.Equal(t, "false", all["SqsManagedSseEnabled"])
		require.NotContains(t, all, "KmsMasterKeyId")
	})
}

func TestOnlyARetentionThatAClientSetsIsEnforced(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		minute := withAttribute("MessageRetentionPeriod", "60")
		created, extended := q.on("created"), q.on("extended")
		created.must("CreateQueue", minute)
		extended.must("CreateQueue", minute)
		extended.must("SetQueueAttributes", withAttribute("MessageRetentionPeriod", "345600"))

		q.storeAttributes(`{"MessageRetentionPeriod":"60"}`)
		q.must("CreateQueue", minute)
		q.must("SetQueueAttributes", withAttribute("VisibilityTimeout", "5"))

		for _, each := range []queues{created, extended, q} {
			each.send("old")
		}
		time.Sleep(70 * time.Second)
		created.gets(0)
		extended.gets(0, "old")
		q.gets(0, "old")

		q.must("SetQueueAttributes", minute)
		time.Sleep(10 * time.Second)
		q.gets(0)
	})
}
