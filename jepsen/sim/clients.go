package main

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"penstock/internal/loop"
	"penstock/jepsen/client"
	"penstock/jepsen/workload"
)

const (
	floodChannel = "flood"
	timedWindow  = 20 * time.Second
	inboundKey   = "the sender's secret"
)

// specs returns the channels that a run begins with.
func (p plan) specs() map[string]string {
	base := "http://" + destinationAddr
	specs := map[string]string{}
	for _, c := range p.Channels {
		specs[c.Name] = string(c.spec(p))
	}

	if p.Offsets {
		specs[workload.Offsets] = workload.Specs(func(string) string { return base }, p.keep().String())[workload.Offsets]
	}
	if p.reusesIDs() {
		specs[reuseChannel] = string(reuseSpec())
	}
	if p.Timed {
		maps.Copy(specs, workload.TimedSpec(base, timedWindow, timedWindow/2))
	}
	if p.Queues {
		maps.Copy(specs, workload.QueueSpecs(p.keep().String()))
	}
	if p.Reminders {
		maps.Copy(specs, workload.RemindersSpec(base))
	}
	if emitters := p.progressEmitters(); emitters != nil {
		progress := channel{Name: progressChannel, Semantics: "at-least-once", Order: "none", Emitters: emitters}
		specs[progressChannel] = string(progress.spec(p))
	}
	for _, s := range p.Steps {
		if s.isRecovery() {
			specs[s.Target] = string(recoverySpec(recoveryOf(s), false))
		}
		if s.Kind == incidentName {
			specs[incidentName] = string(incidentChannelOf(s).spec())
		}
		if s.Kind == successionName {
			specs[successionName] = string(successionChannelOf(s).spec())
		}
		if s.Kind == changesName {
			specs[changesName] = string(changesChannel(s).spec(p))
		}
	}
	if p.hasStep(quietName) {
		quiet := channel{Name: quietName, Semantics: "at-least-once", Order: "none"}
		specs[quietName] = string(quiet.spec(p))
	}
	if p.overtakes() || p.cutsLog() || p.hasStep(quietName) {
		bulk := channel{Name: bulkChannel, Semantics: "at-least-once", Order: "none"}
		specs[bulkChannel] = string(bulk.spec(plan{Keep: false}))
	}
	if p.cutsLog() {
		archive := channel{Name: archiveChannel, Semantics: "at-least-once", Order: "none"}
		specs[archiveChannel] = string(archive.spec(p))
	}

	if p.Flood {
		flood := channel{Name: floodChannel, Semantics: "at-least-once", Order: "none"}
		for i := range 8 {
			flood.Emitters = append(flood.Emitters, emitter{
				Name:        fmt.Sprint(floodChannel, i),
				Kind:        "webhook",
				Batch:       1,
				Concurrency: 16,
			})
		}
		specs[floodChannel] = string(flood.spec(p))
	}
	return specs
}

// startClients starts the writers and readers. They begin no request after stop, and retry none after last.
func (r *run) startClients(running *sync.WaitGroup, stop, last context.Context) {
	for _, c := range r.plan.Channels {
		r.startWriters(running, stop, last, c)
		if r.plan.Time < time.Hour { // a reader adds a line to its history each second
			reader := made(workload.NewReader(r.env, "reader-"+c.Name, r.anyClient(), c.Name))
			running.Go(func() { must(reader.Follow(stop)) })
		}
	}

	if r.plan.Offsets {
		w := made(workload.NewOffsetWriter(r.env, "positions"))
		r.offsetWriters = []*workload.OffsetWriter{w}
		reader := made(workload.NewOffsetReader(r.env, "positions-reader", r.anyClient(), r.offsetWriters))
		running.Go(func() { must(w.Run(stop, last)) })
		running.Go(func() { must(reader.Run(stop)) })
	}
	if r.plan.Timed {
		resender := made(workload.NewResender(r.env, timedWindow))
		watch := made(workload.NewLetterWatch(r.env, r.clients))
		running.Go(func() { must(resender.Run(stop)) })
		running.Go(func() { must(watch.Run(stop)) })
	}
	if r.plan.Queues {
		running.Go(func() { must(workload.RunQueues(stop, last, r.env, r.clients, r.plan.stretched(600*time.Millisecond))) })
	}
	if r.plan.Reminders {
		running.Go(func() { must(workload.RunReminders(stop, last, r.env, r.plan.Time, r.plan.Distant)) })
	}
	if r.plan.Flood {
		running.Go(func() { r.flood(stop) })
	}
}

