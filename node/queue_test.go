package node

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/cluster/peer"
	"penstock/emit"
	"penstock/event"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/sqsclient"
	"penstock/internal/testkit/systems"
	"penstock/node/access"
	"penstock/node/config"
	"penstock/node/dispatch/queue"
)

// Two of the nodes must fetch the event from the queue's owner.
func TestAQueueCarriesAnEventOfTheHighestLimitThroughEachNode(t *testing.T) {
	systems.Only(t)
	withQueues(t, 3, func(t *testing.T, q queues) {
		q.declare("", "")

		random := make([]byte, event.MaxBodyBytes)
		rand.Read(random)
		text := base64.StdEncoding.EncodeToString(random)[:event.MaxBodyBytes-2]
		code, body := q.nodes[0].request("POST", "/v1/channels/c/events", "application/json", strings.NewReader(`"`+text+`"`))
		require.Equal(t, 200, code, body)

		for node := range q.nodes {
			time.Sleep(5 * time.Second)
			messages := q.at(node).receive(1)
			require.Len(t, messages, 1)
			require.True(t, strings.Contains(messages[0].Body, text))
		}
	}, func(cfg *config.Config) {
		cfg.Limits.BodyBytes = event.MaxBodyBytes
		cfg.Limits.Events = event.MaxEventsIn(event.MaxBodyBytes)
		cfg.Limits.EventBytes = event.MaxBodyBytes
	})
}

func TestALeaseAndItsHandleOutliveEveryNodeAndAChangeOfTheSpec(t *testing.T) {
	withQueues(t, 3, func(t *testing.T, q queues) {
		q.declare(`"order":"key"`, "")
		q.at(1).send("a1", "a2", "b1")
		held := q.at(2).gets(600, "a1", "b1")

		for node := range q.nodes {
			q.restart(node)
			q.at(node).gets(1)
			q.at(node).must("ChangeMessageVisibility", handleOf(held[0], 600))
		}

		q.declare(`"order":"key"`, `"queue":{"lease":"1s"}`)
		require.Equal(t, "1 2 0", q.counts())

		q.at(1).ack(held...)
		q.ack(q.gets(1, "a2")...)
		require.EqualValues(t, 3, q.ledger("c")[0].Delivered)
	})
}

func TestALeaseEndsOnTimeAndAChangeCountsFromItsCall(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare("", "")
		q.send("a")
		first := q.gets(2, "a")[0]
		time.Sleep(1900 * time.Millisecond)
		q.must("ChangeMessageVisibility", handleOf(first, 3))
		require.Contains(t, q.explain(first.MessageID).Next, "leased until")
		began := time.Now()
		second := q.must("ReceiveMessage", params{"WaitTimeSeconds": 20, "AttributeNames": []string{"All"}}).Messages[0]
		require.InDelta(t, 3, time.Since(began).Seconds(), 0.05)
		require.Equal(t, first.MessageID, second.MessageID)
		require.Equal(t, "2", second.Attributes["ApproximateReceiveCount"])
		require.Equal(t, first.Attributes["ApproximateFirstReceiveTimestamp"], second.Attributes["ApproximateFirstReceiveTimestamp"])

		q.must("ChangeMessageVisibility", handleOf(first, 0))
		q.rejects("expired", "ChangeMessageVisibility", handleOf(first, 1))
		q.gets(1) // the old handle has not touched the new lease
		q.ack(first)
		q.ack(second)
		q.rejects("InvalidParameterValue", "ChangeMessageVisibility", handleOf(second, 1))
		require.Equal(t, "0 0 0", q.counts())
	})
}

func TestALateAcknowledgementDoesNotFreeTheKeyOfAnotherWorker(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare(`"order":"key"`, "")
		q.send("a1", "a2")
		late := q.gets(0, "a1")[0]
		q.gets(30, "a1")
		q.rejects("expired", "DeleteMessage", handleOf(late, 0))
		q.gets(1)
	})
}

func TestLeasesFromBeforeTheChannelWasOrderedCanBeAcknowledgedInAnyOrder(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare("", "")
		q.send("a1", "a2")
		held := q.gets(60, "a1", "a2")
		q.send("a3")
		q.declare(`"order":"key"`, "")
		q.ack(held[1])
		q.gets(1)
		q.ack(held[0])
		q.gets(1, "a3")
	})
}

