package e2e

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/sqsclient"
)

// kindsOfWork is what a cluster has in hand when it is upgraded. Each function declares a channel with the given name, leaves
// work in it, and watches what must not change. The function that it returns runs after the upgrade, finishes the work,
// and checks what has arrived.
//
// All of it must work on the last release, so add a feature only once that release has it.
var kindsOfWork = []struct {
	name  string
	leave func(u *upgrade, channel string) (finish func())
}{
	{"letters", leaveDeadLetters},
	{"delayed", leaveDelayedEvents},
	{"once", leaveAtMostOnceBacklog},
	{"purged", leavePurgedBacklog},
	{"batch", leaveFailingBatch},
	{"queue", leaveLeases},
	{"files", leaveFilesAndOffsets},
	{"dedup", leaveIDsAndCursor},

	// The jobs come last, so that their log entries are applied again after a kill.
	{"parked", leaveParkedKey},
	{"redo", leavePausedLetterJob},
	{"range", leavePausedRangeJob},
	{"running", leaveRunningJob},
}

// leaveWork leaves each kind of work, in channels whose names begin with the prefix.
func (u *upgrade) leaveWork(prefix string) {
	for _, kind := range kindsOfWork {
		u.finishers = append(u.finishers, kind.leave(u, prefix+"-"+kind.name))
	}
}

func (u *upgrade) finishWork() {
	u.checkApplyChangesNothing()
	for _, finish := range u.finishers {
		finish()
	}
	u.checkSameState()
}

func leaveDeadLetters(u *upgrade, channel string) (finish func()) {
	// The events up to dead are rejected, those up to valid are delivered, and the rest have a type that makes them poison.
	const discarded, dead, valid, total = 2, 12, 15, 18
	hook := channel + "/hook"

	u.destination.failWith(hook, http.StatusUnprocessableEntity)
	u.apply(channel, unordered+`,"types":["counted"],"on_invalid":"poison"`, u.webhook(hook, oneAttempt))
	u.send(channel, numbered(0, dead, failing), numbered(dead, valid), numbered(valid, total, ofType("unknown")))
	u.awaitLedger(hook, apitype.LedgerRow{Dead: dead, Delivered: valid - dead, Poison: total - valid})

	var ids []string
	for _, letter := range u.awaitLetters(channel, "dead", dead) {
		ids = append(ids, letter.ID)
	}
	u.eventually("the discard", func() error {
		return errorOf(u.c.Discard(u.t.Context(), apitype.ActionRequest{IDs: ids[:discarded], Reason: "test data"}))
	})
	u.awaitLetters(channel, "dead", dead-discarded)

	readExport := func() (any, error) {
		lines, err := u.get("/v1/dlq/export?channel=" + channel)
		if _, isList := lines.([]any); !isList {
			return nil, fmt.Errorf("the export is %v, %v", lines, err)
		}
		return keyedBy("position", lines), nil
	}
	u.eventually("an export with the responses", func() error {
		export, err := readExport()
		if err != nil || !u.keepsResponses(channel) {
			return err
		}
		return mustContain(fmt.Sprint(export), rejectionText)
	})

	u.watch("export of "+channel, readExport)
	u.watchAPI("dead letter of "+channel, "/v1/dlq/"+ids[discarded])
	u.watchAPI("discarded letter of "+channel, "/v1/dlq/"+ids[0])
	u.watchEvent(channel, 0)
	u.watchEvent(channel, valid)
	u.watchCommand("dlq", "list", channel)
	u.watchCommand("ledger", channel)

	return func() {
		u.t.Logf("the responses of %s were compared: %v", channel, u.keepsResponses(channel))
		u.destination.repair(hook)
		require.Equal(u.t, "resolved", u.replay(ids[0]))
		u.replayUntilDelivered(ids[discarded])

		job := u.startJob(hook, apitype.JobRequest{Kind: apitype.JobDeadLetters, Force: true})
		u.awaitJobDone(job, total-valid+dead-discarded-1)
		u.awaitLedger(hook, apitype.LedgerRow{Delivered: total - discarded, Discarded: discarded})
		require.ElementsMatch(u.t, sequence(discarded, total), u.destination.numbers(hook))
	}
}

