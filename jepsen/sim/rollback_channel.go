package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/jepsen/check"
	"penstock/jepsen/client"
	"penstock/jepsen/collect"
	"penstock/jepsen/workload"
)

// rollbackPrefix begins the names of a rollback's channel and emitters.
const rollbackPrefix = "rollback"

const (
	// requestsPerPhase is enough for the events after a rollback to get some of the positions of lost ones.
	requestsPerPhase  = 8
	maxRequestEvents  = 3
	maxReceiveEntries = 10 // the limit of SQS

	// sealTime is well over the linger of a batch, so that none is open afterwards.
	sealTime = time.Second
)

// rollbackChannel is the producer, the operator and the queue's worker during a rollback. Its methods report whether they
// have succeeded, and record a violation otherwise.
type rollbackChannel struct {
	*action
	name                             string
	hook, sink, file, queue, letters string // its emitters
	destination                      *rollbackDestination

	events     []string            // acknowledged
	batching   []string            // the emitters whose ids stand for several events
	unbatched  map[string][]string // see check.Rollback
	byPosition map[string]string   // the event that was last acknowledged there
}

func newRollbackChannel(a *action) *rollbackChannel {
	name := fmt.Sprint(rollbackPrefix, a.id)
	c := &rollbackChannel{
		action:      a,
		name:        name,
		hook:        name + "-hook",
		sink:        name + "-sink",
		file:        name + "-file",
		queue:       name + "-queue",
		letters:     name + "-letters",
		destination: &rollbackDestination{run: a.run, epochs: map[string]uint64{}},
		unbatched:   map[string][]string{},
		byPosition:  map[string]string{},
	}
	a.destinations.rollback.Store(c.destination)
	return c
}

func (c *rollbackChannel) emitters() []string {
	return []string{c.hook, c.sink, c.file, c.queue, c.letters}
}

func (c *rollbackChannel) drawSpec() string {
	hook := emitter{Name: c.hook, Kind: "webhook", Batch: pick(c.dice, 1, 5), Concurrency: 4, Budget: check.Days}
	sink := emitter{Name: c.sink, Kind: "plugin", Batch: pick(c.dice, 1, 5), Concurrency: 4, Budget: check.Days, Joins: c.oneIn(2)}
	file := emitter{Name: c.file, Kind: "file", Batch: pick(c.dice, 1, 5), Concurrency: 4, Budget: check.Days}

	for _, e := range []emitter{hook, file} {
		if e.Batch > 1 {
			c.batching = append(c.batching, e.Name)
		}
	}

	// This filter compares a string with a number, so each event becomes a dead letter.
	letters := emitter{Name: c.letters, Kind: "webhook", Batch: 1, Concurrency: 4, Budget: check.Days}.spec()
	letters["filter"] = "data.id > 0"

	spec := object{
		"name":      c.name,
		"semantics": pick(c.dice, "at-least-once", "exactly-once"),
		"order":     pick(c.dice, "none", "key"),
		"emitters":  []object{hook.spec(), sink.spec(), file.spec(), {"name": c.queue, "kind": "queue"}, letters},
	}
	if spec["order"] == "key" {
		spec["on_key_failure"] = "skip"
	}
	return string(made(json.Marshal(spec)))
}

// prepare creates the channel, and leaves it with some events that are delivered, and some that are pending or in flight.
func (c *rollbackChannel) prepare() bool {
	specs := map[string]string{c.name: c.drawSpec()}
	create := func(ctx context.Context) error { return workload.Apply(ctx, c.clients, specs) }
	if !c.until("its channel exists", create) || !c.send("early", c.node) || !c.awaitDeliveries() {
		return false
	}

	paused := !c.oneIn(3)
	if paused && !c.tellEmitters("pause") {
		return false
	}

	delivered := len(c.events)
	if !c.send("pending", c.node) {
		return false
	}

	if paused && c.oneIn(2) {
		time.Sleep(sealTime)
		return true
	}
	for _, name := range c.batching {
		c.unbatched[name] = slices.Clone(c.events[delivered:])
	}
	return true
}

// finish sends new events, and hands the evidence to the checker.
func (c *rollbackChannel) finish() bool {
	if !c.resume() || !c.send("new", c.node) || !c.awaitDeliveries() {
		return false
	}

	c.run.rollbacks = append(c.run.rollbacks, check.Rollback{
		Emitters:  c.emitters(),
		Events:    c.events,
		Arrivals:  c.destination.all(),
		Unbatched: c.unbatched,
	})
	return true
}

func (c *rollbackChannel) resume() bool { return c.tellEmitters("resume") }

func (c *rollbackChannel) tellEmitters(verb string) bool {
	for _, name := range c.emitters() {
		path := "/v1/emitters/" + c.name + "/" + name + "/" + verb
		tell := func(ctx context.Context) error {
			return c.post(ctx, path, apitype.ReasonRequest{Reason: c.reason()}, nil)
		}
		if !c.until("an emitter can "+verb, tell) {
			return false
		}
	}
	return true
}

