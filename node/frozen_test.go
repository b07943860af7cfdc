package node

import (
	"archive/zip"
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/frozen"
	"penstock/node/config"
)

// releasedNodeStart is when the node of each fixture started. It ran for less than a minute.
var releasedNodeStart = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)

func TestANodeFinishesTheWorkThatTheFirstReleaseLeft(t *testing.T) {
	withReleasedNode(t, "testdata/format/node-0.3.0.zip", leaveWork, finishWork)
}

func TestANodeFinishesTheWorkThatTheSecondReleaseLeft(t *testing.T) {
	leave := func(t *testing.T, q queues) {
		leaveWorkOfLevel2(t, q)
		leaveWork(t, q)
	}
	finish := func(t *testing.T, q queues) {
		finishWork(t, q)
		finishWorkOfLevel2(t, q)
	}
	withReleasedNode(t, "testdata/format/node-0.4.0.zip", leave, finish)
}

// withReleasedNode runs finish on the data directory in a fixture, which its release has written with leave. A whole
// directory also has the files and the extensions of events that have no fixture of their own, such as the checkpoint,
// the vote and a message's delay.
func withReleasedNode(t *testing.T, fixture string, leave, finish func(*testing.T, queues)) {
	if frozen.Missing(t, fixture) {
		record := func(t *testing.T, q queues) {
			leave(t, q)
			saveDataDir(t, q, fixture)
		}
		withQueues(t, 1, record, func(*config.Config) { time.Sleep(time.Until(releasedNodeStart)) })
		return
	}

	unpack := func(cfg *config.Config) {
		archive, err := zip.OpenReader(fixture)
		require.NoError(t, err)
		defer archive.Close()
		require.NoError(t, os.CopyFS(cfg.Node.DataDir, archive))
		time.Sleep(time.Until(releasedNodeStart.Add(time.Minute)))
	}
	withQueues(t, 1, finish, unpack)
}

func saveDataDir(t *testing.T, q queues, fixture string) {
	n := q.nodes[0]
	n.stop()
	require.NoError(t, n.wait())
	require.Less(t, time.Since(releasedNodeStart), time.Minute)

	var file bytes.Buffer
	archive := zip.NewWriter(&file)
	require.NoError(t, archive.AddFS(os.DirFS(n.cfg.Node.DataDir)))
	require.NoError(t, archive.Close())
	require.NoError(t, os.WriteFile(fixture, file.Bytes(), 0o644))

	q.nodes[0] = start(t, n.cfg) // for the harness to stop
}

// leaveWork leaves a dead letter, delayed events, a leased group and a running move task.
func leaveWork(t *testing.T, q queues) {
	q.declare("", `"retry":{"max_attempts":1}`)
	q.send("failed")
	q.fail("failed")
	q.must("SendMessage", params{"MessageBody": "delayed", "DelaySeconds": 600})

	ask[apitype.Applied](q.nodes[0], "PUT /v1/channels/reminders",
		`{"semantics":"at-least-once","order":"none","emitters":[{"name":"later","kind":"queue",`+atItsTime+`}]}`)
	q.operate("channels/reminders/events", dueIn(10*time.Minute))

	group := q.on("group.fifo")
	group.createFIFO("")
	group.sendToGroup("g1", "g2")
	group.gets(600, "g1", "g2")
	group.sendToGroup("g3")

	source, dead := q.on("source.fifo"), q.on("dead.fifo")
	dead.createFIFO("")
	source.createFIFO(dead.Queue)
	source.sendToGroup(manyBodies(5)...)
	source.failAll()
	dead.startMove(params{"MaxNumberOfMessagesPerSecond": 1})
	time.Sleep(1500 * time.Millisecond)
	require.Equal(t, "RUNNING", dead.latestMove().Status)
}

