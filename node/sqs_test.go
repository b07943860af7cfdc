package node

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/sqsclient"
	"penstock/internal/testkit/systems"
	"penstock/node/config"
	"penstock/node/sqs"
)

func TestEachRoleMayDoOnlyItsActions(t *testing.T) {
	withQueues(t, 3, func(t *testing.T, q queues) {
		q.declare("", "")
		q.on("other").must("CreateQueue", nil)
		q.send("a")
		in := handleOf(q.gets(0, "a")[0], 0)
		in["MessageBody"] = "b"

		for action, allowed := range map[string]string{
			"SendMessage": "producer", "ReceiveMessage": "aworkerkey", "DeleteMessage": "aworkerkey", "PurgeQueue": "operator",
			"GetQueueUrl": "aworkerkey producer operator onesource", "CreateQueue": "aworkerkey producer operator onesource",
		} {
			for i, key := range []string{"aworkerkey", "producer", "consumer", "operator", "onesource"} {
				caller := q.at(i % 3).as(key)
				if strings.Contains(allowed, key) {
					caller.must(action, in)
				} else {
					caller.rejects("AccessDenied", action, in)
				}
				if key != "operator" {
					caller.on("other").rejects("AccessDenied", action, in)
					caller.on("none").rejects("AccessDenied", action, in)
				}
			}
		}

		for _, action := range []string{"DeleteQueue", "SetQueueAttributes"} {
			in := params{"Attributes": params{"DelaySeconds": "1"}}
			q.as("operator").on("other").rejects("AccessDenied", action, in)
			q.rejects("channel apply", action, in)
		}

		q.as("withquota").on("new").rejects("AccessDenied", "CreateQueue", nil)
		q.as("unknownkey").rejects("InvalidClientTokenId", "ListQueues", nil)
		require.Equal(t, []string{q.URL + "/000000000000/q"}, q.as("aworkerkey").must("ListQueues", nil).QueueURLs)

		q.nodes[0].token = sqsclient.Secret
		status, _ := q.nodes[0].request("GET", "/v1/channels", "", nil)
		require.Equal(t, 401, status, "a secret is no token")
	})
}

func TestAQuotaLimitsSendsAndReceivesButNoAcknowledgement(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare("", "")
		q.send("a", "b", "c")

		limited := q.as("withquota")
		held := limited.gets(30, "a", "b", "c")
		limited.rejects("RequestThrottled", "ReceiveMessage", nil)
		limited.rejects("RequestThrottled", "SendMessage", params{"MessageBody": "d"})

		extend := func() error {
			return limited.Each(t.Context(), "ChangeMessageVisibility", 10, func(int) params { return handleOf(held[0], 30) })
		}
		for range 6 {
			require.NoError(t, extend())
		}
		require.ErrorContains(t, extend(), "RequestThrottled")

		limited.ack(held...)
	})
}

func TestAWorkerMayExtendTheLeaseOfAMessageThatUsedUpItsQuotaOfBytes(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare("", "")
		q.send(strings.Repeat("a", 200<<10))
		limited := q.as("fewbytes")
		limited.must("ChangeMessageVisibility", handleOf(limited.receive(30)[0], 30))
		limited.rejects("RequestThrottled", "ReceiveMessage", nil)
	})
}

func TestAHandleWorksOnlyAtTheQueueThatMadeIt(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		first := func(q queues) params {
			q.must("CreateQueue", nil)
			q.send("a")
			return handleOf(q.gets(30, "a")[0], 0)
		}

		old, foreign := first(q), first(q.on("Q"))
		q.must("DeleteQueue", nil)
		first(q)

		q.rejects("ReceiptHandleIsInvalid", "DeleteMessage", old)
		q.rejects("ReceiptHandleIsInvalid", "DeleteMessage", foreign)
		require.Equal(t, "0 1 0", q.counts())
	})
}