// node returns the client of a random node, and avoids those that are down.
func (c *rollbackChannel) node() *client.Client {
	running := slices.DeleteFunc(slices.Clone(c.run.hosts), func(h *host) bool { return h.running() == nil })
	if len(running) == 0 {
		return c.anyClient()
	}
	return c.clientOf(running[rand.N(len(running))]) // not the dice, or the number of retries would shift the later draws
}

func (c *rollbackChannel) through(h *host) func() *client.Client {
	return func() *client.Client { return c.clientOf(h) }
}

// send sends the events of one phase, whose name begins their ids. It returns at the last acknowledgement.
func (c *rollbackChannel) send(phase string, node func() *client.Client) bool {
	for range requestsPerPhase {
		time.Sleep(c.upTo(100 * time.Millisecond))

		var ids []string
		for i := range 1 + c.IntN(maxRequestEvents) {
			ids = append(ids, fmt.Sprint(phase, "-", len(c.events)+i))
		}
		if !c.until("its events are accepted", func(ctx context.Context) error { return c.request(ctx, node(), ids) }) {
			return false
		}
		c.events = append(c.events, ids...)
	}
	return true
}

func (c *rollbackChannel) request(ctx context.Context, node *client.Client, ids []string) error {
	var batch []object
	for i, id := range ids {
		key := fmt.Sprint("k", i)
		batch = append(batch, object{"specversion": "1.0", "id": id, "source": "/" + c.name, "type": types[0], "subject": key, "data": object{"id": id}})
	}

	path, query := "/v1/channels/"+c.name+"/events", url.Values{"detail": {"1"}}
	response := node.Do(ctx, http.MethodPost, path, query, "application/cloudevents-batch+json", made(json.Marshal(batch)))
	if response.Outcome != client.Done {
		return errorOf(response)
	}

	var result client.IngestResponse
	must(json.Unmarshal(response.Body, &result))
	for i, e := range result.Events {
		c.byPosition[cmp.Or(e.DuplicateOf, e.Position)] = ids[i]
	}
	return nil
}

// awaitDeliveries works off the queue until nothing is pending, and then records the files and the dead letters.
func (c *rollbackChannel) awaitDeliveries() bool {
	resolved := c.until("its events are resolved", func(ctx context.Context) error {
		if err := c.emptyQueue(ctx); err != nil {
			return err
		}

		ledger, err := c.node().Ledger(ctx, c.name)
		if i := slices.IndexFunc(ledger.Emitters, func(row client.LedgerRow) bool { return row.Pending > 0 }); i >= 0 {
			return fmt.Errorf("deliveries are pending: %+v", ledger.Emitters[i])
		}
		return err
	})
	if !resolved {
		return false
	}

	c.recordFiles()
	return c.until("its dead letters are listed", c.recordLetters)
}

// emptyQueue receives and deletes messages until none is available.
func (c *rollbackChannel) emptyQueue(ctx context.Context) error {
	for {
		var received struct {
			Messages []struct{ MessageID, Body, ReceiptHandle string }
		}
		request := object{"QueueUrl": c.queue, "MaxNumberOfMessages": maxReceiveEntries, "VisibilityTimeout": 5}
		if err := errorOf(c.node().SQS(ctx, "ReceiveMessage", "", request, &received)); err != nil || len(received.Messages) == 0 {
			return err
		}

		for _, m := range received.Messages {
			var data struct{ ID string }
			must(json.Unmarshal([]byte(m.Body), &data))
			c.destination.record(check.Arrival{Emitter: c.queue, ID: m.MessageID, Events: []string{data.ID}})

			request := object{"QueueUrl": c.queue, "ReceiptHandle": m.ReceiptHandle}
			if err := errorOf(c.node().SQS(ctx, "DeleteMessage", "", request, &object{})); err != nil {
				return err
			}
		}
	}
}

// recordFiles takes the files of all nodes for one directory, as a reader does who merges them by name. A file that has been
// overwritten since the last call thus arrives twice under one id.
func (c *rollbackChannel) recordFiles() {
	var found check.Final
	for _, h := range c.run.hosts {
		h.locked(func() { must(collect.Files(&found, h.disk, h.name, c.file, filesDir+"/"+c.file)) })
	}

	for _, f := range found.Files {
		arrival := check.Arrival{Emitter: c.file, ID: f.Name}
		for _, event := range f.Events {
			arrival.Events = append(arrival.Events, strings.TrimPrefix(event, "/"+c.name+" "))
		}
		c.destination.record(arrival)
	}
}

func (c *rollbackChannel) recordLetters(ctx context.Context) error {
	letters, err := c.node().AllDeadLetters(ctx, url.Values{"channel": {c.name}})
	for _, letter := range letters {
		c.destination.record(check.Arrival{Emitter: letter.Emitter, ID: letter.ID, Events: []string{c.byPosition[letter.Position]}})
	}
	return err
}