func finishWork(t *testing.T, q queues) {
	source, dead := q.on("source.fifo"), q.on("dead.fifo")
	require.Equal(t, "COMPLETED", dead.awaitMove().Status)
	require.Equal(t, manyBodies(5), source.bodies(), "the move task returns each message to its source")

	group := q.on("group.fifo")
	require.Empty(t, group.receive(30), "the group is leased")
	require.Equal(t, "0 0 1", q.counts())
	require.Equal(t, "0 0 1", q.on("later").counts())
	time.Sleep(15 * time.Minute)
	require.Equal(t, "221", group.getsInOrder(30, "g1", "g2", "g3"))
	require.Equal(t, []string{"delayed"}, q.bodies())
	require.Len(t, q.on("later").bodies(), 1)

	letters := q.letters("q", "dead")
	require.Len(t, letters, 1)
	require.Equal(t, map[string]int{"delivered": 1}, q.replay(apitype.ActionRequest{IDs: []string{letters[0].ID}}))
	require.Equal(t, []string{"failed"}, q.bodies())
}

func putOrderedChannel(q queues, transform string) {
	ask[apitype.Applied](q.nodes[0], "PUT /v1/channels/ordered", fmt.Sprintf(`{"semantics":"at-least-once","order":"key","dedup":{"window":"1h"},
		"emitters":[{"name":"ordered","kind":"queue","transform":%q}]}`, transform))
}

// sendOrdered sends one request with the same key for all events. Each event is its id, a space, and its data.
func sendOrdered(t *testing.T, q queues, events ...string) (result apitype.SendResult) {
	var batch []string
	for _, e := range events {
		id, data, _ := strings.Cut(e, " ")
		batch = append(batch, fmt.Sprintf(`{"specversion":"1.0","source":"/s","type":"t","id":%q,"partitionkey":"k","data":%s}`, id, data))
	}

	body := strings.NewReader("[" + strings.Join(batch, ",") + "]")
	code, response := q.nodes[0].request("POST", "/v1/channels/ordered/events", "application/cloudevents-batch+json", body)
	require.Equal(t, http.StatusOK, code, response)
	require.NoError(t, json.Unmarshal([]byte(response), &result))
	return result
}

// leaveWorkOfLevel2 leaves an event that its transform has parked, a conflict that is kept as poison, and a final discard.
func leaveWorkOfLevel2(t *testing.T, q queues) {
	putOrderedChannel(q, "data.name")
	sendOrdered(t, q, `a {"n":1}`)
	sendOrdered(t, q, `b {"n":2,"name":"second"}`, `a {"n":3}`)
	require.Empty(t, q.on("ordered").receive(30))

	ask[apitype.Applied](q.nodes[0], "PUT /v1/channels/purged", `{"semantics":"at-least-once","order":"none","emitters":[{"name":"purged","kind":"queue"}]}`)
	q.on("purged").must("SendMessage", params{"MessageBody": "discarded"})
	q.on("purged").as("operator").must("PurgeQueue", nil)
	q.on("purged").must("SendMessage", params{"MessageBody": "kept"})
}

func finishWorkOfLevel2(t *testing.T, q queues) {
	for _, state := range []string{"parked", "poison"} {
		page := ask[apitype.DeadLetterPage](q.nodes[0], "GET /v1/dlq?channel=ordered&state="+state, "")
		require.Len(t, page.DeadLetters, 1, state)
	}
	require.EqualValues(t, 1, sendOrdered(t, q, `a {"n":1}`).Duplicates)

	require.Empty(t, q.on("ordered").receive(30), "nothing overtakes the parked event")
	putOrderedChannel(q, "data.n")
	time.Sleep(time.Minute)
	require.Regexp(t, `^\S+"id":"a"\S+"data":1} \S+"id":"b"\S+"data":2}$`, strings.Join(q.on("ordered").bodies(), " "))

	require.Equal(t, []string{"kept"}, q.on("purged").bodies())
	time.Sleep(time.Second)
	job := ask[apitype.Job](q.nodes[0], "POST /v1/jobs", `{"channel":"purged","emitter":"purged",`+wholeRange+`}`)
	requireSentAndLeftOut(t, q.awaitJob(job.ID), 1, 1)
}