func TestANewOwnerReadsOnUntilItFindsAnAcknowledgedEvent(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare("", "")
		for range 40 {
			require.NoError(t, q.Each(t.Context(), "SendMessage", 10, func(int) params { return params{"MessageBody": "later", "DelaySeconds": 5} }))
		}
		q.send("now")
		held := q.gets(60, "now")

		require.Equal(t, "0 1 400", q.counts())
		time.Sleep(6 * time.Second)
		require.Equal(t, "400 1 0", q.counts())
		require.Equal(t, "later", q.receive(0)[0].Body)

		q.restart(0)
		q.ack(held...)
		require.Equal(t, "400 0 0", q.counts())
	})
}

func TestAFailingEventBecomesADeadLetterAndAReplayBringsItOnlyToItsQueue(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare("", `"filter":"data.n > 0","retry":{"max_attempts":2}`, `{"name":"out","kind":"stdout"}`, `{"name":"some","kind":"stdout","filter":"data.n > 0"}`)
		q.operate("channels/c/events", `{"n":0}`)
		q.operate("channels/c/events", `{"n":1}`)

		m := q.as("aworkerkey").receive(30)[0]
		q.must("ChangeMessageVisibility", handleOf(m, 0))
		last := q.gets(1, m.Body)[0]
		time.Sleep(2 * time.Second)
		q.gets(1)
		q.rejects("expired", "DeleteMessage", handleOf(last, 0))

		story := func(state string) apitype.Delivery {
			d := q.explain(m.MessageID)
			require.Equal(t, state, d.State)
			require.GreaterOrEqual(t, len(d.RecentAttempts), 2)
			require.Equal(t, "received by aworkerkey; given back", d.RecentAttempts[0].Error)
			require.Equal(t, "received by everything; leased for 1s, and the lease ran out", d.RecentAttempts[1].Error)
			return d
		}

		q.operate("dlq/replay", apitype.ActionRequest{IDs: []string{story("dead").DeadLetterID}})
		require.Contains(t, story("delivered").Next, "as a copy")
		again := q.gets(30, m.Body)[0]
		require.Equal(t, m.MessageID, again.MessageID)
		require.Equal(t, m.MessageAttributes, again.MessageAttributes)

		q.send("no JSON, so the filter would fail")
		q.ack(again, q.gets(30, "no JSON, so the filter would fail")[0])

		for i, want := range []struct{ delivered, filtered uint64 }{{3, 1}, {2, 2}, {1, 3}} {
			row := q.ledger("c")[i]
			require.Equal(t, want.delivered, row.Delivered, row.Emitter)
			require.Equal(t, want.filtered, row.Filtered, row.Emitter)
		}
	})
}

func TestAParkedKeyWaitsForAnOperatorAlsoAfterARestart(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare(`"order":"key"`, `"retry":{"max_attempts":1}`)
		q.send("a1", "a2")
		m := q.gets(1, "a1")[0]
		require.Zero(t, q.ledger("c")[0].Parked, "a lease is no stuck key")

		time.Sleep(time.Second)
		q.restart(0)
		q.gets(1)
		require.EqualValues(t, 1, q.ledger("c")[0].Parked)

		q.operate("emitters/c/q/retry", "{}")
		q.restart(0)
		q.gets(0, "a1")
		require.EqualValues(t, 1, q.ledger("c")[0].Parked)

		q.operate("dlq/discard", apitype.ActionRequest{IDs: []string{q.explain(m.MessageID).DeadLetterID}, Reason: "hopeless"})
		time.Sleep(time.Second)
		q.gets(1, "a2")
	})
}

func TestARedriveMovesAMessageWithItsIDAndFallsBackToADeadLetter(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		dead := q.on("Dead")
		dead.must("CreateQueue", nil)
		q.must("CreateQueue", params{"Attributes": params{"RedrivePolicy": `{"deadLetterTargetArn":"arn:aws:sqs:r:0:Dead","maxReceiveCount":"1"}`}})
		require.Equal(t, []string{q.URL + "/000000000000/q"}, dead.must("ListDeadLetterSourceQueues", nil).QueueURLs)
		q.must("SendMessage", params{"MessageBody": "a", "MessageAttributes": params{"A.b": params{"DataType": "Binary", "BinaryValue": make([]byte, 9000)}}})
		m := q.gets(0, "a")[0]
		require.EqualValues(t, 1, q.ledger("q")[0].Moved)
		moved := dead.gets(1, "a")[0]
		require.Equal(t, m.MessageID, moved.MessageID)
		require.Equal(t, m.MessageAttributes, moved.MessageAttributes)
		require.Equal(t, m.Attributes["SentTimestamp"], moved.Attributes["SentTimestamp"])
		require.Equal(t, "arn:aws:sqs:eu-west-1:000000000000:q", moved.Attributes["DeadLetterQueueSourceArn"])
		require.Contains(t, q.explain(m.MessageID).Next, "moved to the queue Dead")

		dead.must("DeleteQueue", nil)
		q.send("b")
		q.gets(0, "b")
		require.EqualValues(t, 1, q.ledger("q")[0].Dead)
	})
}