func leaveDelayedEvents(u *upgrade, channel string) (finish func()) {
	const total, cancelled = 4, 3
	hook := channel + "/hook"

	u.apply(channel, unordered, u.webhook(hook, `"delay":"6h"`))
	u.send(channel, numbered(0, total))
	u.eventually("the cancellation", func() error {
		return errorOf(u.c.Cancel(u.t.Context(), channel, apitype.CancelRequest{Source: upgradeSource, ID: eventID(cancelled)}))
	})
	u.awaitLedger(hook, apitype.LedgerRow{Pending: total - 1, Discarded: 1})

	var delayed []apitype.DelayedEvent
	u.eventually("the list of delayed events", func() (err error) {
		delayed, err = u.c.Delayed(u.t.Context(), channel, client.DelayedFilter{})
		if err == nil && len(delayed) != total-1 {
			err = fmt.Errorf("it has %d", len(delayed))
		}
		return err
	})

	u.watchAPI("delayed events of "+channel, "/v1/channels/"+channel+"/delayed")
	u.watchEvent(channel, 0)
	u.watchEvent(channel, cancelled)
	u.watchCommand("delayed", "list", channel)

	return func() {
		require.Empty(u.t, u.destination.received(hook), "an event was sent before its time")
		for _, e := range delayed {
			u.eventually("sending a delayed event now", func() error { return errorOf(u.c.SendDelayed(u.t.Context(), e.ID, "now")) })
		}

		u.awaitLedger(hook, apitype.LedgerRow{Delivered: total - 1, Discarded: 1})
		require.ElementsMatch(u.t, sequence(0, cancelled), u.destination.numbers(hook))
	}
}

func leaveAtMostOnceBacklog(u *upgrade, channel string) (finish func()) {
	const rejected, sent, total = 2, 5, 8
	hook := channel + "/hook"

	u.destination.failWith(hook, http.StatusUnprocessableEntity)
	u.apply(channel, `"semantics":"at-most-once","order":"none"`, u.webhook(hook, ""))
	u.send(channel, numbered(0, rejected, failing), numbered(rejected, sent))
	waitDelivered(u.t, u.c, channel)
	u.pause(hook)
	u.send(channel, numbered(sent, total))

	return func() {
		u.destination.repair(hook)
		u.resume(hook)
		row := waitDelivered(u.t, u.c, channel).Emitters[0]

		// An election may cost further events here, but the ledger must then count them as lost.
		arrived := u.destination.numbers(hook)
		require.Subset(u.t, sequence(rejected, total), arrived)
		require.Len(u.t, u.destination.accepted(hook), len(arrived), "an event was sent twice")
		require.GreaterOrEqual(u.t, len(arrived), int(row.Delivered))
		require.EqualValues(u.t, total, row.Delivered+row.Lost)
	}
}

func leavePurgedBacklog(u *upgrade, channel string) (finish func()) {
	const sent, wanted, total = 6, 12, 16
	hook := channel + "/hook"

	u.apply(channel, unordered, u.webhook(hook, `"filter":"data.n % 2 == 0","transform":"{\"n\": data.n, \"transformed\": true}"`))
	u.send(channel, numbered(0, sent))
	waitDelivered(u.t, u.c, channel)
	u.pause(hook)
	u.send(channel, numbered(sent, wanted), numbered(wanted, total, ofType("junk")))
	u.mustRun(u.previous, "emitter", "purge", hook, "--type", "junk", "--reason", "junk", "--yes")

	return func() {
		u.resume(hook)
		waitDelivered(u.t, u.c, channel)

		even := slices.DeleteFunc(sequence(0, wanted), func(n int) bool { return n%2 != 0 })
		require.ElementsMatch(u.t, even, u.destination.numbers(hook))
		for _, e := range u.destination.accepted(hook) {
			require.True(u.t, e.Transformed)
		}
	}
}

