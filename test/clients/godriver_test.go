package clients

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"math"
	"net/http"
	"os"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"penstock/client"
	"penstock/client/apitype"
)

// goDriverArgument makes the test binary the driver of the Go client.
const goDriverArgument = "drive"

func TestMain(m *testing.M) {
	if len(os.Args) < 2 || os.Args[1] != goDriverArgument {
		os.Exit(m.Run())
	}
	var d goDriver
	for in := json.NewDecoder(os.Stdin); ; {
		var c command
		if in.Decode(&c) != nil {
			return
		}
		r := report{Kind: "returned"}
		if err := d.obey(c, &r); err != nil {
			r.Error = err.Error()
		}
		d.print(r)
	}
}

type goDriver struct {
	producer *client.Producer
	cancel   func()
	printing sync.Mutex
}

func (d *goDriver) print(r report) {
	d.printing.Lock()
	defer d.printing.Unlock()
	_ = json.NewEncoder(os.Stdout).Encode(r) // the test notices
}

func milliseconds(n int) time.Duration { return time.Duration(n) * time.Millisecond }

func contextOf(c command) (context.Context, func()) {
	if c.TimeoutMS > 0 {
		return context.WithTimeout(context.Background(), milliseconds(c.TimeoutMS))
	}
	return context.WithCancel(context.Background())
}

func (d *goDriver) obey(c command, r *report) (err error) {
	switch c.Op {
	case "open":
		return d.open(c)
	case "enqueue":
		d.enqueue(c)
	case "cancel":
		d.cancel()
	case "cancel-event":
		ctx, cancel := contextOf(c)
		defer cancel()
		r.Statuses, err = d.producer.Cancel(ctx, apitype.CancelRequest{Source: c.Source, ID: c.ID, IdempotencyKey: c.IdempotencyKey})
	case "close":
		ctx, cancel := contextOf(c)
		defer cancel()
		return d.producer.Close(ctx)
	case "verify":
		r.Deliveries, err = verifyInGo(c)
	case "heap":
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		live := int(stats.HeapAlloc)
		r.Heap = &live
	}
	return err
}

func (d *goDriver) open(c command) error {
	cfg := client.Config{Addresses: c.Addresses, Token: c.Token, Timeout: milliseconds(c.TimeoutMS)}
	if c.CA != "" {
		cfg.TLS = &tls.Config{RootCAs: x509.NewCertPool()}
		cfg.TLS.RootCAs.AppendCertsFromPEM([]byte(c.CA))
	}
	cluster, err := client.New(cfg)
	if err != nil {
		return err
	}
	d.producer = cluster.Producer(c.Channel, source, client.ProducerOptions{
		MaxEvents: c.MaxEvents,
		MaxBytes:  c.MaxBytes,
		RetryFor:  milliseconds(c.RetryForMS),
		OnRetry:   func(err error) { d.print(report{Kind: "retry", Error: err.Error()}) },
	})
	return nil
}

func (d *goDriver) enqueue(c command) {
	e := client.Event{
		ID:          c.ID,
		Type:        c.Type,
		Key:         c.Key,
		Subject:     c.Subject,
		Schema:      c.Schema,
		ContentType: c.ContentType,
		Time:        c.Time,
		Extensions:  c.Extensions,
		Data:        c.Data,
	}
	switch {
	case c.Bytes != nil:
		e.Data = c.Bytes
	case c.Pad > 0:
		e.Data = strings.Repeat("x", c.Pad)
	case c.Unencodable:
		e.Data = math.NaN()
	}
	ctx, cancel := contextOf(c)
	if c.Cancellable {
		d.cancel = cancel
	}
	future, n := d.producer.Enqueue(ctx, e), c.N
	go func() {
		defer cancel()
		receipt, err := future.Wait()
		r := report{Kind: "outcome", N: n, ID: receipt.ID, Position: receipt.Position.String(), Duplicate: receipt.Duplicate, Poisoned: receipt.Poisoned}
		switch sure := errors.As(err, new(*client.NotCommittedError)); {
		case err == nil:
			r.Outcome = committed
		case sure && !client.Unknown(err):
			r.Outcome, r.Error = notCommitted, err.Error()
		case !sure && client.Unknown(err):
			r.Outcome, r.Error = unknown, err.Error()
		}
		if p, ok := client.AsProblem(err); ok {
			r.Status = p.Status
		}
		d.print(r)
	}()
}

func verifyInGo(c command) (out []delivery, err error) {
	v, err := client.NewVerifier(client.VerifierConfig{
		Secrets:        c.Secrets,
		Tolerance:      milliseconds(c.TimeoutMS),
		MaxBytes:       int64(c.MaxBytes),
		StructuredOnly: c.StructuredOnly,
	})
	if err != nil {
		return nil, err
	}
	header := http.Header{}
	for name, value := range c.Headers {
		header.Set(name, value)
	}
	events, err := v.Verify(header, c.Bytes)
	for _, e := range events {
		d := delivery{ID: e.ID, Source: e.Source, Type: e.Type, Mark: e.Mark, Attributes: e.Attributes, AttributesSigned: e.AttributesSigned}
		contentType := e.Attributes["datacontenttype"]
		if (contentType != "" && !strings.Contains(contentType, "json")) || json.Unmarshal(e.Data, &d.JSON) != nil {
			d.Bytes = e.Data
		}
		out = append(out, d)
	}
	return out, err
}
