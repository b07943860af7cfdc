package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/sqsclient"
	"penstock/internal/testkit/wait"
)

// The steps in this file repeat their requests until they succeed, because a busy machine can cause an election at any time.
// They name an emitter as CHANNEL/EMITTER.

// Parts of specs.
const (
	unordered  = `"semantics":"at-least-once","order":"none"`
	oneAttempt = `"retry":{"max_attempts":1},"dead_letter":{"max_retries":0}`
)

const upgradeSource = "/upgrade"

// pausableRate leaves a test some seconds in which to pause a job of twenty events.
const pausableRate = "8/s"

func (u *upgrade) eventually(what string, try func() error) {
	u.t.Helper()
	wait.For(u.t, what, try)
}

// sequence returns the numbers from first up to, but not including, end.
func sequence(first, end int) (all []int) {
	for n := first; n < end; n++ {
		all = append(all, n)
	}
	return all
}

func eventID(n int) string { return fmt.Sprint("event-", n) }

// An eventOption changes the attributes or the data of an event.
type eventOption func(attributes, data map[string]any)

func failing(_, data map[string]any) { data["fail"] = true }

func withKey(key string) eventOption { return func(_, data map[string]any) { data["key"] = key } }

func ofType(name string) eventOption {
	return func(attributes, _ map[string]any) { attributes["type"] = name }
}

// numbered returns a batch with an event for each number from first up to, but not including, end.
func numbered(first, end int, options ...eventOption) []byte {
	var events []map[string]any
	for _, n := range sequence(first, end) {
		data := map[string]any{"n": n}
		attributes := map[string]any{"specversion": "1.0", "id": eventID(n), "source": upgradeSource, "type": "counted", "data": data}
		for _, option := range options {
			option(attributes, data)
		}
		events = append(events, attributes)
	}

	body, _ := json.Marshal(events) // These types always encode.
	return body
}

func declareChannel(name, keys, emitter string) string {
	return fmt.Sprintf(`{"name":%q,%s,"emitters":[%s]}`, name, keys, emitter)
}

// webhook declares an emitter that sends to the hook of its own name.
func (u *upgrade) webhook(hook, keys string) string {
	_, name, _ := strings.Cut(hook, "/")
	return webhookEmitter(name, u.destination.url+"/"+hook, keys)
}

// apply declares a channel from a file with the previous build's command line, and watches it.
func (u *upgrade) apply(channel, keys, emitter string) {
	u.t.Helper()
	file := filepath.Join(u.channelFiles, channel+".yaml")
	require.NoError(u.t, os.WriteFile(file, []byte(`{"channels":[`+declareChannel(channel, keys, emitter)+`]}`), 0o600))
	u.mustRun(u.previous, "channel", "apply", "-f", file)

	waitOwned(u.t, u.c, channel)
	u.firstEpochs[channel] = u.ledgerOf(channel).Emitters[0].Epoch
	u.watchChannel(channel)
}

func (u *upgrade) send(channel string, batches ...[]byte) {
	u.t.Helper()
	for _, events := range batches {
		sendByID(u.t, u.c, channel, events)
	}
}

func (u *upgrade) pause(emitter string) {
	u.t.Helper()
	channel, name, _ := strings.Cut(emitter, "/")
	u.eventually("the pause of "+emitter, func() error { return u.c.PauseEmitter(u.t.Context(), channel, name, "for the upgrade") })
	u.paused[emitter] = true

	// Once its owner has applied the pause, the emitter sends no later event.
	u.checkSameState()
}

func (u *upgrade) resume(emitter string) {
	u.t.Helper()
	channel, name, _ := strings.Cut(emitter, "/")
	u.eventually("the resumption of "+emitter, func() error { return u.c.ResumeEmitter(u.t.Context(), channel, name, "upgraded") })
}

func (u *upgrade) ledgerOf(channel string) (ledger apitype.Ledger) {
	u.t.Helper()
	u.eventually("the ledger of "+channel, func() (err error) {
		ledger, err = u.c.Ledger(u.t.Context(), channel)
		return err
	})
	checkBalanced(u.t, ledger)
	return ledger
}

// awaitLedger waits until a channel's only emitter has exactly the counts of want.
func (u *upgrade) awaitLedger(emitter string, want apitype.LedgerRow) {
	u.t.Helper()
	channel, _, _ := strings.Cut(emitter, "/")
	u.eventually("the counts of "+emitter, func() error {
		row := u.ledgerOf(channel).Emitters[0]
		got := apitype.LedgerRow{
			Delivered: row.Delivered,
			Filtered:  row.Filtered,
			Dead:      row.Dead,
			Poison:    row.Poison,
			Discarded: row.Discarded,
			Lost:      row.Lost,
			Pending:   row.Pending,
			Parked:    row.Parked,
		}
		if got != want {
			return fmt.Errorf("got %+v, want %+v", got, want)
		}
		return nil
	})
}