func leaveFailingBatch(u *upgrade, channel string) (finish func()) {
	const total = 5
	hook := channel + "/hook"

	u.destination.failWith(hook, http.StatusServiceUnavailable)
	u.apply(channel, `"semantics":"exactly-once","order":"total","dedup":{"window":"24h"}`, u.webhook(hook,
		`"idempotent_by":"compaction-id","batch":{"events":5,"linger":"1s"},"retry":{"backoff":{"min":"1h","max":"1h"}}`))
	u.send(channel, numbered(0, total, failing))
	u.eventually("the first attempt", func() error {
		if len(u.destination.received(hook)) == 0 {
			return errors.New("there is none")
		}
		return nil
	})

	return func() {
		u.destination.repair(hook)
		u.retryUntilDelivered(hook)

		require.Equal(u.t, sequence(0, total), u.destination.numbers(hook))
		attempts := u.destination.received(hook)
		require.NotEmpty(u.t, attempts[0].webhookID)
		for _, attempt := range attempts {
			require.Equal(u.t, attempts[0].webhookID, attempt.webhookID, "the batch has another id")
		}
	}
}

func leaveLeases(u *upgrade, channel string) (finish func()) {
	const leased, total = 5, 12
	emitter := channel + "/work"

	u.apply(channel, unordered, fmt.Sprintf(`{"name":"work","kind":"queue","queue":{"name":%q,"body":"data"}}`, channel))
	u.send(channel, numbered(0, total))
	held := u.receive(channel, leased)

	u.watch("attributes of "+channel, func() (any, error) {
		out, err := u.queue(channel).Call(u.t.Context(), "GetQueueAttributes", sqsclient.In{"AttributeNames": []string{"All"}})
		attributes := map[string]any{}
		for name, value := range out.Attributes {
			attributes[name] = value
		}
		return attributes, err
	})

	return func() {
		rest := u.receive(channel, total-leased)
		var bodies, want []string
		for n, m := range slices.Concat(held, rest) {
			bodies = append(bodies, m.Body)
			want = append(want, fmt.Sprintf(`{"n":%d}`, n))
		}
		require.ElementsMatch(u.t, want, bodies, "leased messages must stay hidden, and the others must arrive")

		u.eventually("the deletion", func() error { return u.queue(channel).Delete(u.t.Context(), rest...) })
		u.awaitLedger(emitter, apitype.LedgerRow{Delivered: total - leased, Pending: leased})

		// A restored cluster has issued none of the old receipt handles.
		if !u.isRestored {
			u.eventually("the deletion with old handles", func() error { return u.queue(channel).Delete(u.t.Context(), held...) })
			u.awaitLedger(emitter, apitype.LedgerRow{Delivered: total})
		}
	}
}

func leaveFilesAndOffsets(u *upgrade, channel string) (finish func()) {
	const written, total = 20, 30
	emitter, dir := channel+"/archive", u.t.TempDir()
	readFiles := func() (map[string]any, error) {
		paths, err := filepath.Glob(filepath.Join(dir, "*.ndjson"))
		files := map[string]any{}
		for _, path := range paths {
			content, readErr := os.ReadFile(path)
			files[filepath.Base(path)], err = string(content), errors.Join(err, readErr)
		}
		return files, err
	}

	u.apply(channel, unordered, fileEmitter("archive", dir, `"batch":{"events":8,"linger":"100ms"}`))
	for partition, events := range map[string][]byte{"0": numbered(0, written/2), "a/b": numbered(written/2, written)} {
		options := client.SendOptions{Source: "import", Partition: partition, Offset: &apitype.SourceOffset{Position: 4096, Record: 17}}
		u.eventually("events with an offset", func() error {
			return errorOf(u.c.Send(u.t.Context(), channel, events, batchType, options))
		})
	}
	waitDelivered(u.t, u.c, channel)
	u.pause(emitter)
	u.send(channel, numbered(written, total))
	u.watch("files of "+channel, func() (any, error) { return readFiles() })

	return func() {
		u.resume(emitter)
		u.awaitLedger(emitter, apitype.LedgerRow{Delivered: total})

		files, err := readFiles()
		require.NoError(u.t, err)
		var numbers []int
		for _, content := range files {
			for line := range strings.Lines(content.(string)) {
				var e struct{ Data eventData }
				require.NoError(u.t, json.Unmarshal([]byte(line), &e))
				numbers = append(numbers, e.Data.N)
			}
		}
		require.ElementsMatch(u.t, sequence(0, total), numbers)
	}
}

