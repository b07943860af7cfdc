package factory

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"penstock/emit/sink"
	"penstock/emit/sink/sinktest"
	"penstock/emit/target"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/internal/testkit/bubble"
	"penstock/internal/vfs/errfs"
	"penstock/internal/vfs/memfs"
	"penstock/internal/vnet"
)

// panicRecord is what a node learns of its sinks' panics.
type panicRecord struct {
	prometheus.Counter
	count atomic.Int64
	log   bytes.Buffer
}

func (r *panicRecord) Inc() { r.count.Add(1) }

func (r *panicRecord) panics() *Panics {
	return NewPanics(r, slog.New(slog.NewTextHandler(&r.log, nil)))
}

// planted is a bug that strikes at one place until it is fixed.
type planted struct {
	place string
	fixed atomic.Bool
}

const panicText = "card number 4111"

func (p *planted) pass(place string) {
	if place == p.place && !p.fixed.Load() {
		panic(panicText)
	}
}

// buggySink is a plugin's or a queue's sink, and also standard output and a store of secrets.
type buggySink struct{ bug *planted }

func (s buggySink) Open(spec.Emitter, Sender) (sink.Sink, error) { return s, nil }
func (s buggySink) Close() error                                 { return nil }
func (s buggySink) JoinsBatches() bool                           { return true }

func (s buggySink) Deliver(context.Context, *sink.Batch) sink.Result {
	s.bug.pass("deliver")
	return sink.Result{OK: true}
}

func (s buggySink) Write(p []byte) (int, error) {
	s.bug.pass("stdout")
	return len(p), nil
}

func (s buggySink) Read(context.Context, string) (string, error) {
	s.bug.pass("secret")
	return "value", nil
}

// buggyNetwork passes its bug in each of the goroutines that net/http starts.
type buggyNetwork struct {
	vnet.Network
	bug *planted
}

func (n buggyNetwork) Dial(ctx context.Context, d *net.Dialer, addr string) (net.Conn, error) {
	n.bug.pass("dial")
	c, err := n.Network.Dial(ctx, d, addr)
	return buggyConn{c, n.bug}, err
}

type buggyConn struct {
	net.Conn
	bug *planted
}

func (c buggyConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 {
		c.bug.pass("response")
	}
	return n, err
}

// Write spares the first part of a request, which net/http writes without calling the sink's code.
func (c buggyConn) Write(p []byte) (int, error) {
	if !bytes.HasPrefix(p, []byte("POST")) {
		c.bug.pass("body")
	}
	return c.Conn.Write(p)
}

func TestAPanicInASinkFailsOnlyItsAttempt(t *testing.T) {
	for place, kind := range map[string]string{
		"deliver":  spec.KindPlugin,
		"stdout":   spec.KindStdout,
		"disk":     spec.KindFile,
		"secret":   spec.KindWebhook,
		"dial":     spec.KindWebhook,
		"body":     spec.KindWebhook,
		"response": spec.KindWebhook,
	} {
		bubble.Run(t, place, func(t *testing.T) {
			bug, record := &planted{place: place}, new(panicRecord)
			fsys := errfs.Wrap(memfs.New(), func(op errfs.Op) error {
				if op.Kind == errfs.Write {
					bug.pass("disk")
				}
				return nil
			})
			destination := bubble.Server(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				_, _ = io.Copy(io.Discard, r.Body)
			}))

			// With one connection and one turn for transforms, the second attempt needs whatever the first has held.
			s, err := NewSink(spec.Emitter{
				Name:        "crm",
				Kind:        kind,
				Concurrency: 1,
				Transform:   "data",
				Plugin:      new(spec.Plugin),
				File:        &spec.File{Directory: "out"},
				Webhook:     &spec.Webhook{URL: destination.URL, Headers: map[string]string{"X-Key": "${env:KEY}"}},
			}, Deps{
				Panics:  record.panics(),
				Plugins: buggySink{bug},
				Stdout:  buggySink{bug},
				Secrets: buggySink{bug},
				DataDir: "/data",
				FS:      fsys,
				Network: buggyNetwork{bubble.Network(t), bug},
			})
			require.NoError(t, err)
			defer s.Close()
			batch := sinktest.Batch("b", `"`+strings.Repeat("x", 64<<10)+`"`)

			result := s.Deliver(t.Context(), batch)
			require.Contains(t, result.Reason, sink.ErrPanicked.Error())
			require.Equal(t, sink.Result{Class: delivery.ClassTransient, Reason: result.Reason}, result, "it may have been sent")
			require.EqualValues(t, 1, record.count.Load())
			require.Contains(t, record.log.String(), "emitter=crm")
			require.Contains(t, record.log.String(), "(*planted).pass")
			require.NotContains(t, record.log.String()+result.Reason, panicText)

			bug.fixed.Store(true)
			require.True(t, s.Deliver(t.Context(), batch).OK)
		})
	}
}

