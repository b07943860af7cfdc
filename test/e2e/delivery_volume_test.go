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
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/destination"
	"penstock/internal/testkit/mount"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// metric is the sum of a metric's samples on a node.
func (p *process) metric(name string) (sum float64) {
	p.g.t.Helper()
	_, text := p.do("GET", "/metrics", "", nil)
	for line := range strings.SplitSeq(text, "\n") {
		if rest, ok := strings.CutPrefix(line, name); ok && rest != "" && (rest[0] == ' ' || rest[0] == '{') {
			v, err := strconv.ParseFloat(rest[strings.LastIndexByte(rest, ' ')+1:], 64)
			require.NoError(p.g.t, err, line)
			sum += v
		}
	}
	return sum
}

// recordsOf exports the records of a node's volume by id, each with the stored bytes of its event and data.
func recordsOf(t *testing.T, p *process) map[string]string {
	t.Helper()
	var out bytes.Buffer
	wait.For(t, "an export", func() error {
		out.Reset()
		return p.Client().Export(context.Background(), client.DeadLetterFilter{Local: true}, &out)
	})
	all := map[string]string{}
	for line := range strings.SplitSeq(strings.TrimSpace(out.String()), "\n") {
		if line == "" {
			continue
		}
		var r struct {
			ID      string          `json:"id"`
			BatchID string          `json:"compactionId"`
			Event   json.RawMessage `json:"event"`
			Data    json.RawMessage `json:"data"`
		}
		require.NoError(t, json.Unmarshal([]byte(line), &r), line)
		require.NotEmpty(t, r.BatchID, line)
		require.NotEmpty(t, r.Event, line)
		all[r.ID] = r.BatchID + " " + string(r.Event) + " " + string(r.Data)
	}
	return all
}

// The owner's volume is deleted, then its whole disk. Some dead letters cover only part of their batch. Within a minute
// all open ones are listed and in a volume again, byte for byte. A replay delivers them under their ids.
func TestAVolumeThatIsGoneIsRebuiltByteForByte(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	b := newBuried(t, options{})
	ctx := context.Background()
	b.receiver.Script("it", destination.Step{Status: 410})
	_, err := b.c.PutChannel(ctx, "orders", channelSpec("orders", `"types":["t"],"on_invalid":"poison"`, webhookEmitter("billing", b.web+"/hook/it",
		`"dead_letter":{"max_retries":0},"batch":{"events":4,"linger":"200ms"}`)), client.PutOptions{})
	require.NoError(t, err)
	waitOwned(t, b.c, "orders")
	var events []string
	for i := range 16 {
		kind := "t"
		if i%4 == 1 {
			kind = "other" // poison, so the rest of its batch fails separately
		}
		events = append(events, fmt.Sprintf(`{"specversion":"1.0","id":"k%d","source":"/s","type":%q,"data":{"n": %d.10, "s":"\u00e9\ud83d\ude00 ","big":228930314431312345}}`, i, kind, i))
	}
	sendByID(t, b.c, "orders", []byte("["+strings.Join(events, ",")+"]"))
	wait.For(t, "all are dead letters or poison", func() error {
		if e := b.ledger(b.c); e.Dead != 12 || e.Poison != 4 {
			return fmt.Errorf("%+v", e)
		}
		return nil
	})
	first := map[string]destination.Received{}
	for _, r := range b.receiver.Received("it") {
		first[r.BatchID] = r
	}
	owner := b.owner(nil)
	want := recordsOf(t, owner)
	require.Len(t, want, 16)
	same := func(p *process) error {
		if have := recordsOf(t, p); fmt.Sprint(have) != fmt.Sprint(want) {
			return fmt.Errorf("%d records of %d, or not the same", len(have), len(want))
		}
		return nil
	}
	owner.Kill()
	require.NoError(t, os.RemoveAll(owner.DeadLetterDir))
	owner.Start()
	owner.WaitReady()
	wait.For(t, "rebuilt after the volume was deleted", func() error { return same(b.owner(nil)) })

	owner = b.owner(nil)
	owner.Kill()
	require.NoError(t, os.RemoveAll(owner.DeadLetterDir))
	require.NoError(t, os.RemoveAll(owner.DataDir))
	b.c = newClient(t, b.other(owner).HTTP, b.other(owner, b.other(owner)).HTTP)
	next := b.owner(owner)
	wait.For(t, "rebuilt after the disk was lost", func() error { return same(next) })
	letters, err := b.c.DeadLetters(ctx, client.DeadLetterFilter{})
	require.NoError(t, err)
	require.Len(t, letters, 16)
	batches := map[string]bool{}
	b.receiver.Script("it")
	for _, l := range letters {
		require.Contains(t, want[l.ID], l.BatchID+" ")
		batches[l.BatchID] = true
		if l.State == "dead" {
			b.ids = append(b.ids, l.ID)
		}
	}
	require.Len(t, batches, 4)
	require.Equal(t, map[string]int{"delivered": 12}, b.replay(apitype.ActionRequest{IDs: b.ids}).Counts)
	replayed := b.receiver.Received("it")
	require.Len(t, replayed, 4, "a replay keeps the original batch together")
	for _, r := range replayed {
		require.True(t, batches[r.BatchID], "replayed under the id of the first attempt")
		require.Equal(t, first[r.BatchID].WebhookID, r.WebhookID)
		require.Equal(t, first[r.BatchID].Bytes, r.Bytes, "in the same form")
	}
}