func leaveIDsAndCursor(u *upgrade, channel string) (finish func()) {
	const read, total = 10, 30
	hook := channel + "/hook"

	u.apply(channel, unordered+`,"dedup":{"window":"24h"}`, u.webhook(hook, ""))
	u.send(channel, numbered(0, total))
	u.awaitLedger(hook, apitype.LedgerRow{Delivered: total})

	// The cursor is taken from the header, as a consumer without a client library would note it.
	var cursor string
	u.eventually("a cursor", func() error {
		response, err := http.Get(fmt.Sprintf("http://%s/v1/channels/%s/events?limit=%d", u.nodes[0].HTTP, channel, read))
		if err != nil {
			return err
		}
		defer response.Body.Close()

		page, err := io.ReadAll(response.Body)
		if err != nil || bytes.Count(page, []byte("\n")) != read {
			return fmt.Errorf("the page is %q, %v", page, err)
		}
		cursor = response.Header.Get("Penstock-Next")
		return nil
	})
	u.watchAPI("events after the cursor of "+channel, "/v1/channels/"+channel+"/events?from="+url.QueryEscape(cursor))
	u.watchCommand("channel", "show", channel)

	return func() {
		u.eventually("the same events again", func() error {
			result, err := u.c.Send(u.t.Context(), channel, numbered(0, total), batchType, client.SendOptions{})
			if err == nil {
				require.Equal(u.t, total, result.Duplicates)
				require.Zero(u.t, result.Conflicts)
			}
			return err
		})
	}
}

// leaveParkedKey also runs a range job past the parked event, because the rules for that case are easy to change by accident.
func leaveParkedKey(u *upgrade, channel string) (finish func()) {
	const blocked, total = 5, 10
	hook := channel + "/hook"

	u.destination.failWith(hook, http.StatusUnprocessableEntity)
	u.apply(channel, `"semantics":"at-least-once","order":"key","key_from":["/key"]`, u.webhook(hook, oneAttempt))
	u.send(channel, numbered(0, 1, withKey("a"), failing), numbered(1, blocked, withKey("a")), numbered(blocked, total, withKey("b")))
	parked := u.awaitLetters(channel, "parked", 1)[0]
	u.awaitLedger(hook, apitype.LedgerRow{Delivered: total - blocked, Pending: blocked, Parked: 1})

	job := u.startJob(hook, apitype.JobRequest{Kind: apitype.JobDelivered, FromIndex: 1})
	u.awaitJobDone(job, total-blocked)

	u.watchAPI("parked letter of "+channel, "/v1/dlq/"+parked.ID)
	u.watchAPI("job of "+channel, "/v1/jobs/"+job)
	u.watchEvent(channel, 0)
	u.watchEvent(channel, 1)

	return func() {
		u.destination.repair(hook)
		u.replayUntilDelivered(parked.ID)

		u.awaitLedger(hook, apitype.LedgerRow{Delivered: total})
		require.Equal(u.t, slices.Concat(sequence(blocked, total), sequence(0, blocked)), u.destination.numbers(hook))
	}
}