func TestARetriedSendIsStoredOnce(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.must("CreateQueue", nil)
		q.Invocation = "the same"
		require.Equal(t, q.must("SendMessage", params{"MessageBody": "a"}).MessageID, q.must("SendMessage", params{"MessageBody": "a"}).MessageID)
		q.must("SendMessage", params{"MessageBody": "b"})
		q.must("SendMessage", params{"MessageBody": "b", "DelaySeconds": 900})
		q.gets(30, "a", "b")
		require.Equal(t, "0 2 1", q.counts())

		fifo := q.on("q.fifo")
		fifo.must("CreateQueue", params{"Attributes": params{"FifoQueue": "true", "DeduplicationScope": "messageGroup", "DelaySeconds": "1"}})
		for _, body := range []string{"a1", "a2", "b1"} {
			fifo.must("SendMessage", params{"MessageBody": body, "MessageGroupId": body[:1], "MessageDeduplicationId": "x"})
		}
		require.Equal(t, "0 0 2", fifo.counts())
		time.Sleep(time.Second)
		fifo.gets(30, "a1", "b1")
	})
}

func TestABadEntryOfABatchFailsAlone(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare(`"schema":{"type":"integer"}`, "")

		var entries []params
		for i, body := range []any{"1", "{}", "\x01", "2", json.RawMessage(`"\ud800"`), "", "[]"} {
			entries = append(entries, params{"Id": fmt.Sprint(i), "MessageBody": body})
		}

		var failed []string
		for _, f := range q.must("SendMessageBatch", params{"Entries": entries}).Failed {
			failed = append(failed, f.ID+" "+f.Code)
		}
		require.Equal(t, []string{"1 InvalidParameterValue", "2 InvalidMessageContents", "4 InvalidMessageContents", "5 MissingParameter", "6 InvalidParameterValue"}, failed)
		q.gets(1, "1", "2")
	})
}

func TestAFIFOBatchWithBadOrderParametersIsRejectedAsAWhole(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q = q.on("q.fifo")
		q.must("CreateQueue", withAttribute("FifoQueue", "true"))
		good := params{"Id": "good", "MessageBody": "b", "MessageGroupId": "g", "MessageDeduplicationId": "2"}

		for want, bad := range map[string]params{
			"MessageDeduplicationId": {"MessageGroupId": "g"},
			"MissingParameter":       {"MessageDeduplicationId": "1"},
			"MessageGroupId":         {"MessageGroupId": "a b", "MessageDeduplicationId": "1"},
			"DelaySeconds":           {"MessageGroupId": "g", "MessageDeduplicationId": "1", "DelaySeconds": 5},
		} {
			bad["Id"], bad["MessageBody"] = "bad", "a"
			q.rejects(want, "SendMessageBatch", params{"Entries": []params{bad, good}})
			q.rejects(want, "SendMessageBatch", params{"Entries": []params{good, bad}})
		}
		require.Equal(t, "0 0 0", q.counts())
	})
}

func TestNoEntryOfABatchOvertakesAFailedOneOfItsGroup(t *testing.T) {
	for name, c := range map[string]struct {
		order, badBody string
		failed, stored []string
	}{
		"a forbidden character": {"key", "\x01", []string{"1", "3"}, []string{"0", "2"}},
		"against the schema":    {"key", "{}", []string{"1", "3"}, []string{"0", "2"}},
		"total order":           {"total", "{}", []string{"1", "2", "3"}, []string{"0"}},
		"no order":              {"none", "{}", []string{"1"}, []string{"0", "2", "3"}},
	} {
		t.Run(name, func(t *testing.T) {
			withQueues(t, 1, func(t *testing.T, q queues) {
				q.declare(`"schema":{"type":"integer"},"order":"`+c.order+`"`, "")
				entries := []params{
					{"Id": "0", "MessageBody": "0", "MessageGroupId": "a"},
					{"Id": "1", "MessageBody": c.badBody, "MessageGroupId": "a"},
					{"Id": "2", "MessageBody": "2", "MessageGroupId": "b"},
					{"Id": "3", "MessageBody": "3", "MessageGroupId": "a"},
				}

				var failed []string
				for _, f := range q.must("SendMessageBatch", params{"Entries": entries}).Failed {
					failed = append(failed, f.ID)
				}
				require.Equal(t, c.failed, failed)
				q.ack(q.gets(30, c.stored...)...)
				q.gets(30)
			})
		})
	}
}

