package load

import (
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

// Result holds the measurements of a run. Each event is counted exactly once:
//
//	events = accepted + duplicates + rejected + unknown + not_sent
type Result struct {
	Channel     string  `json:"channel"`
	Payload     string  `json:"payload"`
	Size        int     `json:"size_bytes"`
	Batch       int     `json:"batch"`
	Connections int     `json:"connections"`
	InFlight    int     `json:"in_flight"`
	Rate        float64 `json:"rate"` // events per second asked for; 0 is a closed loop
	tally

	Seconds         float64 `json:"seconds"`
	EventsPerSecond float64 `json:"events_per_second"` // accepted

	// Latency counts from when a request was sent (closed loop) or due (open loop). Service, set in an open
	// loop, counts from when it was sent. Both cover only responses with status 200.
	Latency Latency  `json:"latency_ms"`
	Service *Latency `json:"service_ms,omitempty"`
	// Corrected means that Latency is free of coordinated omission.
	Corrected bool `json:"corrected"`

	// ClientCPU is this process's user and system time during the run. ServerCPU is the same for the nodes,
	// if all their metrics were available.
	ClientCPU float64  `json:"client_cpu_seconds"`
	ServerCPU *float64 `json:"server_cpu_seconds,omitempty"`

	latency, service *hdrhistogram.Histogram
}

// tally counts requests and events.
type tally struct {
	Requests   int64 `json:"requests"`
	Succeeded  int64 `json:"succeeded"` // requests with a 200
	Events     int64 `json:"events"`
	Accepted   int64 `json:"accepted"`
	Duplicates int64 `json:"duplicates"`
	Poisoned   int64 `json:"poisoned"` // of the accepted
	Rejected   int64 `json:"rejected"` // certainly not committed
	Unknown    int64 `json:"unknown"`  // may be committed or not
	NotSent    int64 `json:"not_sent"`
	BytesSent  int64 `json:"bytes_sent"`
	// Faults counts failed requests by cause. Causes beyond maxFaults are counted as "other".
	Faults map[string]int64 `json:"faults"`
}

const maxFaults = 20

func newTally() tally { return tally{Faults: map[string]int64{}} }

func (t *tally) fault(err error) { t.count(faultText(err), 1) }

func (t *tally) count(text string, n int64) {
	if _, known := t.Faults[text]; !known && len(t.Faults) >= maxFaults {
		text = "other"
	}
	t.Faults[text] += n
}

// faultText strips connection-specific details from an error.
func faultText(err error) string {
	if n, ok := err.(*net.OpError); ok {
		err = fmt.Errorf("%s: %w", n.Op, n.Err)
	}
	return fmt.Sprintf("%.200s", err)
}

// kindOf returns the last part of a problem's type.
func kindOf(problemType string) string {
	if problemType == "" {
		return "(no problem document)"
	}
	return problemType[strings.LastIndexByte(problemType, ':')+1:]
}

// Latency is a distribution, in milliseconds.
type Latency struct {
	Min  float64 `json:"min"`
	Mean float64 `json:"mean"`
	P50  float64 `json:"p50"`
	P90  float64 `json:"p90"`
	P99  float64 `json:"p99"`
	P999 float64 `json:"p999"`
	Max  float64 `json:"max"`
}

func latencyOf(h *hdrhistogram.Histogram) Latency {
	ms := func(us int64) float64 { return float64(us) / 1000 }
	if h.TotalCount() == 0 {
		return Latency{}
	}
	return Latency{
		Min:  ms(h.Min()),
		Mean: h.Mean() / 1000,
		P50:  ms(h.ValueAtQuantile(50)),
		P90:  ms(h.ValueAtQuantile(90)),
		P99:  ms(h.ValueAtQuantile(99)),
		P999: ms(h.ValueAtQuantile(99.9)),
		Max:  ms(h.Max()),
	}
}

func newResult(cfg Config) *Result {
	r := &Result{
		Channel:     cfg.Channel,
		Payload:     cfg.Payload,
		Size:        cfg.Size,
		Batch:       cfg.Batch,
		Connections: cfg.Connections,
		InFlight:    cfg.InFlight,
		Rate:        cfg.Rate,
		Corrected:   cfg.Rate > 0,
		tally:       newTally(),
		latency:     newHistogram(),
	}
	if cfg.Rate > 0 {
		r.service = newHistogram()
	}
	return r
}

func (r *Result) merge(t *tally, latency, service *hdrhistogram.Histogram) {
	r.Requests += t.Requests
	r.Succeeded += t.Succeeded
	r.Events += t.Events
	r.Accepted += t.Accepted
	r.Duplicates += t.Duplicates
	r.Poisoned += t.Poisoned
	r.Rejected += t.Rejected
	r.Unknown += t.Unknown
	r.NotSent += t.NotSent
	r.BytesSent += t.BytesSent
	for text, n := range t.Faults {
		r.count(text, n)
	}

	r.latency.Merge(latency)
	if service != nil {
		r.service.Merge(service)
	}
}

func (r *Result) finish(took time.Duration, cpu float64) {
	r.Seconds = took.Seconds()
	r.ClientCPU = cpu
	r.EventsPerSecond = float64(r.Accepted) / max(r.Seconds, 1e-9)
	r.Latency = latencyOf(r.latency)
	if r.service != nil {
		s := latencyOf(r.service)
		r.Service = &s
	}
}

// Failed reports whether any event was rejected, not sent, or has an unknown outcome.
func (r *Result) Failed() bool { return r.Rejected+r.Unknown+r.NotSent > 0 }

// Per100k returns CPU seconds for 100 000 accepted events.
func (r *Result) Per100k(cpu float64) float64 { return cpu / max(float64(r.Accepted), 1) * 1e5 }
