package target

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"penstock/internal/delivery"
)

// Metrics counts and times the attempts of all targets on a node.
type Metrics struct {
	attempts *prometheus.CounterVec
	seconds  *prometheus.HistogramVec
}

// NewMetrics registers the metrics; reg may be nil.
func NewMetrics(reg prometheus.Registerer) *Metrics {
	m := &Metrics{
		attempts: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "penstock_emit_attempts_total",
			Help: "Attempts by result: delivered, transient, rate-limited, permanent, auth, poison, cut_off (interrupted, not counted as an attempt); for replays " +
				"and replay jobs replay_delivered, replay_failed.",
		}, []string{"channel", "emitter", "outcome"}),
		seconds: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "penstock_emit_attempt_seconds",
			Help:    "Duration of delivery attempts, successful or not.",
			Buckets: prometheus.ExponentialBuckets(0.001, 4, 8),
		}, []string{"channel", "emitter"}),
	}
	if reg != nil {
		reg.MustRegister(m.attempts, m.seconds)
	}
	return m
}

// Forget deletes all series of an emitter.
func (m *Metrics) Forget(channel, emitter string) {
	labels := prometheus.Labels{"channel": channel, "emitter": emitter}
	m.attempts.DeletePartialMatch(labels)
	m.seconds.DeletePartialMatch(labels)
}

// meter is Metrics with the labels of one emitter.
type meter struct {
	attempts         *prometheus.CounterVec
	channel, emitter string
	// These are looked up once, because every successful attempt uses them.
	successes prometheus.Counter
	seconds   prometheus.Observer
}

func newMeter(cfg Config) meter {
	m := cfg.Metrics
	channel := cfg.Channel
	emitter := cfg.Emitter.Name
	if m == nil {
		m = NewMetrics(nil)
	}

	// Create the counters at zero, because Prometheus does not count a series' first value as an increase.
	for _, outcome := range []string{"transient", "rate-limited", "permanent", "auth", "poison", "cut_off"} {
		m.attempts.WithLabelValues(channel, emitter, outcome)
	}

	return meter{
		attempts:  m.attempts,
		channel:   channel,
		emitter:   emitter,
		successes: m.attempts.WithLabelValues(channel, emitter, "delivered"),
		seconds:   m.seconds.WithLabelValues(channel, emitter),
	}
}

func (m *meter) attempt(outcome string, took time.Duration) {
	attempts := m.successes
	if outcome != "delivered" {
		attempts = m.attempts.WithLabelValues(m.channel, m.emitter, outcome)
	}
	attempts.Inc()
	m.seconds.Observe(took.Seconds())
}

// outcomeOf returns the label of an attempt that got a response or was cut off.
func outcomeOf(kind rules, sent *Sent) string {
	switch {
	case sent.Fate == CutOff && kind.final:
		return delivery.ClassTransient.String()
	case sent.Fate == CutOff:
		return "cut_off"
	case kind.replay && sent.OK:
		return "replay_delivered"
	case kind.replay:
		return "replay_failed"
	case sent.OK:
		return "delivered"
	}
	return sent.Class.String()
}