func TestAFIFOGroupGoesOnWhenItsRedriveFails(t *testing.T) {
	for name, breakRedrive := range map[string]func(target queues){
		"the target is deleted": func(target queues) { target.must("DeleteQueue", nil) },
		"the target denies it": func(target queues) {
			target.must("SetQueueAttributes", withAttribute("RedriveAllowPolicy", `{"redrivePermission":"denyAll"}`))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withQueues(t, 1, func(t *testing.T, q queues) {
				source, target := q.on("q.fifo"), q.on("dead.fifo")
				target.must("CreateQueue", withAttribute("FifoQueue", "true"))
				source.must("CreateQueue", params{"Attributes": params{
					"FifoQueue":                 "true",
					"ContentBasedDeduplication": "true",
					"RedrivePolicy":             `{"deadLetterTargetArn":"` + arnPrefix + `dead.fifo","maxReceiveCount":1}`,
				}})
				breakRedrive(target)

				source.send("a1")
				source.gets(0, "a1")
				source.send("a2")
				time.Sleep(2 * time.Second)

				source.gets(30, "a2")
				require.EqualValues(t, 1, q.ledger(sqs.ChannelOf("q.fifo"))[0].Dead)
			})
		})
	}
}

func TestADrainingQueueTakesNoMessage(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare("", "")
		q.send("a")
		q.declare("", `"draining":true`)
		q.rejects("draining", "SendMessage", params{"MessageBody": "b"})
		q.gets(1, "a")
	})
}

func TestBadRequestsGetTheErrorsOfSQS(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare("", `"queue":{"name":"declared","redrive":"q"}`)
		q.must("CreateQueue", params{"tags": params{"a": "b"}})
		require.Equal(t, map[string]string{"a": "b"}, q.must("ListQueueTags", nil).Tags)

		set := func(name, value string) params { return params{"Attributes": params{name: value}} }
		entries := func(n int, id, body string) params {
			return params{"Entries": slices.Repeat([]params{{"Id": id, "MessageBody": body}}, n)}
		}
		tooLong := strings.Repeat("x", 1<<20+1)

		for _, c := range []struct {
			want, action string
			in           params
		}{
			{"QueueAlreadyExists", "CreateQueue", set("VisibilityTimeout", "31")},
			{"the channel c exists", "CreateQueue", params{"QueueName": "c"}},
			{"FifoQueue is true", "CreateQueue", params{"QueueName": "x.fifo"}},
			{"InvalidAttributeName", "SetQueueAttributes", set("QueueArn", "x")},
			{"from 0 to 900", "SetQueueAttributes", set("DelaySeconds", "901")},
			{"KMS", "SetQueueAttributes", set("KmsMasterKeyId", "alias/x")},
			{"cannot deny", "SetQueueAttributes", set("Policy", `{"a":1e999,"Effect":"Deny"}`)},
			{"cannot deny", "SetQueueAttributes", set("Policy", `{"Statement":[{"Effect":"Deny"}]}`)},
			{"cannot deny", "SetQueueAttributes", set("Policy", `{"Effect":"\u0044eny"}`)},
			{"leads back", "SetQueueAttributes", set("RedrivePolicy", `{"deadLetterTargetArn":"arn:declared","maxReceiveCount":1}`)},
			{"reserved", "SendMessage", params{"MessageBody": "a", "MessageAttributes": params{"AWS.x": params{"DataType": "String", "StringValue": "bank"}}}},
			{"must exist", "SetQueueAttributes", set("RedrivePolicy", `{"deadLetterTargetArn":"arn:none","maxReceiveCount":1}`)},
			{"NonExistentQueue", "ReceiveMessage", params{"QueueUrl": "none"}},
			{"WaitTimeSeconds: 21 is not between 0 and 20", "ReceiveMessage", params{"WaitTimeSeconds": 21}},
			{"limit of 1048576", "SendMessage", params{"MessageBody": tooLong}},
			{"only a FIFO", "SendMessage", params{"MessageBody": "a", "MessageDeduplicationId": "x"}},
			{"EmptyBatchRequest", "SendMessageBatch", nil},
			{"TooManyEntriesInBatchRequest", "SendMessageBatch", entries(11, "a", "a")},
			{"BatchEntryIdsNotDistinct", "SendMessageBatch", entries(2, "a", "a")},
			{"InvalidBatchEntryId", "SendMessageBatch", entries(1, "a b", "a")},
			{"BatchRequestTooLong", "SendMessageBatch", entries(1, "a", tooLong)},
			{"more than 2000 values", "SendMessageBatch", entries(1000, "a", "a")},
			{"UnsupportedOperation", "AddPermission", nil},
			{"InvalidAction", "Publish", nil},
		} {
			q.rejects(c.want, c.action, c.in)
		}
	})
}