// A real node meets the leftovers of a kill and of an operator. These are a non-empty active file, a rewrite file,
// three malformed lines, a torn last line, a 1-byte file and an unknown file.
func TestNodeCleansUpADirtyVolume(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	b := newBuried(t, options{Size: 1, Single: true})
	b.receiver.Script("it", destination.Step{Status: 410})
	_, err := b.c.PutChannel(context.Background(), "orders", channelSpec("orders", "", webhookEmitter("billing", b.web+"/hook/it", `"dead_letter":{"max_retries":0}`)), client.PutOptions{})
	require.NoError(t, err)
	waitOwned(t, b.c, "orders")
	sendByID(t, b.c, "orders", batch("d", 0, 8))
	wait.For(t, "dead letters", func() error {
		if e := b.ledger(b.c); e.Dead != 8 {
			return fmt.Errorf("%+v", e)
		}
		return nil
	})
	n := b.nodes[0]
	want := recordsOf(t, n)
	n.Kill()
	path := func(name string) string { return filepath.Join(n.DeadLetterDir, name) }
	active, err := os.ReadFile(path("active.jsonl"))
	require.NoError(t, err)
	lines := strings.SplitAfter(strings.TrimSpace(string(active)), "\n")
	require.Len(t, lines, 8, "all in the active file: it is sealed at the next start")
	bad := []string{"{\"v\":1,\"id\":\"nonsense\"}\n", "\x00\xff not JSON\n", strings.Replace(lines[0], "410", "411", 1)}
	torn := lines[7][:len(lines[7])/2]
	require.NoError(t, os.WriteFile(path("active.jsonl"), []byte(strings.Join(lines[:4], "")+strings.Join(bad, "")+strings.Join(lines[4:7], "")+torn), 0o600))
	require.NoError(t, os.WriteFile(path("sealed-0000000000000002.jsonl.tmp"), []byte(lines[0]), 0o600))
	require.NoError(t, os.WriteFile(path("notes.txt"), []byte("an operator's"), 0o644))
	require.NoError(t, os.WriteFile(path("sealed-0000000000000001.jsonl"), []byte("x"), 0o600)) // a 1-byte file
	n.Start()
	n.WaitReady()

	wait.For(t, "every record is in the volume again", func() error {
		if have := recordsOf(t, n); fmt.Sprint(have) != fmt.Sprint(want) {
			return fmt.Errorf("%d records of %d", len(have), len(want))
		}
		return nil
	})
	require.NoFileExists(t, path("sealed-0000000000000002.jsonl.tmp"))
	quarantine, err := os.ReadFile(path("quarantine.jsonl"))
	require.NoError(t, err)
	for _, line := range append(bad, torn+"\n", "x\n") {
		require.Contains(t, string(quarantine), line, "byte for byte")
	}
	info, err := os.Stat(path("quarantine.jsonl"))
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), info.Mode().Perm())
	require.EqualValues(t, 5, n.metric("penstock_dlq_quarantined_total"))
	notes, err := os.ReadFile(path("notes.txt"))
	require.NoError(t, err)
	require.Equal(t, "an operator's", string(notes))
	files, err := os.ReadDir(n.DeadLetterDir)
	require.NoError(t, err)
	sealed := 0
	for _, f := range files {
		if strings.HasPrefix(f.Name(), "sealed-") {
			sealed++
		}
	}
	require.NotZero(t, sealed, "%v", files)
	require.Equal(t, 1, strings.Count(volumeText(n), "rebuilt from the log"), "only the torn record is rebuilt, and the others keep the destination's response")

	b.receiver.Script("it")
	for id := range want {
		b.ids = append(b.ids, id)
	}
	wait.For(t, "replayable", func() error {
		res := b.replay(apitype.ActionRequest{IDs: b.ids})
		if res.Counts["delivered"]+res.Counts["resolved"] != 8 {
			return fmt.Errorf("%v", res.Results)
		}
		return nil
	})
	require.EqualValues(t, 8, b.ledger(b.c).Delivered)
}

