package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/event"
	"penstock/internal/testkit/systems"
)

// No scanner's line limit applies to the body, the log, the response or the dead-letter volume.
func TestLongLinesAreTakenWholeOrRejectedWhole(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, options{})
	c := g.client()
	hook := startReceiver(t)
	hook.respondWith(410)
	_, err := c.PutChannel(context.Background(), "long", channelSpec("long", "", webhookEmitter("hook", hook.url(), "")), client.PutOptions{})
	require.NoError(t, err)
	follower := g.follower()

	const limit = 1 << 20
	total := 0
	for _, size := range []int{65_535, 65_536, 1_000_000, limit, limit + 1} {
		var body bytes.Buffer
		var want []string
		for i := range 5 {
			line := fmt.Sprintf(`{"n":%d,"size":%d}`, i, size)
			if i == 2 {
				pad := strings.Repeat("x", size-len(`{"pad":""}`))
				line = `{"pad":"` + pad + `"}`
				require.Len(t, line, size)
			}
			want = append(want, line)
			body.WriteString(line + "\n")
		}

		status, response := follower.post("/v1/channels/long/events?detail=1", "application/x-ndjson", body.Bytes())
		if size > limit {
			require.Equal(t, 413, status, response)
			require.Contains(t, response, strconv.Itoa(limit), "the limit is named")
			continue
		}

		require.Equal(t, 200, status, response)
		waitApplied(t, g)
		got := tailAll(t, follower, "long")
		require.Len(t, got, total+5, "the lines after the long one are stored")
		for i, s := range got[total:] {
			e, err := event.ParseStructured([]byte(s.raw))
			require.NoError(t, err)
			require.Equal(t, want[i], string(e.Data))
		}
		total += 5
	}

	waitDelivered(t, c, "long")
	before := tailAll(t, follower, "long")
	require.Equal(t, 0, follower.Terminate())
	follower.Start()
	follower.WaitReady()
	require.Equal(t, before, tailAll(t, follower, "long"), "after a restart")

	longest := 0
	for _, p := range g.nodes {
		files, err := filepath.Glob(filepath.Join(p.DeadLetterDir, "*.jsonl"))
		require.NoError(t, err)
		for _, f := range files {
			b, err := os.ReadFile(f)
			require.NoError(t, err)
			for line := range bytes.SplitSeq(b, []byte("\n")) {
				longest = max(longest, len(line))
			}
		}
	}
	require.Greater(t, longest, limit, "the long record is whole in the dead-letter volume")
}

// No number goes through a float.
func TestNumbersArriveAsTheyWereSent(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{Size: 1, Single: true})
	hook := startReceiver(t)
	c := g.client()
	_, err := c.PutChannel(context.Background(), "numbers", channelSpec("numbers", "", webhookEmitter("hook", hook.url(), "")), client.PutOptions{})
	require.NoError(t, err)

	data := `{"a":228930314431312345,"b":9007199254740993,"c":-0,"d":1e400,"e":0.1000,"f":1234567890123456789012345678901234567890}`

	hook.respondWith(410)
	status, response := g.nodes[0].post("/v1/channels/numbers/events", "application/json", []byte(data))
	require.Equal(t, 200, status, response)
	waitDelivered(t, c, "numbers")

	hook.respondWith(200)
	structured := `{"specversion":"1.0","id":"1","source":"/s","type":"t","data":` + data + `}`
	status, response = g.nodes[0].post("/v1/channels/numbers/events", "application/cloudevents+json", []byte(structured))
	require.Equal(t, 200, status, response)
	waitDelivered(t, c, "numbers")

	for _, r := range hook.all() {
		require.Equal(t, data, string(r.body))
	}
	require.Len(t, hook.all(), 2)

	for _, s := range tailAll(t, g.nodes[0], "numbers") {
		require.Contains(t, s.raw, `"data":`+data)
	}
	require.Contains(t, deadLetterFiles(t, g), data, "in the dead-letter record, byte for byte")
}

// deadLetterFiles is the text of all dead-letter files of the group.
func deadLetterFiles(t *testing.T, g *group) string {
	t.Helper()
	var all strings.Builder
	for _, p := range g.nodes {
		files, err := filepath.Glob(filepath.Join(p.DeadLetterDir, "*.jsonl"))
		require.NoError(t, err)
		for _, f := range files {
			b, err := os.ReadFile(f)
			require.NoError(t, err)
			all.Write(b)
		}
	}
	return all.String()
}

// The node never drops the rest of a body silently, and neighbouring events are unaffected.
func TestBadUTF8IsRejectedWithItsPosition(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{Size: 1, Single: true})
	hook := startReceiver(t)
	c := g.client()
	_, err := c.PutChannel(context.Background(), "text", channelSpec("text", "", webhookEmitter("hook", hook.url(), "")), client.PutOptions{})
	require.NoError(t, err)

	want := []string{}
	for name, v := range map[string]struct {
		value string
		taken bool
	}{
		"latin-1":        {"caf\xe1 au lait", false},
		"overlong":       {"\xc0\xaf tail", false},
		"lone surrogate": {`\ud800 tail`, true},
		"emoji":          {"😀 tail", true},
	} {
		body := `{"text":"` + v.value + `","after":"still here"}`
		for _, form := range []struct{ contentType, body string }{
			{"application/json", body},
			{"application/x-ndjson", "{\"n\":1}\n" + body + "\n{\"n\":2}\n"},
		} {
			before := len(tailAll(t, g.nodes[0], "text"))
			status, response := g.nodes[0].post("/v1/channels/text/events", form.contentType, []byte(form.body))
			if !v.taken {
				require.Equal(t, 400, status, "%s: %s", name, response)
				require.Contains(t, response, `"byte"`, name)
				require.Len(t, tailAll(t, g.nodes[0], "text"), before, "%s: all or nothing", name)
				continue
			}
			require.Equal(t, 200, status, "%s: %s", name, response)
			want = append(want, body)
		}
	}

	waitDelivered(t, c, "text")
	var got []string
	for _, r := range hook.all() {
		got = append(got, string(r.body))
	}
	for _, w := range want {
		require.Contains(t, got, w)
	}
}

