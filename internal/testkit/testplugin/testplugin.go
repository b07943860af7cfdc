// Package testplugin is a plugin that misbehaves on demand. Test binaries serve it when a host starts them.
package testplugin

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"penstock/plugin"
	"penstock/plugin/pluginv1"
)

// Connector has a sink that follows its Config, and a source that loses every uncommitted record.
var Connector = plugin.Connector{Sink: &sink{}, Source: forgetful{}}

// ServeIfAsked serves Connector under the name "test" and exits, if a host has started this process.
func ServeIfAsked() {
	if os.Getenv(pluginv1.CookieKey) != "" {
		plugin.Serve(map[string]plugin.Connector{"test": Connector})
		os.Exit(0)
	}
}

// Config is the plugin's configuration.
type Config struct {
	// Fault is the misbehaviour at each Deliver. See misbehave.
	Fault     string
	Exactness plugin.Exactness
	WindowMs  uint64
	// Password is rejected, and quoted, if it starts with "wrong".
	Password string
	// Journal is a file that gets a line for each Open, Prepare and delivered event.
	Journal string
}

// Describe declares the configured exactness, whether it is true or not.
func (c Config) Describe(in *plugin.Instance) (*plugin.Description, error) {
	err := in.DecodeConfig(&c)
	return &plugin.Description{Exactness: c.Exactness, DedupWindowMs: c.WindowMs, PreparesSchemas: true}, err
}

// Check tries the password.
func (c Config) Check(_ context.Context, in *plugin.Instance) []*plugin.Finding {
	err := in.DecodeConfig(&c)
	return []*plugin.Finding{plugin.Checked("log in", errors.Join(err, c.logIn()))}
}

func (c Config) logIn() error {
	if strings.HasPrefix(c.Password, "wrong") {
		slog.Warn("rejected", "password", c.Password)
		return plugin.Auth(fmt.Errorf("password %s is rejected", c.Password))
	}
	return nil
}

// note appends a line to the journal, if there is one.
func (c Config) note(words ...any) error {
	if c.Journal == "" {
		return nil
	}

	f, err := os.OpenFile(c.Journal, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintln(f, words...)
	return errors.Join(err, f.Close())
}

type sink struct {
	Config
	seen sync.Map
}

func (s *sink) Open(_ context.Context, in *plugin.Instance) (plugin.Sink, error) {
	err := in.DecodeConfig(&s.Config)
	plugin.SetGauge("pid", float64(os.Getpid()))
	return s, errors.Join(err, s.logIn(), s.note("open"))
}

func (s *sink) Close() error { return nil }

// Prepare rejects a schema that contains the word "narrow".
func (s *sink) Prepare(_ context.Context, v *plugin.SchemaVersion) error {
	if bytes.Contains(v.JsonSchema, []byte("narrow")) {
		return plugin.Permanent(errors.New("the column would lose data"))
	}
	return s.note("prepare:" + v.DataSchema)
}

// Deliver always fails the event with the id "poison", and fails "busy" and "rejected" once.
func (s *sink) Deliver(_ context.Context, batch *plugin.SinkBatch) (results []*plugin.Result, err error) {
	if s.Fault != "" {
		return misbehave(s.Fault, batch), nil
	}

	classes := map[string]plugin.Class{
		"poison":   plugin.ClassPoison,
		"busy":     plugin.ClassTransient,
		"rejected": plugin.ClassPermanent,
	}
	for _, d := range batch.Deliveries {
		_, again := s.seen.Swap(d.Seq, true)
		if class, fails := classes[d.Event.Id]; fails && (!again || class == plugin.ClassPoison) {
			results = append(results, plugin.Failed(class, plugin.WithCode("E42", errors.New("it is "+d.Event.Id))))
			continue
		}
		results = append(results, plugin.Delivered())
		err = errors.Join(err, s.note(d.Event.Id))
	}
	return results, err
}

// misbehave acts out the named fault. Unless the fault is an invalid response, it never returns.
func misbehave(fault string, batch *plugin.SinkBatch) []*plugin.Result {
	switch fault {
	case "no-results":
		return nil
	case "no-status":
		return plugin.All(batch, &plugin.Result{})
	case "huge-response":
		return plugin.All(batch, &plugin.Result{Reason: strings.Repeat("x", 2<<20)})
	case "many-results":
		return slices.Repeat([]*plugin.Result{{}}, 400_000)
	case "bad-gauge":
		plugin.SetGauge("no name", 1)
	case "panic":
		panic("out of luck")
	case "freeze":
		_ = syscall.Kill(os.Getpid(), syscall.SIGSTOP)
	case "flood":
		for {
			slog.Info(strings.Repeat("flood ", 100))
		}
	case "leak":
		for kept := [][]byte{}; len(kept) < 1024; time.Sleep(time.Millisecond) {
			kept = append(kept, bytes.Repeat([]byte{1}, 1<<20))
		}
	}
	select {} // the fault "hang"
}

// forgetful is a source that never returns a record a second time, even if it was not committed.
type forgetful struct{ Config }

func (f forgetful) Open(context.Context, *plugin.OpenSourceRequest) (plugin.Source, error) {
	return f, nil
}
func (forgetful) Ack(context.Context, *plugin.AckRequest) error   { return nil }
func (forgetful) Cleanup(context.Context, *plugin.Instance) error { return nil }
func (forgetful) Close() error                                    { return nil }

func (forgetful) Read(context.Context, *plugin.ReadRequest) (*plugin.SourceBatch, error) {
	return &plugin.SourceBatch{Records: []*plugin.Record{{Event: &plugin.Event{Id: rand.Text()}}}}, nil
}
