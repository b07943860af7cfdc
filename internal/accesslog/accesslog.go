// Package accesslog records logins, searches of payloads and producers' cancellations in the node's log, at a bounded rate.
//
// These records are kept out of the audit trail, which is replicated and has a fixed size: any caller could fill it up, and
// a login would need a leader. Each source has its own allowance, so a flood suppresses its own lines first, and the next
// line from that source says how many were suppressed. No request is ever rejected or delayed.
package accesslog

import (
	"context"
	"fmt"
	"log/slog"
	"sync"

	"github.com/hashicorp/golang-lru/v2/simplelru"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"
)

// Kind is the type of an access. It is also a label of the metric.
type Kind string

// The kinds of records.
const (
	Login       Kind = "login"
	FailedLogin Kind = "failed_login"
	Search      Kind = "search"
	Cancel      Kind = "cancel"
)

// Rates are in lines per second, and bursts are in lines.
const (
	sourceRate, sourceBurst = 0.1, 20
	nodeRate, nodeBurst     = 2, 200
	maxSources              = 4096 // only the most recent sources are tracked
)

// Record is one access. No field may hold a credential or a part of a payload.
type Record struct {
	Kind Kind

	// Actor is "" for a caller without a valid credential. All such callers count as one source, whatever their addresses.
	Actor string

	// Channel is "" or the name of an existing channel. It is part of the source, so that a flood of searches in one
	// channel cannot hide the searches in another.
	Channel string
	Remote  string
	Detail  string // cut at 512 characters
}

// Log writes access records. It is safe for concurrent use and starts no goroutine.
type Log struct {
	logger  *slog.Logger
	records *prometheus.CounterVec

	mu      sync.Mutex
	node    *rate.Limiter
	cancels *rate.Limiter // replaces node for cancellations, which are so common that they would hide the other kinds
	sources *simplelru.LRU[source, *allowance]
}

type source struct {
	kind           Kind
	actor, channel string
}

type allowance struct {
	lines      *rate.Limiter
	suppressed int // since the last line
}

// New returns a Log and registers its metric.
func New(logger *slog.Logger, metrics prometheus.Registerer) *Log {
	l := &Log{
		logger:  logger,
		node:    rate.NewLimiter(nodeRate, nodeBurst),
		cancels: rate.NewLimiter(nodeRate, nodeBurst),
	}
	l.sources, _ = simplelru.NewLRU[source, *allowance](maxSources, nil) // fails only for a size below 1

	l.records = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "penstock_node_access_records_total",
		Help: "Logins, failed logins, searches and cancellations by producers, by whether their line in the log was written or suppressed.",
	}, []string{"kind", "line"})
	for _, kind := range []Kind{Login, FailedLogin, Search, Cancel} {
		l.records.WithLabelValues(string(kind), "written")
		l.records.WithLabelValues(string(kind), "suppressed")
	}
	metrics.MustRegister(l.records)

	return l
}

// Add counts the record, and logs it if the limits allow.
func (l *Log) Add(r Record) {
	suppressed, ok := l.admit(source{r.Kind, r.Actor, r.Channel})
	if !ok {
		l.records.WithLabelValues(string(r.Kind), "suppressed").Inc()
		return
	}

	l.records.WithLabelValues(string(r.Kind), "written").Inc()

	level := slog.LevelInfo
	if r.Kind == FailedLogin {
		level = slog.LevelWarn
	}
	l.logger.Log(context.Background(), level, "access", "kind", r.Kind, "actor", r.Actor, "channel", r.Channel, "remote", r.Remote,
		"detail", fmt.Sprintf("%.512s", r.Detail), "suppressed", suppressed)
}

// admit reports whether the source may write a line, and how many it has lost since its last one.
func (l *Log) admit(s source) (suppressed int, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	a, known := l.sources.Get(s)
	if !known {
		a = &allowance{lines: rate.NewLimiter(sourceRate, sourceBurst)}
		l.sources.Add(s, a)
	}

	shared := l.node
	if s.kind == Cancel {
		shared = l.cancels
	}
	if !a.lines.Allow() || !shared.Allow() {
		a.suppressed++
		return 0, false
	}

	suppressed = a.suppressed
	a.suppressed = 0
	return suppressed, true
}
