package workload

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/url"
	"time"

	"penstock/jepsen/client"
	"penstock/jepsen/history"
)

// Writer writes events `NAME-1`, `NAME-2`, … of source /jepsen/NAME, one request at a time.
type Writer struct {
	// Draw, if set, gives each event its trait. Otherwise all have one key. Set it before Run.
	Draw func(*rand.Rand) history.Trait
	// Sign, if set, makes the writer post each event as an inbound webhook with these headers. Its batch must be 1.
	Sign func(p Payload, body []byte) http.Header
	// Producer, if set, sends the events instead, and retries them by itself. It must be one of the writer's channel and source.
	Producer Producer

	rec     *recorder
	channel string
	batch   int // most events in a request
	think   time.Duration
	next    uint64
	node    *client.Client
	sent    []sent // some of the requests that are done, to be sent again
}

type sent struct {
	ids, sums []string
	traits    []history.Trait
	body      []byte
	signed    http.Header // of an inbound webhook
	events    []Payload   // for a Producer
}

// About one request in resendEvery is followed by a resend of one of resendKept earlier requests, as if the producer had
// restarted from an old checkpoint. None of its events may count twice, whatever happened to the nodes in between.
const (
	resendEvery = 30
	resendKept  = 400
)

// NewWriter opens its history. think is the pause between two requests.
func NewWriter(env *Env, name, channel string, batch int, think time.Duration) (*Writer, error) {
	rec, err := env.recorder(name)
	if err != nil {
		return nil, err
	}
	return &Writer{rec: rec, channel: channel, batch: max(1, batch), think: think}, nil
}

// Run writes until stop is done; the request under way then is retried until last is done. It returns only
// errors from writing the history.
func (w *Writer) Run(stop, last context.Context) error {
	for stop.Err() == nil {
		n := 1 + w.rec.random.IntN(w.batch)
		next := w.request(n)
		if !w.settle(last, next) {
			w.rec.env.gaveUp(fmt.Sprintf("%s at %s of %s", w.rec.name, next.ids[0], w.channel))
			break
		}
		w.keep(next)

		if w.rec.random.IntN(resendEvery) == 0 && len(w.sent) > 0 && stop.Err() == nil {
			again := w.sent[w.rec.random.IntN(len(w.sent))]
			if !w.settle(last, again) {
				w.rec.env.gaveUp(fmt.Sprintf("%s at the resend of %s of %s", w.rec.name, again.ids[0], w.channel))
			}
		}

		w.rec.env.think(stop, w.think/2+time.Duration(w.rec.random.Int64N(int64(w.think)+1)))
	}
	return w.rec.out.Close()
}

func (w *Writer) keep(s sent) {
	if len(w.sent) < resendKept {
		w.sent = append(w.sent, s)
		return
	}
	w.sent[w.rec.random.IntN(resendKept)] = s
}

// request makes the next n events.
func (w *Writer) request(n int) (s sent) {
	var events [][]byte
	for range n {
		var t history.Trait
		if w.Draw != nil {
			t = w.Draw(w.rec.random)
			s.traits = append(s.traits, t)
		}

		w.next++
		p := NewPayload(w.rec.random, w.rec.name, w.next, t)
		data := p.JSON()
		s.ids = append(s.ids, p.ID())
		s.sums = append(s.sums, client.Sum(data))

		if w.Sign != nil {
			s.body, s.signed = data, w.Sign(p, data)
			return s
		}

		if w.Producer != nil {
			s.events = append(s.events, p)
		}
		events = append(events, fmt.Appendf(nil, `{"specversion":"1.0","id":%q,"source":%q,"type":%q,"subject":%q,"datacontenttype":"application/json","data":%s}`,
			p.ID(), p.Source(), p.Type, p.Key, data))
	}

	s.body = fmt.Appendf(nil, "[%s]", bytes.Join(events, []byte(",")))
	return s
}

// settle retries a request until it succeeds. It returns false if ctx ends first.
func (w *Writer) settle(ctx context.Context, s sent) bool {
	if w.Producer != nil {
		return w.produce(ctx, s)
	}

	for failed := false; ctx.Err() == nil; failed = true {
		w.node = w.rec.node(w.node, failed)
		if a := w.try(ctx, w.node, s); a.Outcome == client.Done {
			return true
		}
		pause(ctx, time.Duration(20+w.rec.random.IntN(200))*time.Millisecond)
	}
	return false
}

// try sends a request once.
func (w *Writer) try(ctx context.Context, c *client.Client, s sent) client.Response {
	op := w.rec.invoke(history.Op{
		F:       history.Write,
		Node:    c.Node,
		Channel: w.channel,
		IDs:     s.ids,
		Sums:    s.sums,
		Traits:  s.traits,
	})
	if s.signed == nil {
		return send(ctx, w.rec, c, op, nil, s.body, len(s.ids))
	}

	a := c.DoWith(ctx, http.MethodPost, "/v1/channels/"+w.channel+"/inbound", nil, s.signed, s.body)
	w.rec.complete(op, a)
	return a
}

// Probe writes one event to one node, and to no other, until it is acknowledged or ctx ends. It keeps a
// history of its own.
func Probe(ctx context.Context, env *Env, c *client.Client, channel string) error {
	w, err := NewWriter(env, fmt.Sprintf("probe%d-%s-%s", env.probes.Add(1), channel, c.Node), channel, 1, 0)
	if err != nil {
		return err
	}

	probe := w.request(1)
	for {
		a := w.try(ctx, c, probe)
		if a.Outcome == client.Done {
			return w.rec.out.Close()
		}

		pause(ctx, 200*time.Millisecond)
		if ctx.Err() != nil {
			return errors.Join(fmt.Errorf("%s acknowledges nothing on %s: %s", c.Node, channel, a.Error()), w.rec.out.Close())
		}
	}
}

// send makes one ingest attempt and records its end.
func send(ctx context.Context, rec *recorder, c *client.Client, op history.Op, query url.Values, body []byte, want int) client.Response {
	q := url.Values{"detail": {"1"}}
	for k, v := range query {
		q[k] = v
	}

	header := http.Header{"Content-Type": {"application/cloudevents-batch+json"}}

	// Each try has a different trace context, or none, which must not cause a conflict with the first.
	if rand.IntN(2) == 0 {
		header.Set("Traceparent", fmt.Sprintf("00-%032x-%016x-01", rand.Uint64()|1, rand.Uint64()|1))
	}

	a := c.DoWith(ctx, http.MethodPost, "/v1/channels/"+op.Channel+"/events", q, header, body)
	if a.Outcome == client.Done {
		var response client.IngestResponse
		if err := json.Unmarshal(a.Body, &response); err != nil {
			a.Outcome, a.Err = client.Unknown, fmt.Errorf("response: %w", err)
		} else if len(response.Events) != want {
			a.Outcome, a.Err = client.Unknown, fmt.Errorf("response names %d events of %d: %.200s", len(response.Events), want, a.Body)
		}
		op.Index, op.Acks = response.Index, response.Events
	}

	rec.complete(op, a)
	if a.Outcome == client.Done {
		rec.env.acked(want)
	}
	return a
}