func TestAnAtMostOnceQueueOffersEachEventOnce(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare(`"semantics":"at-most-once"`, "")
		q.send("a", "b")
		held := q.gets(20, "a", "b")
		q.restart(0)
		q.ack(held[0])
		time.Sleep(20 * time.Second)
		q.gets(1)
		row := q.ledger("c")[0]
		require.EqualValues(t, 1, row.Delivered)
		require.EqualValues(t, 1, row.Lost)
	})
}

func TestAPausedQueueLetsItsWorkersFinishAndAPurgeDiscardsTheRest(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare("", "")
		q.send("a", "b")
		held := q.gets(2, "a", "b")

		q.operate("emitters/c/q/pause", "{}")
		q.send("c")
		q.must("SendMessage", params{"MessageBody": "d", "DelaySeconds": 2})
		q.gets(1)
		q.ack(held[0])

		shown := ask[apitype.EmitterDetail](q.nodes[0], "GET /v1/emitters/c/q", "")
		require.Equal(t, &apitype.Queue{Waiting: 1, Leased: 1, Delayed: 1}, shown.Queue)

		q.operate("emitters/c/q/resume", "{}")
		q.as("operator").must("PurgeQueue", nil)
		q.send("e")
		time.Sleep(3 * time.Second)
		q.gets(1, "e")

		require.EqualValues(t, 3, q.ledger("c")[0].Discarded)
		require.Equal(t, "discarded", q.explain(held[1].MessageID).State)

		require.EqualValues(t, 1, q.operate("emitters/c/q/purge", `{"reason":"r"}`)["discarded"])
		require.Len(t, ask[apitype.AuditPage](q.nodes[0], "GET /v1/audit?action=emitter.purge", "").Records, 2)
	})
}

func TestEachMessageWakesOneLongPollAndNoneWhoseClientHasLeft(t *testing.T) {
	withQueues(t, 3, func(t *testing.T, q queues) {
		q.declare("", "")

		// Half of the clients leave after a second, so 30 polls are still waiting when the 20 messages arrive.
		got := make(chan int, 60)
		for i := range cap(got) {
			go func() {
				ctx, cancel := context.WithTimeout(t.Context(), []time.Duration{time.Second, time.Minute}[i%2])
				defer cancel()
				if out, err := q.at(i%3).Call(ctx, "ReceiveMessage", params{"WaitTimeSeconds": 15}); err == nil {
					got <- len(out.Messages)
				}
			}()
		}
		time.Sleep(11 * time.Second) // longer than limits.request

		began := time.Now()
		q.send(slices.Repeat([]string{"a"}, 20)...)
		for range 20 {
			require.Equal(t, 1, <-got)
		}
		require.Less(t, time.Since(began), 200*time.Millisecond)

		for range 10 {
			require.Zero(t, <-got)
		}
	})
}

func TestAClientThatLeavesDuringTheCommitKeepsNoLeaseButPaysForIt(t *testing.T) {
	withQueues(t, 3, func(t *testing.T, q queues) {
		q.declare("", `"retry":{"max_attempts":100}`)
		q.send("a")
		began := time.Now()
		for range 30 {
			q.as("withquota").abandonReceive()
		}
		receives, err := strconv.Atoi(q.gets(60, "a")[0].Attributes["ApproximateReceiveCount"])
		require.NoError(t, err)
		require.Greater(t, receives, 1, "each client left before its lease began")
		require.LessOrEqual(t, receives-1, 2+int(time.Since(began).Seconds()), "one a second, after a burst of two")
	})
}

func TestADrainEndsALongPollWithAnEmptyResponse(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare("", "")
		began := time.Now()
		time.AfterFunc(time.Second, q.nodes[0].stop)
		require.Empty(t, q.must("ReceiveMessage", params{"WaitTimeSeconds": 20}).Messages)
		require.Less(t, time.Since(began), 2*time.Second)
	})
}

