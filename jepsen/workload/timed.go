package workload

import (
	"context"
	"fmt"
	"net/url"
	"path/filepath"
	"sync"
	"time"

	"penstock/jepsen/check"
	"penstock/jepsen/client"
	"penstock/jepsen/destination"
	"penstock/jepsen/history"
)

// Timed is the channel whose dedup window and retry budget end during the run. It is no part of other runs.
const Timed = "timed"

// TimedHook is its emitter. The destination rejects the events whose ids begin with "doomed", and takes all
// others, so that it never seems to be down as a whole.
const TimedHook = "timed-hook"

const (
	// TimedBackoff is the fixed time between two attempts of the emitter.
	TimedBackoff       = time.Second
	newIDInterval      = 400 * time.Millisecond // between two new ids
	rejectOneIn        = 20                     // one id in this many is rejected, so the breaker mostly stays closed
	letterPollInterval = 500 * time.Millisecond // between two looks at the dead letters
	headStart          = 300 * time.Millisecond // of the resend before the window's end; it may take a second try
)

// TimedSpec returns the spec of Timed: its window, and the ttl of its retries.
func TimedSpec(base string, window, ttl time.Duration) map[string]string {
	retry := fmt.Sprintf(`{"ttl":%q,"max_attempts":0,"backoff":{"min":%q,"max":%q,"jitter":0}}`, ttl, TimedBackoff, TimedBackoff)
	return map[string]string{Timed: channel(Timed, "none", window.String(), "0s", hook(func(string) string { return base }, TimedHook, one, retry))}
}

// SplitAttempts divides attempts into those of one emitter and all others.
func SplitAttempts(all []destination.Attempt, emitter string) (own, others []destination.Attempt) {
	for _, a := range all {
		if a.Emitter == emitter {
			own = append(own, a)
		} else {
			others = append(others, a)
		}
	}
	return own, others
}

// Resender writes events to Timed and sends each id twice more: just before its window ends, when it must be a
// duplicate, and after it is forgotten, when it must be new.
type Resender struct {
	env    *Env
	window time.Duration
	out    *history.Writer[history.Op]
}

// NewResender opens its history.
func NewResender(env *Env, window time.Duration) (*Resender, error) {
	out, err := history.Create[history.Op](filepath.Join(env.Dir, "resends.jsonl"))
	return &Resender{env, window, out}, err
}

// Run writes until stop is done. It returns only errors from writing the history.
func (r *Resender) Run(stop context.Context) error {
	var ids sync.WaitGroup
	for n := 1; stop.Err() == nil; n++ {
		ids.Go(func() { r.follow(stop, n) })
		pause(stop, newIDInterval)
	}
	ids.Wait()
	return r.out.Close()
}

// follow sends one id three times, a doomed one twice. Each id is a client of its own.
func (r *Resender) follow(stop context.Context, n int) {
	name := fmt.Sprintf("again-%d", n)
	rec := &recorder{env: r.env, name: name, out: r.out, random: r.env.random(name)}
	id := name
	if n%rejectOneIn == 0 {
		id = fmt.Sprintf("doomed-%d", n)
	}

	began := time.Now()
	if !r.send(stop, rec, id) {
		return // it is unknown whether and when the event was accepted
	}
	acked := time.Now()

	last := began.Add(r.window - check.Tolerance(r.window))
	pause(stop, time.Until(last)-headStart)
	for time.Now().Before(last) && stop.Err() == nil && !r.send(stop, rec, id) {
		pause(stop, 50*time.Millisecond)
	}

	if id != name {
		return // a third send would create another rejected event
	}

	pause(stop, time.Until(acked.Add(check.Forgotten(r.window)+headStart)))
	for stop.Err() == nil && !r.send(stop, rec, id) {
		pause(stop, 500*time.Millisecond)
	}
}

func (r *Resender) send(ctx context.Context, rec *recorder, id string) bool {
	c := r.env.Clients[rec.random.IntN(len(r.env.Clients))]
	body := fmt.Appendf(nil, `[{"specversion":"1.0","id":%q,"source":"/jepsen/%s","type":"jepsen.event"}]`, id, rec.name)
	op := rec.invoke(history.Op{F: history.Resend, Node: c.Node, Channel: Timed, IDs: []string{id}})
	return send(ctx, rec, c, op, nil, body, 1).Outcome == client.Done
}

// LetterWatch notes when each dead letter of Timed is listed for the first time.
type LetterWatch struct {
	rec   *recorder
	admin []*client.Client
}

// NewLetterWatch opens its history. The admin clients must be able to reach the operator routes.
func NewLetterWatch(env *Env, admin []*client.Client) (*LetterWatch, error) {
	rec, err := env.recorder("letters-" + Timed)
	return &LetterWatch{rec, admin}, err
}

// Run looks until stop is done. It returns only errors from writing the history.
func (l *LetterWatch) Run(stop context.Context) error {
	known := map[string]bool{}
	at := 0
	for ; stop.Err() == nil; pause(stop, letterPollInterval) {
		c := l.admin[at%len(l.admin)]
		op := l.rec.invoke(history.Op{F: history.DeadLetters, Node: c.Node, Channel: Timed})
		list, err := c.AllDeadLetters(stop, url.Values{"channel": {Timed}})

		for _, d := range list {
			if err == nil && !known[d.Position] {
				known[d.Position] = true
				op.Seen = append(op.Seen, history.Seen{ID: d.ID, Position: d.Position})
			}
		}

		response := client.Response{Outcome: client.Done}
		if err != nil {
			response = client.Response{Err: err}
			at++
		}
		l.rec.complete(op, response)
	}
	return l.rec.out.Close()
}