// The first wins, a later one is a duplicate, or is kept as poison if its content differs, and nothing halts.
func TestDuplicateIDsInOneBatch(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{})
	c := g.client()
	ctx := context.Background()
	_, err := c.PutChannel(ctx, "keys", channelSpec("keys", ""), client.PutOptions{})
	require.NoError(t, err)
	ev := func(id, data string) map[string]any {
		return map[string]any{"specversion": "1.0", "id": id, "source": "/k", "type": "t", "data": data}
	}
	body, err := json.Marshal([]any{ev("K1", "a"), ev("K2", "b"), ev("K1", "a"), ev("K3", "c"), ev("K2", "other")})
	require.NoError(t, err)
	r, err := c.Send(ctx, "keys", body, batchType, client.SendOptions{Detail: true})
	require.NoError(t, err)
	require.Equal(t, 4, r.Accepted)
	require.Equal(t, 1, r.Duplicates)
	kept := r.Conflicting[0].KeptAs
	require.Equal(t, r.Events[0].Position, *r.Events[2].DuplicateOf)
	require.False(t, r.Events[2].Conflict)
	require.Equal(t, r.Events[1].Position, *r.Events[4].DuplicateOf)
	require.True(t, r.Events[4].Conflict)
	r, err = c.Send(ctx, "keys", body, batchType, client.SendOptions{Detail: true})
	require.NoError(t, err)
	require.Equal(t, 0, r.Accepted)
	require.Equal(t, 5, r.Duplicates)

	second, err := json.Marshal([]any{ev("K4", "a"), ev("K5", "b")})
	require.NoError(t, err)
	results := make(chan int, 2)
	for _, p := range g.nodes[:2] {
		cl := p.Client()
		go func() {
			r, err := cl.Send(ctx, "keys", second, batchType, client.SendOptions{})
			if err != nil {
				results <- -1
				return
			}
			results <- r.Accepted
		}()
	}
	require.Equal(t, 2, <-results+<-results, "two identical batches at once are accepted once")
	waitApplied(t, g)
	got := tailAll(t, g.nodes[2], "keys")
	var stored []string
	for _, s := range got {
		stored = append(stored, s.id)
	}
	require.ElementsMatch(t, []string{"K1", "K2", "K3", kept, "K4", "K5"}, stored)
	_, err = c.Send(ctx, "keys", batch("next", 0, 3), batchType, client.SendOptions{})
	require.NoError(t, err)
}

// Ingest, dedup and delivery follow one rule. Duplicate keys in the data are kept unchanged. A duplicate event attribute
// or a byte order mark is rejected with its position.
func TestDuplicateKeysAndByteOrderMark(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{Size: 1, Single: true})
	hook := startReceiver(t)
	c := g.client()
	_, err := c.PutChannel(context.Background(), "twice", channelSpec("twice", "", webhookEmitter("hook", hook.url(), "")), client.PutOptions{})
	require.NoError(t, err)
	post := func(contentType, body string) (int, string) {
		return g.nodes[0].post("/v1/channels/twice/events", contentType, []byte(body))
	}
	data := `{"a":1,"a":2}`
	status, response := post("application/json", data)
	require.Equal(t, 200, status, response)
	status, response = post("application/cloudevents+json", `{"specversion":"1.0","id":"1","source":"/s","type":"t","id":"2","data":1}`)
	require.Equal(t, 400, status, response)
	require.Contains(t, response, "id")
	status, response = post("application/json", "\xef\xbb\xbf{\"a\":1}")
	require.Equal(t, 400, status, response)
	require.Contains(t, response, `"byte":0`)
	for place, body := range map[string]string{`"line":1`: "\xef\xbb\xbf1\n2\n", `"line":2`: "1\n\xef\xbb\xbf2\n"} {
		status, response = post("application/x-ndjson", body)
		require.Equal(t, 400, status, response)
		require.Contains(t, response, place)
		require.Contains(t, response, `"byte"`)
	}

	// Dedup goes by the pair (source, id), and takes the data as it was written.
	keyed := func(data string) (apitype.SendResult, error) {
		return c.Send(context.Background(), "twice", []byte(`[{"specversion":"1.0","id":"K","source":"/s","type":"t","data":`+data+`}]`), batchType,
			client.SendOptions{Detail: true})
	}
	first, err := keyed(data)
	require.NoError(t, err)
	require.Equal(t, 1, first.Accepted)

	again, err := keyed(data)
	require.NoError(t, err)
	require.Equal(t, 1, again.Duplicates)
	require.Zero(t, again.Conflicts)
	require.Equal(t, first.Events[0].Position, *again.Events[0].DuplicateOf)

	for _, other := range []string{`{"a":2}`, `{"a":2,"a":1}`} {
		_, err := keyed(other)
		require.ErrorIs(t, err, client.ErrConflict, other)
	}

	waitDelivered(t, c, "twice")
	require.Len(t, hook.all(), 2, "no rejected event and no duplicate is stored")
	for _, r := range hook.all() {
		require.Equal(t, data, string(r.body))
	}
}