func TestTheRateOfAQueueLimitsItsLeases(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare("", `"rate":"2/s"`)
		q.send("a", "b", "c")
		q.gets(30, "a")
		q.gets(30)
		require.Len(t, q.must("ReceiveMessage", params{"WaitTimeSeconds": 1, "MaxNumberOfMessages": 10}).Messages, 1)
	})
}

func TestAQueueAtItsQuotaOfLeasesRejectsAndForgetsNone(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare("", "")
		q.send(slices.Repeat([]string{"a"}, 600)...)

		var held []sqsclient.Message
		for {
			out, err := q.Call(t.Context(), "ReceiveMessage", params{"MaxNumberOfMessages": 10, "VisibilityTimeout": 600})
			if held = append(held, out.Messages...); len(out.Messages) == 0 {
				require.ErrorContains(t, err, "OverLimit")
				break
			}
		}

		q.restart(0)
		require.Equal(t, fmt.Sprint(600-len(held), len(held), 0), q.counts())

		for some := range slices.Chunk(held[:100], 10) {
			q.ack(some...)
		}
		require.Len(t, q.receive(1), 10)
	}, func(c *config.Config) { c.DeadLetter.MaxOpen = 1000 })
}

func TestAHundredReceivesAndAQueueWithoutWorkersAreFindings(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.must("CreateQueue", nil)
		q.send("a")

		for range 100 {
			q.gets(0, "a")
		}
		time.Sleep(11 * time.Minute)

		e := ask[apitype.EmitterDetail](q.nodes[0], "GET /v1/emitters/q/queue", "")
		require.Equal(t, apitype.EmitterBehind, e.State)
		require.Len(t, e.Findings, 2)
		require.Equal(t, "emitter-behind", e.Findings[0].Kind)
		require.Equal(t, "penstock explain "+q.gets(0, "a")[0].MessageID, e.Findings[1].Command)
	})
}

func TestAFailingKeyWithALongBacklogDoesNotStarveTheOthers(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare(`"order":"key"`, "")
		q.send(append(slices.Repeat([]string{"a"}, 2200), "b")...)
		q.receive(0)
		time.Sleep(time.Second)
		q.gets(0, "a", "b")
	})
}

func TestAPauseKeepsAnEventWhoseLastLeaseEnds(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare("", `"retry":{"max_attempts":1}`)
		q.send("a")
		q.gets(1, "a")
		q.operate("emitters/c/q/pause", "{}")
		time.Sleep(2 * time.Second)
		q.declare("", `"retry":{"max_attempts":2}`)
		q.operate("emitters/c/q/resume", "{}")
		q.gets(1, "a")
	})
}

func TestARedriveEmptiesAFullBacklogIntoAQueueOfTheSameChannel(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare(`"retention":{"max_unresolved":"1MiB"}`, `"queue":{"redrive":"dead"},"retry":{"max_attempts":1}`, `{"name":"dead","kind":"queue"}`)
		for range 2 {
			random := make([]byte, 700_000)
			_, _ = rand.Read(random)
			q.send(base64.StdEncoding.EncodeToString(random))
		}
		q.rejects("max_unresolved", "SendMessage", params{"MessageBody": "a"})
		time.Sleep(time.Second)
		require.Len(t, q.receive(0), 1)
		require.EqualValues(t, 1, q.ledger("c")[0].Moved)
	})
}

func TestTheReplayOfARangeLeavesOutTheCopiesOfEarlierReplays(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare(`"retention":{"keep":"1h"}`, "")
		q.send("a")
		for range 3 {
			q.ack(q.gets(30, "a")...)
			q.operate("jobs", `{"channel":"c","emitter":"q","kind":"delivered","from_index":1}`)
			time.Sleep(3 * time.Second)
		}
	})
}

func TestANewOwnerFindsALeaseBehindMoreReadyEventsThanItCanTrack(t *testing.T) {
	systems.Only(t)
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare(`"split":"/"`, `"delay":"15m"`)
		for range 70 {
			q.operate("channels/c/events", make([]int, 1000))
		}

		q.must("SendMessage", params{"MessageBody": "now", "DelaySeconds": 0})
		held := q.gets(600, "now")

		q.declare("", "")
		q.ack(held...)
		require.Equal(t, "70000 0 0", q.counts())
		require.Len(t, q.receive(1), 10)
	})
}