func leavePausedLetterJob(u *upgrade, channel string) (finish func()) {
	const total = 20
	hook := channel + "/hook"

	u.destination.failWith(hook, http.StatusUnprocessableEntity)
	u.apply(channel, unordered, u.webhook(hook, oneAttempt))
	u.send(channel, numbered(0, total, failing))
	u.awaitLedger(hook, apitype.LedgerRow{Dead: total})

	u.destination.repair(hook)
	job := u.startJob(hook, apitype.JobRequest{Kind: apitype.JobDeadLetters, Rate: pausableRate})
	u.pauseJobMidway(job)
	u.watchAPI("job of "+channel, "/v1/jobs/"+job)
	u.watchCommand("job", "show", job)

	return func() {
		u.controlJob(job, "resume")
		u.awaitJobDone(job, total)

		u.awaitLedger(hook, apitype.LedgerRow{Delivered: total})
		require.ElementsMatch(u.t, sequence(0, total), u.destination.numbers(hook))
	}
}

// leavePausedRangeJob starts the range between two points of the channel's index, so that the job has events to pass over.
func leavePausedRangeJob(u *upgrade, channel string) (finish func()) {
	const older, total = 10, 30
	hook := channel + "/hook"

	u.apply(channel, unordered, u.webhook(hook, ""))
	u.send(channel, numbered(0, older), numbered(older, total))
	u.awaitLedger(hook, apitype.LedgerRow{Delivered: total})

	// Both requests may have been accepted at the same time, so the range is worked out from the times.
	times := u.acceptedTimes(channel, total)
	since := times[older]
	first := slices.IndexFunc(times, since.Equal)

	u.destination.forget(hook)
	request := apitype.JobRequest{Kind: apitype.JobDelivered, Rate: pausableRate}
	request.Since = since.Format(time.RFC3339Nano)
	job := u.startJob(hook, request)
	u.pauseJobMidway(job)
	u.watchAPI("job of "+channel, "/v1/jobs/"+job)

	return func() {
		u.controlJob(job, "resume")
		u.awaitJobDone(job, total-first)
		require.ElementsMatch(u.t, sequence(first, total), u.destination.numbers(hook))
	}
}

// leaveRunningJob doesn't watch its job, which is slow enough to be still sending when the nodes stop.
func leaveRunningJob(u *upgrade, channel string) (finish func()) {
	const total, rate = 30, "2/s"
	hook := channel + "/hook"

	u.apply(channel, unordered, u.webhook(hook, ""))
	u.send(channel, numbered(0, total))
	u.awaitLedger(hook, apitype.LedgerRow{Delivered: total})

	u.destination.forget(hook)
	job := u.startJob(hook, apitype.JobRequest{Kind: apitype.JobDelivered, FromIndex: 1, Rate: rate})

	return func() {
		u.awaitJobDone(job, total)
		require.ElementsMatch(u.t, sequence(0, total), u.destination.numbers(hook))
	}
}

// startLongJob starts a job that outlasts any test. The function that it returns checks that the job is still sending, and
// cancels it.
func (u *upgrade) startLongJob() (end func()) {
	const total, perRequest, rate = 4000, 500, "2/s"
	const channel, hook = "long-job", "long-job/hook"

	u.apply(channel, unordered, u.webhook(hook, ""))
	for first := 0; first < total; first += perRequest {
		u.send(channel, numbered(first, first+perRequest))
	}
	u.awaitLedger(hook, apitype.LedgerRow{Delivered: total})

	u.destination.forget(hook)
	id := u.startJob(hook, apitype.JobRequest{Kind: apitype.JobDelivered, FromIndex: 1, Rate: rate})
	u.awaitJob(id, "the first progress", func(j apitype.Job) bool { return j.Delivered > 0 })

	return func() {
		soFar := uint64(len(u.destination.numbers(hook)))
		u.awaitJob(id, "further progress", func(j apitype.Job) bool { return j.State == "running" && j.Delivered > soFar })

		u.controlJob(id, "cancel")
		job := u.awaitJob(id, "the end", func(j apitype.Job) bool { return j.EndedAt != "" })
		require.Zero(u.t, job.Failed+job.Skipped+job.Gone, "%+v", job)
		require.GreaterOrEqual(u.t, len(u.destination.numbers(hook)), int(job.Delivered), "it counts events that have not arrived")
	}
}