func (r *run) startWriters(running *sync.WaitGroup, stop, last context.Context, c channel) {
	names, batch := []string{c.Name + ".w1", c.Name + ".w2"}, c.Batch
	if c.Inbound {
		names, batch = []string{c.Name + ".inbound"}, 1
		running.Go(func() { r.forge(stop, c) })
	}

	for i, name := range names {
		think := c.every(float64(len(names)*(batch+1)) / 2)
		w := made(workload.NewWriter(r.env, name, c.Name, batch, think))
		w.Draw = c.drawTrait(name)
		if c.Inbound {
			w.Sign = sign
		}

		if c.Library && i == 0 {
			running.Go(func() { r.writeWithProducer(stop, last, w, c.Name, name) })
			continue
		}
		running.Go(func() { must(w.Run(stop, last)) })
	}

	if c.Source {
		running.Go(func() { r.upstreams[c.Name].produce(stop) })
	}
}

func sign(p workload.Payload, body []byte) http.Header {
	mac := hmac.New(sha256.New, []byte(inboundKey))
	mac.Write(body)
	return http.Header{
		"Content-Type": {"application/json"},
		"X-Id":         {p.ID()},
		"X-Key":        {p.Key},
		"X-Signature":  {hex.EncodeToString(mac.Sum(nil))},
	}
}

// forge posts webhooks with a wrong signature. If one were stored, the checkers would find an event that nobody sent.
func (r *run) forge(ctx context.Context, c channel) {
	for n := uint64(1); loop.Sleep(ctx, 5*time.Second); n++ {
		p := workload.Payload{Process: "forger", N: n, Key: "k", Type: types[0]}
		header := sign(p, p.JSON()[1:])
		if right := sign(p, p.JSON()).Get("X-Signature"); n%2 == 0 {
			header.Set("X-Signature", right[:2*int(n/2-1)%len(right)])
		}

		if r.anyClient().DoWith(ctx, http.MethodPost, "/v1/channels/"+c.Name+"/inbound", nil, header, p.JSON()).Outcome == client.Done {
			r.violation(c.Name, "a webhook with the signature %q was accepted", header.Get("X-Signature"))
		}
	}
}

// flood sends poison to a channel with many emitters. It may fill only its quota of the dead letters.
func (r *run) flood(ctx context.Context) {
	for n, events := 0, 64; loop.Sleep(ctx, 500*time.Millisecond); n++ {
		var batch []string
		for i := range events {
			batch = append(batch, fmt.Sprintf(`{"specversion":"1.0","id":"%d-%d","source":"/flood","type":%q}`, n, i, invalidType))
		}

		body := []byte("[" + strings.Join(batch, ",") + "]")
		a := r.anyClient().Do(ctx, http.MethodPost, "/v1/channels/"+floodChannel+"/events", nil, "application/cloudevents-batch+json", body)
		if a.Status == http.StatusTooManyRequests {
			r.reach(floodRejected)
			events = max(events/2, 1) // to fill the last free bytes too
		}
	}
}

// endFlood verifies the bound on open dead letters, and deletes the flooded channel.
func (r *run) endFlood(ctx context.Context) error {
	l, err := r.anyClient().Ledger(ctx, floodChannel)
	open := uint64(0)
	for _, row := range l.Emitters {
		open += row.Poison
	}
	if err == nil && open > maxOpen {
		r.violation(floodChannel, "it has %d open dead letters, and dead_letter.max_open is %d", open, maxOpen)
	}

	return r.discardChannel(ctx, floodChannel)
}

// discardChannel deletes a channel with all that is pending, unless it is gone already.
func (r *run) discardChannel(ctx context.Context, name string) error {
	a := r.anyClient().Do(ctx, http.MethodDelete, "/v1/channels/"+name, url.Values{"discard": {"1"}}, "", nil)
	if a.Status == http.StatusNotFound {
		return nil
	}
	return errorOf(a)
}

// made is must for a function with a result.
func made[T any](v T, err error) T {
	must(err)
	return v
}