// awaitLetters returns a channel's letters in one state, in the order of their events.
func (u *upgrade) awaitLetters(channel, state string, want int) (letters []apitype.DeadLetter) {
	u.t.Helper()
	u.eventually(fmt.Sprint(want, " ", state, " events in ", channel), func() (err error) {
		letters, err = u.c.DeadLetters(u.t.Context(), client.DeadLetterFilter{Selector: apitype.Selector{Channel: channel, State: state}})
		if err == nil && len(letters) != want {
			err = fmt.Errorf("there are %d", len(letters))
		}
		return err
	})

	slices.SortFunc(letters, func(a, b apitype.DeadLetter) int { return a.Position.Compare(b.Position) })
	return letters
}

// replay replays a letter by its id, and returns the status of the result.
func (u *upgrade) replay(id string) (status string) {
	u.t.Helper()
	u.eventually("the replay of "+id, func() error {
		result, err := u.c.Replay(u.t.Context(), apitype.ActionRequest{IDs: []string{id}, Reason: "repaired"})
		if err == nil {
			status = result.Results[0].Status
		}
		return err
	})
	return status
}

func (u *upgrade) replayUntilDelivered(id string) {
	u.t.Helper()
	u.eventually("the delivery of "+id, func() error {
		// It is resolved if an earlier try has succeeded without a response.
		if status := u.replay(id); status != "delivered" && status != "resolved" {
			return errors.New(status)
		}
		return nil
	})
}

// retryUntilDelivered cuts an emitter's backoff short.
func (u *upgrade) retryUntilDelivered(emitter string) {
	u.t.Helper()
	channel, name, _ := strings.Cut(emitter, "/")
	u.eventually("the retry of "+emitter, func() error {
		if u.ledgerOf(channel).Emitters[0].Pending == 0 {
			return nil
		}
		retried, err := u.c.RetryEmitter(u.t.Context(), channel, name, "repaired")
		return fmt.Errorf("events are pending, and the retry returned %+v, %v", retried, err)
	})
}

// acceptedTimes returns the time at which each event of a channel was accepted.
func (u *upgrade) acceptedTimes(channel string, total int) (times []time.Time) {
	u.t.Helper()
	u.eventually("the events of "+channel, func() error {
		times = nil
		_, err := u.c.Tail(u.t.Context(), channel, client.TailOptions{AcceptedAt: true}, func(e client.TailEvent) error {
			times = append(times, e.AcceptedAt)
			return nil
		})
		if err == nil && len(times) != total {
			err = fmt.Errorf("there are %d", len(times))
		}
		return err
	})
	return times
}

// startJob returns the id of the new job. An emitter must get only one job in a test, by which it is found after a lost response.
func (u *upgrade) startJob(emitter string, request apitype.JobRequest) (id string) {
	u.t.Helper()
	request.Channel, request.Emitter, _ = strings.Cut(emitter, "/")
	request.Reason = "again"

	u.eventually("a job for "+emitter, func() error {
		jobs, err := u.c.Jobs(u.t.Context())
		if err != nil {
			return err
		}
		if i := slices.IndexFunc(jobs, func(j apitype.Job) bool { return j.Channel == request.Channel }); i >= 0 {
			id = jobs[i].ID
			return nil
		}

		job, err := u.c.StartJob(u.t.Context(), request)
		id = job.ID
		return err
	})
	return id
}

func (u *upgrade) awaitJob(id, what string, reached func(apitype.Job) bool) (job apitype.Job) {
	u.t.Helper()
	u.eventually(what+" of job "+id, func() (err error) {
		job, err = u.c.Job(u.t.Context(), id)
		if err == nil && !reached(job) {
			err = fmt.Errorf("%+v", job)
		}
		return err
	})
	return job
}

// controlJob pauses or resumes a job, unless the machine was so slow that the job has already ended.
func (u *upgrade) controlJob(id, verb string) {
	u.t.Helper()
	u.eventually("the "+verb+" of job "+id, func() error {
		if job, err := u.c.Job(u.t.Context(), id); err != nil || job.EndedAt != "" {
			return err
		}
		return errorOf(u.c.ControlJob(u.t.Context(), id, verb, "for the upgrade"))
	})
}

func (u *upgrade) pauseJobMidway(id string) {
	u.t.Helper()
	u.awaitJob(id, "the first progress", func(j apitype.Job) bool { return j.Delivered > 0 })
	u.controlJob(id, "pause")
}

func (u *upgrade) awaitJobDone(id string, delivered int) {
	u.t.Helper()
	job := u.awaitJob(id, "the end", func(j apitype.Job) bool { return j.EndedAt != "" })
	require.Equal(u.t, "done", job.State, "%+v", job)
	require.EqualValues(u.t, delivered, job.Delivered, "%+v", job)
	require.Zero(u.t, job.Failed+job.Gone+job.Expired, "%+v", job)
}

// receive leases exactly that many messages of a queue, for longer than any test runs.
func (u *upgrade) receive(queue string, want int) (messages []sqsclient.Message) {
	u.t.Helper()
	const visibilitySeconds = 3600

	u.eventually(fmt.Sprint(want, " messages from ", queue), func() error {
		request := sqsclient.In{"MaxNumberOfMessages": want - len(messages), "VisibilityTimeout": visibilitySeconds, "WaitTimeSeconds": 1}
		out, err := u.queue(queue).Call(u.t.Context(), "ReceiveMessage", request)
		messages = append(messages, out.Messages...)
		if err == nil && len(messages) < want {
			err = fmt.Errorf("there are %d", len(messages))
		}
		return err
	})
	return messages
}