// mounted is a cluster whose dead-letter volumes are separate small file systems.
func mounted(t *testing.T) *group {
	t.Helper()
	g := newGroup(t, options{})
	for _, p := range g.nodes {
		require.NoError(t, os.MkdirAll(p.DeadLetterDir, 0o700))
		mount.SmallDisk(t, p.DeadLetterDir, 1)
	}
	for _, p := range g.nodes {
		p.Start()
	}
	for _, p := range g.nodes {
		p.WaitReady()
	}
	return g
}

// If the owner's volume is full, the emitter moves. If all volumes are full, it is blocked. A read-only volume has the
// same effect. Nothing is lost or deleted, and delivery resumes after the repair.
func TestAVolumeThatIsFullOrReadOnlyLosesNothing(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	b := &buried{group: mounted(t), receiver: &destination.Server{}, first: map[string]destination.Received{}}
	web := newWeb(t, b.receiver)
	b.c = b.client()
	b.receiver.Script("it", destination.Step{Status: 410})
	_, err := b.c.PutChannel(context.Background(), "orders", channelSpec("orders", "", webhookEmitter("billing", web+"/hook/it", `"dead_letter":{"max_retries":0}`)), client.PutOptions{})
	require.NoError(t, err)
	waitOwned(t, b.c, "orders")
	sent := 0
	send := func() {
		sendByID(t, b.c, "orders", batch("d", sent, 5))
		sent += 5
	}
	allDead := func(what string) {
		t.Helper()
		wait.For(t, what, func() error {
			if e := b.ledger(b.c); e.Pending != 0 || int(e.Dead) != sent {
				return fmt.Errorf("%+v of %d", e, sent)
			}
			return nil
		})
	}
	filler := func(p *process) string { return filepath.Join(p.DeadLetterDir, "filler") }
	fill := func(p *process) {
		f, err := os.Create(filler(p))
		require.NoError(t, err)
		defer f.Close()
		for _, size := range []int{1 << 16, 4096, 1} {
			for chunk := make([]byte, size); err == nil; {
				_, err = f.Write(chunk)
			}
			require.ErrorIs(t, err, syscall.ENOSPC)
			err = nil
		}
	}
	send()
	allDead("buried")
	first := b.owner(nil)
	kept := volumeText(first)
	fill(first)
	send()
	b.owner(first)
	allDead("buried by another node")
	require.Contains(t, volumeText(first), kept, "nothing is deleted")

	for _, p := range b.nodes {
		if p != first {
			fill(p)
		}
	}
	send()
	wait.For(t, "held", func() error {
		sum := 0.0
		for _, p := range b.nodes {
			sum += p.metric("penstock_emit_blocked")
		}
		if e := b.ledger(b.c); sum == 0 || e.Pending == 0 {
			return fmt.Errorf("held %v, %+v", sum, e)
		}
		return nil
	})
	require.EqualValues(t, sent-5, b.ledger(b.c).Dead, "no outcome is committed before its record is on disk")
	for _, p := range b.nodes {
		require.NoError(t, os.Remove(filler(p)))
	}
	allDead("it goes on when there is space")

	owner := b.owner(nil)
	// The file system becomes read-only, so newly opened files cannot be written.
	wait.For(t, "the active file is sealed, since a replay failed", func() error {
		b.replay(apitype.ActionRequest{IDs: ids(mustLetters(t, b))})
		if owner = b.owner(nil); owner == nil {
			return fmt.Errorf("no owner")
		}
		if _, err := os.Stat(filepath.Join(owner.DeadLetterDir, "active.jsonl")); err == nil {
			return fmt.Errorf("there is one")
		}
		return nil
	})
	makeWritable := mount.ReadOnly(t, owner.DeadLetterDir)
	send()
	moved := b.owner(owner)
	allDead("buried while one volume is read-only")
	require.NotEqual(t, owner.ID, moved.ID)
	makeWritable()
	b.receiver.Script("it")
	send()
	wait.For(t, "delivery goes on", func() error {
		if e := b.ledger(b.c); e.Pending != 0 || e.Delivered < 5 {
			return fmt.Errorf("%+v", e)
		}
		return nil
	})
	wait.For(t, "the fixed volume works again", func() error {
		if b, err := os.ReadFile(owner.Log); err != nil || !bytes.Contains(b, []byte("dead-letter volume works again")) {
			return fmt.Errorf("the node has not reported it: %v", err)
		}
		return nil
	})
	e := b.ledger(b.c)
	require.EqualValues(t, sent, e.Delivered+e.Dead)
}

func mustLetters(t *testing.T, b *buried) []apitype.DeadLetter {
	t.Helper()
	list, err := b.c.DeadLetters(context.Background(), client.DeadLetterFilter{})
	require.NoError(t, err)
	require.NotEmpty(t, list)
	return list
}