func TestAPanicInATrialFailsOnlyThatTrial(t *testing.T) {
	e := spec.Emitter{Kind: spec.KindWebhook, Concurrency: 1, Webhook: &spec.Webhook{URL: "http://crm.example/${env:KEY}"}}
	deps := Deps{Panics: new(panicRecord).panics(), Secrets: buggySink{&planted{place: "secret"}}}

	require.Equal(t, sink.Panicked, Try(t.Context(), e, deps, TestEvent("id", "", nil)))
}

// buggyPostponer panics where it would append to the log.
type buggyPostponer struct{ Postponer }

func (buggyPostponer) Order(Sender) spec.Order { return spec.OrderNone }
func (buggyPostponer) Now() int64              { return 0 }

func (buggyPostponer) Postpone(context.Context, string, Sender, *sink.Batch, int64) sink.Result {
	panic(panicText)
}

func TestAPanicWhileAppendingToTheLogIsNotRecovered(t *testing.T) {
	deps := Deps{
		Panics:    new(panicRecord).panics(),
		Stdout:    io.Discard,
		Queue:     func(spec.Emitter, Sender) sink.Sink { return buggySink{&planted{place: "deliver"}} },
		Postponer: buggyPostponer{},
	}
	replay := sinktest.Batch("b", "1")
	replay.Replay = true

	for _, e := range []spec.Emitter{{Kind: spec.KindQueue}, {Kind: spec.KindStdout, Delay: spec.Duration(time.Hour)}} {
		s, err := NewSink(e, deps)
		require.NoError(t, err)

		permit, _ := target.New(s, unleased{}, target.Config{Emitter: e}).Admit(time.Now(), target.Request{Kind: target.Manual})
		require.PanicsWithValue(t, panicText, func() { permit.Send(t.Context(), replay) }, e.Kind)
	}
}

func TestARecoveringSinkStillJoinsBatches(t *testing.T) {
	deps := Deps{Panics: new(panicRecord).panics(), Plugins: buggySink{}}
	s, err := NewSink(spec.Emitter{Kind: spec.KindPlugin, Plugin: new(spec.Plugin)}, deps)
	require.NoError(t, err)

	require.True(t, target.New(s, unleased{}, target.Config{}).JoinsBatches())
}

func TestEveryPanicIsCountedButFewAreLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		record := new(panicRecord)
		deps := Deps{Panics: record.panics(), Plugins: buggySink{}} // It follows a nil pointer.
		attempt := func() {
			s, err := NewSink(spec.Emitter{Kind: spec.KindPlugin, Plugin: new(spec.Plugin)}, deps)
			require.NoError(t, err)
			require.Equal(t, sink.Panicked, s.Deliver(t.Context(), nil))
		}

		for range 100 {
			attempt()
		}
		require.EqualValues(t, 100, record.count.Load())
		require.Equal(t, stackBurst, strings.Count(record.log.String(), "nil pointer dereference"))

		time.Sleep(stackInterval)
		attempt()
		attempt()
		require.Equal(t, stackBurst+1, strings.Count(record.log.String(), "nil pointer dereference"))
	})
}