func TestAKeyWithMoreEventsThanAnOwnerCanTrackHidesNeitherAnEventNorALease(t *testing.T) {
	systems.Only(t)
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare(`"order":"key","split":"/","key_from":["/k"]`, `"queue":{"body":"data"}`)
		put := func(key string, n int) { q.operate("channels/c/events", slices.Repeat([]params{{"k": key}}, n)) }
		put("x", 1)
		q.gets(3600, `{"k":"x"}`)
		for range 67 {
			put("a", 1000)
		}
		put("b", 1)
		time.Sleep(time.Second)
		held := q.gets(3600, `{"k":"a"}`, `{"k":"b"}`)
		q.ack(held[0])

		q.operate("emitters/c/q/pause", "{}") // the next Run must find the lease of b
		q.operate("emitters/c/q/resume", "{}")
		q.ack(held[1])
	})
}

func TestTheCountOfAQueueLeavesOutTheMessagesOfItsNeighbour(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare("", "")
		q.send(slices.Repeat([]string{"a"}, 300)...) // more than the owner reads ahead
		q.declare("", "", `{"name":"b","kind":"queue"}`)
		q.on("b").send(slices.Repeat([]string{"b"}, 500)...)
		require.Equal(t, "300 0 0", q.counts())
		q.restart(0)
		q.send("a")
		require.Equal(t, "500 0 0", q.on("b").counts())
		require.Equal(t, 301, q.take())
	})
}

// lossyCluster loses the response to the first receive, and then calls after.
type lossyCluster struct {
	queue.Cluster
	after func()
}

func (c *lossyCluster) Call(ctx context.Context, node, method string, body []byte) ([]byte, error) {
	response, err := c.Cluster.Call(ctx, node, method, body)
	if err != nil || c.after == nil {
		return response, err
	}
	c.after()
	c.after = nil
	return nil, io.ErrUnexpectedEOF
}

func TestANodeFetchesTheLeasesOfAReceiveWhoseResponseWasLost(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		cfg := single(t)
		cfg.Node.SQS = bubble.FreeAddr(t)
		n, err := open(t.Context(), cfg, quiet(t).withDefaults(cfg))
		require.NoError(t, err)
		ctx, stop := context.WithCancel(t.Context())
		stopped := make(chan error)
		go func() { stopped <- n.run(ctx) }()
		defer func() { stop(); require.NoError(t, <-stopped) }()
		time.Sleep(10 * time.Second)
		q := queues{t: t, nodes: []*running{{t: t, cfg: cfg}}, Client: sqsclient.Client{HTTP: bubble.Client(t), Queue: "q"}}.at(0)
		q.declare("", `"retry":{"max_attempts":1}`)
		e, _ := n.machine.Queue("q")
		asked := queue.Queue{Name: "q", Ref: e.EmitterRef}
		anyone, err := n.access.Identify(httptest.NewRequest(http.MethodPost, "http://127.0.0.1/", nil))
		require.NoError(t, err)
		grant, err := n.access.Grant(anyone, access.NeedAny(access.Worker), "q")
		require.NoError(t, err)

		sameRun := func() { time.Sleep(50 * time.Second) }
		nextRun := func() { // like the next owner, it knows only the replicated state
			q.operate("emitters/c/q/pause", "{}")
			q.operate("emitters/c/q/resume", "{}")
		}
		var rejection error
		overQuota := func() { rejection = errors.New("other workers have used up the quota") }
		for _, meanwhile := range []func(){sameRun, nextRun, overQuota} {
			q.send("a", "b")
			service := queue.New(queue.Deps{Machine: n.machine, Cluster: &lossyCluster{n.cluster, meanwhile}})
			got, err := service.Receive(peer.WithGrant(t.Context(), grant), asked, queue.Poll{
				Receive: emit.Receive{Most: 10, Lease: time.Minute},
				Within:  time.Hour,
				Admit:   func() error { return rejection },
			})
			require.NoError(t, err)
			require.Len(t, got, 2)
			time.Sleep(59 * time.Second) // the worker has its whole lease
			for _, r := range got {
				require.EqualValues(t, 1, r.Attempt)
				q.ack(sqsclient.Message{ReceiptHandle: service.Handles(asked).Of(r.Receipt)})
			}
			require.Equal(t, "0 0 0", q.counts())
		}
	})
}
