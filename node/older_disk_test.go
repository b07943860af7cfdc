package node

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/sqsclient"
)

// restartAll stops all nodes, calls do with each data directory, and starts them again.
func (q queues) restartAll(do func(node int, dataDir string)) {
	for _, n := range q.nodes {
		n.stop()
		require.NoError(q.t, n.wait())
	}

	for i, n := range q.nodes {
		do(i, n.cfg.Node.DataDir)
		q.nodes[i] = runNode(q.t, n.cfg)
	}
	for _, n := range q.nodes {
		n.awaitReady().token = sqsclient.Token
	}
}

// snapshotDisks copies the disks of all nodes, and returns the function that puts the copies back without telling the cluster.
func (q queues) snapshotDisks() (putBack func()) {
	copies := q.t.TempDir()
	q.restartAll(func(node int, dataDir string) {
		require.NoError(q.t, os.CopyFS(filepath.Join(copies, fmt.Sprint(node)), os.DirFS(dataDir)))
	})

	return func() {
		q.restartAll(func(node int, dataDir string) {
			require.NoError(q.t, os.RemoveAll(dataDir))
			require.NoError(q.t, os.Rename(filepath.Join(copies, fmt.Sprint(node)), dataDir))
		})
	}
}

// sendWords sends one request to the channel c, with an event for each word.
func (q queues) sendWords(words ...string) {
	body := `"` + strings.Join(words, "\"\n\"") + `"`
	code, response := q.nodes[0].request("POST", "/v1/channels/c/events", "application/x-ndjson", strings.NewReader(body))
	require.Equal(q.t, http.StatusOK, code, response)
}

func TestAnOlderDiskOverwritesNoDeliveredFile(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		dir := t.TempDir()
		q.declare("", "", fmt.Sprintf(`{"name":"archive","kind":"file","batch":{"events":1},"file":{"directory":%q}}`, dir))
		putBack := q.snapshotDisks()

		// One of many requests has the position of a lost one, wherever the log ends after a start.
		sendMany := func(word string) {
			for range 10 {
				q.sendWords(word)
			}
			time.Sleep(time.Second)
		}
		sendMany("old")
		putBack()
		sendMany("new")

		type line struct{ Data, Penstockorder string }
		var lines []line
		files, _ := filepath.Glob(filepath.Join(dir, "*.ndjson"))
		for _, file := range files {
			var l line
			content, _ := os.ReadFile(file)
			require.NoError(t, json.Unmarshal(content, &l))
			lines = append(lines, l)
		}

		require.Len(t, lines, 20)
		slices.SortFunc(lines, func(a, b line) int { return strings.Compare(a.Penstockorder, b.Penstockorder) })
		for i, l := range lines {
			require.Equal(t, []string{"old", "new"}[i/10], l.Data)
		}
	})
}

func TestTheReceiptOfALostMessageDeletesNoNewOne(t *testing.T) {
	withQueues(t, 3, func(t *testing.T, q queues) {
		q = q.on("q.fifo")
		q.must("CreateQueue", params{"Attributes": map[string]string{"FifoQueue": "true", "ContentBasedDeduplication": "true"}})
		q.send("pending")
		pending := q.gets(600, "pending")[0]
		putBack := q.snapshotDisks()

		q.send("lost")
		lost := q.gets(600, "lost")[0]
		putBack()

		sent := q.at(1).must("SendMessage", params{"MessageBody": "new", "MessageGroupId": "n"})
		fresh := q.at(2).gets(600, "new")[0]
		require.Equal(t, sent.MessageID, fresh.MessageID)
		require.NotEqual(t, lost.MessageID, fresh.MessageID)
		require.Less(t, pending.Attributes["SequenceNumber"], lost.Attributes["SequenceNumber"])
		require.Less(t, lost.Attributes["SequenceNumber"], fresh.Attributes["SequenceNumber"])

		q.ack(lost)
		require.Equal(t, "0 2 0", q.counts())
		q.ack(pending, fresh)
		require.Equal(t, "0 0 0", q.counts())
	})
}

// readPage returns the words of a page and its cursor, or else the problem.
func (r *running) readPage(query string) (words []string, next string, problem apitype.Problem) {
	request, _ := http.NewRequest("GET", "http://"+r.cfg.Node.HTTP+"/v1/channels/c/events.json?"+query, nil)
	request.Header.Set("Authorization", "Bearer "+r.token)
	response, err := bubble.Client(r.t).Do(request)
	require.NoError(r.t, err)
	defer response.Body.Close()

	body, _ := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		require.NoError(r.t, json.Unmarshal(body, &problem))
		return nil, "", problem
	}

	var events []struct{ Data string }
	require.NoError(r.t, json.Unmarshal(body, &events))
	for _, e := range events {
		words = append(words, e.Data)
	}
	return words, response.Header.Get("Penstock-Next"), problem
}

func TestAReaderOutlivesElectionsButIsSentBackAfterAnOlderDisk(t *testing.T) {
	withQueues(t, 3, func(t *testing.T, q queues) {
		q.declare("", "")
		q.sendWords("kept")
		_, before, _ := q.nodes[0].readPage("wait=1s")
		putBack := q.snapshotDisks()

		q.sendWords("lost", "lost too")
		words, lost, _ := q.nodes[1].readPage("wait=1s&from=" + before)
		require.Equal(t, []string{"lost", "lost too"}, words)
		putBack()

		for _, words := range [][]string{{"new"}, slices.Repeat([]string{"new"}, 30)} {
			for _, word := range words {
				q.sendWords(word)
			}
			time.Sleep(time.Second)

			for _, n := range q.nodes {
				all, _, _ := n.readPage("from=" + before)
				require.NotEmpty(t, all)

				_, _, problem := n.readPage("from=" + lost)
				require.Equal(t, http.StatusGone, problem.Status)
				again, _, _ := n.readPage(fmt.Sprint("from=", problem.First))
				require.Equal(t, append([]string{"kept"}, all...), again)
			}
		}
	})
}

func TestTheIDOfALostReminderCancelsNoNewOne(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare("", "", `{"name":"reminders","kind":"stdout","delay":"1h"}`)
		remind := func() string {
			q.sendWords("reminder")
			time.Sleep(time.Second)
			page := ask[apitype.DelayedPage](q.nodes[0], "GET /v1/channels/c/delayed", "")
			require.Len(t, page.Events, 1)
			return page.Events[0].ID
		}
		cancel := func(id string) int {
			code, _ := q.nodes[0].request("POST", "/v1/delayed/"+id+"/cancel", "application/json", strings.NewReader(`{"reason":"again"}`))
			return code
		}

		putBack := q.snapshotDisks()
		lost := remind()
		putBack()
		fresh := remind()

		require.Equal(t, http.StatusNotFound, cancel(lost))
		require.Equal(t, http.StatusOK, cancel(fresh))
	})
}