func TestBehindALoadBalancerTheLongPollsOfOneKeyLockNoOtherOut(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare("", "")
		for range 80 {
			go func() { _, _ = q.as("aworkerkey").Call(t.Context(), "ReceiveMessage", params{"WaitTimeSeconds": 20}) }()
			time.Sleep(50 * time.Millisecond)
		}
		q.as("producer").send("a")
	}, func(c *config.Config) { c.Limits.Connections, c.Limits.ConnectionsPerAddress = 64, 64 })
}

func TestABadHandleInABatchFailsUnderItsOwnID(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.must("CreateQueue", nil)
		q.send("a")
		entries := []params{{"Id": "bad", "ReceiptHandle": "x"}, {"Id": "good", "ReceiptHandle": q.gets(30, "a")[0].ReceiptHandle}}
		failed := q.must("DeleteMessageBatch", params{"Entries": entries}).Failed
		require.Len(t, failed, 1)
		require.Equal(t, "bad", failed[0].ID)
	})
}

func TestTheIDOfAMessageShowsNeitherItsGroupNorItsContent(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		const body, group = `{"code":"738204"}`, "patient-4711"
		digest := fmt.Sprintf("%x", sha256.Sum256([]byte(body)))
		ids := map[string]bool{}

		for _, name := range []string{"a.fifo", "b.fifo", "c", "d"} {
			q := q.on(name)
			q.Invocation = "the same"
			if strings.HasSuffix(name, ".fifo") {
				q.must("CreateQueue", params{"Attributes": params{"FifoQueue": "true", "ContentBasedDeduplication": "true", "DeduplicationScope": "messageGroup"}})
			} else {
				q.must("CreateQueue", nil)
			}

			message := params{"MessageBody": body, "MessageGroupId": group}
			sent := q.must("SendMessage", message)
			q.restart(0)
			require.Equal(t, sent.MessageID, q.must("SendMessage", message).MessageID, "the key is permanent")

			id := ask[apitype.Explained](q.nodes[0], "GET /v1/events/"+sent.MessageID, "").Events[0].ID
			require.NotContains(t, id, group)
			require.NotContains(t, id, digest[:8])
			ids[id] = true
		}

		require.Len(t, ids, 4, "a producer cannot test a guess in another channel")
	})
}

func TestAClientCanTagAndDeleteQueuesBeyondItsQuotaOfTheAuditTrail(t *testing.T) {
	systems.Only(t)
	withQueues(t, 1, func(t *testing.T, q queues) {
		for n := range 500 { // their records would exceed the quota
			tags := params{}
			for i := range 30 {
				tags[fmt.Sprint(i)] = fmt.Sprint(n, strings.Repeat("\U0001F600", 250))
			}

			if n%2 == 0 {
				q.must("CreateQueue", params{"Tags": tags})
				continue
			}
			q.must("TagQueue", params{"Tags": tags})
			q.must("DeleteQueue", nil)
		}

		q.declare("", "")
	})
}
