package emit

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"penstock/emit/target"
	"penstock/internal/delivery"
)

// Metrics holds the metrics of all emitters on a node. Label values never come from requests.
type Metrics struct {
	attempts      *target.Metrics
	outcomes      *prometheus.CounterVec
	expressions   *prometheus.CounterVec
	latency       *prometheus.HistogramVec
	lag           *prometheus.GaugeVec
	inFlight      *prometheus.GaugeVec
	waiting       *prometheus.GaugeVec
	blocked       *prometheus.GaugeVec
	parked        *prometheus.GaugeVec
	limited       *prometheus.GaugeVec
	pace          *prometheus.GaugeVec
	stuck         *prometheus.GaugeVec
	outOfCapacity *prometheus.GaugeVec
	breaker       *prometheus.GaugeVec
	replays       *prometheus.CounterVec
	proposals     *prometheus.CounterVec
	wakeups       prometheus.Counter

	queued, queueWait, queueOften *prometheus.GaugeVec
	receives                      *prometheus.CounterVec
}

// NewMetrics registers the metrics; reg may be nil.
func NewMetrics(reg prometheus.Registerer) *Metrics {
	labels := []string{"channel", "emitter"}
	gauge := func(name, help string) *prometheus.GaugeVec {
		return prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: name, Help: help}, labels)
	}
	m := &Metrics{
		attempts: target.NewMetrics(reg),
		outcomes: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "penstock_emit_deliveries_total",
			Help: "Finished deliveries with a committed result: delivered, dead, poison, lost, expired; with queues also moved and filtered.",
		}, []string{"channel", "emitter", "outcome"}),
		expressions: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "penstock_emit_filter_errors_total",
			Help: "Events for which the emitter's filter or transform failed, counted when the emitter first reads them, and parks them or makes them poison. A missing or null field is no failure of a filter.",
		}, labels),
		latency: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "penstock_emit_delivery_seconds",
			Help:    "Time from accepting an event to delivering it, with retries but without replays.",
			Buckets: latencyBounds[:],
		}, labels),
		lag:           gauge("penstock_emit_lag_events", "Unresolved deliveries that are not delayed, as counted by the emitter's owner."),
		inFlight:      gauge("penstock_emit_in_flight", "Running attempts."),
		waiting:       gauge("penstock_emit_retries_waiting", "Batches waiting for their next attempt."),
		blocked:       gauge("penstock_emit_blocked", "1 while the emitter is blocked, because the node cannot write dead letters."),
		parked:        gauge("penstock_emit_parked", "Batches with used-up retries that block their order key (on_key_failure: park)."),
		limited:       gauge("penstock_emit_rate_limited", "Batches that wait because their last attempt got a 429 or a Retry-After."),
		pace:          gauge("penstock_emit_pace", "Requests per second to which 429 responses have slowed the whole emitter; 0 if they have not."),
		stuck:         gauge("penstock_emit_oldest_stuck_key_seconds", "The longest time for which a failing batch has been blocking its order key."),
		breaker:       gauge("penstock_emit_breaker_open", "1 while the circuit breaker is open: Penstock only probes the destination."),
		outOfCapacity: gauge("penstock_emit_out_of_capacity", "1 while the emitter reads no further events, because too many failing or delayed ones wait."),
		replays: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "penstock_emit_replays_total",
			Help: "Replays of dead letters with a committed result: delivered, failed, filtered.",
		}, []string{"channel", "emitter", "outcome"}),
		proposals: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "penstock_emit_proposals_total",
			Help: "Proposals with delivery results, by outcome: committed, failed.",
		}, []string{"channel", "emitter", "outcome"}),
		wakeups: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "penstock_emit_wakeups_total",
			Help: "Times that an emitter of this node woke up, for any reason. Idle emitters add nothing.",
		}),

		queued: prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Name: "penstock_emit_queue_events",
			Help: "Pending events of a queue, by state: waiting, leased, delayed.",
		}, []string{"channel", "emitter", "state"}),
		queueWait:  gauge("penstock_emit_queue_oldest_ready_seconds", "The longest time for which an event of a queue has been ready for a worker."),
		queueOften: gauge("penstock_emit_queue_often_received", "Pending events of a queue that were received 100 times or more."),
		receives: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "penstock_emit_queue_leases_total",
			Help: "Leases that a queue has given to workers.",
		}, labels),
	}

	if reg != nil {
		reg.MustRegister(m.wakeups, m.expressions)
		reg.MustRegister(m.queued, m.queueWait, m.queueOften, m.receives)
		reg.MustRegister(m.limited, m.pace, m.stuck, m.outOfCapacity)
		reg.MustRegister(m.outcomes, m.latency, m.lag, m.inFlight, m.waiting, m.blocked, m.parked, m.breaker, m.replays, m.proposals)
	}
	return m
}

// Forget deletes all series of an emitter. Call it when the emitter is removed from its channel.
func (m *Metrics) Forget(channel, emitter string) {
	labels := prometheus.Labels{"channel": channel, "emitter": emitter}
	m.attempts.Forget(channel, emitter)
	m.outcomes.DeletePartialMatch(labels)
	m.proposals.DeletePartialMatch(labels)
	m.replays.DeletePartialMatch(labels)
	m.receives.DeletePartialMatch(labels)
	m.expressions.DeleteLabelValues(channel, emitter)
	m.latency.DeletePartialMatch(labels)
	m.forgetGauges(channel, emitter)
}

// forgetGauges deletes the gauges, because a former owner would export stale values.
func (m *Metrics) forgetGauges(channel, emitter string) {
	// Delete each series by name, because a partial match would visit every queue.
	for _, state := range []string{"waiting", "leased", "delayed"} {
		m.queued.DeleteLabelValues(channel, emitter, state)
	}
	for _, g := range []*prometheus.GaugeVec{
		m.lag, m.limited, m.pace, m.stuck, m.inFlight, m.waiting, m.blocked, m.parked, m.breaker, m.outOfCapacity, m.queueWait, m.queueOften,
	} {
		g.DeleteLabelValues(channel, emitter)
	}
}

// meter is Metrics with the labels of one emitter.
type meter struct {
	m                *Metrics
	channel, emitter string
	latency          prometheus.Observer // looked up once, because every delivery uses it
	slowest          slowestDelivery     // only the Run's goroutine uses it
}

func newMeter(m *Metrics, channel, emitter string) *meter {
	if m == nil {
		m = NewMetrics(nil)
	}

	// Create the counters at zero, because Prometheus does not count a series' first value as an increase.
	for _, outcome := range []delivery.Kind{delivery.Delivered, delivery.Dead, delivery.Poison, delivery.Lost} {
		m.outcomes.WithLabelValues(channel, emitter, outcome.String())
	}
	return &meter{m: m, channel: channel, emitter: emitter, latency: m.latency.WithLabelValues(channel, emitter)}
}

func (m *meter) delivered(deliveries []Delivery, at time.Time) {
	var slowest float64
	for i := range deliveries {
		seconds := time.Duration(max(0, at.UnixNano()-max(deliveries[i].Accepted, deliveries[i].Due))).Seconds()
		m.latency.Observe(seconds)
		slowest = max(slowest, seconds)
	}
	m.slowest.add(at, slowest)
}

func (m *meter) resolved(kind delivery.Kind, deliveries int) {
	m.m.outcomes.WithLabelValues(m.channel, m.emitter, kind.String()).Add(float64(deliveries))
}

func (m *meter) expressionsFailed(events int) {
	m.m.expressions.WithLabelValues(m.channel, m.emitter).Add(float64(events))
}

func (m *meter) proposed(result string) {
	m.m.proposals.WithLabelValues(m.channel, m.emitter, result).Inc()
}

func (m *meter) gauges(inFlight, waiting, parked int, blocked, open bool) {
	m.m.inFlight.WithLabelValues(m.channel, m.emitter).Set(float64(inFlight))
	m.m.waiting.WithLabelValues(m.channel, m.emitter).Set(float64(waiting))
	m.m.parked.WithLabelValues(m.channel, m.emitter).Set(float64(parked))
	m.m.blocked.WithLabelValues(m.channel, m.emitter).Set(asFloat(blocked))
	m.m.breaker.WithLabelValues(m.channel, m.emitter).Set(asFloat(open))
}

func (m *meter) waits(limited int, pace float64, stuck time.Duration, outOfCapacity bool) {
	m.m.outOfCapacity.WithLabelValues(m.channel, m.emitter).Set(asFloat(outOfCapacity))
	m.m.limited.WithLabelValues(m.channel, m.emitter).Set(float64(limited))
	m.m.pace.WithLabelValues(m.channel, m.emitter).Set(pace)
	m.m.stuck.WithLabelValues(m.channel, m.emitter).Set(stuck.Seconds())
}

func (m *meter) wokeUp() { m.m.wakeups.Inc() }

func (m *meter) lag(pending uint64) {
	m.m.lag.WithLabelValues(m.channel, m.emitter).Set(float64(pending))
}

func (m *meter) leased(events int) {
	m.m.receives.WithLabelValues(m.channel, m.emitter).Add(float64(events))
}

func (m *meter) queue(s *QueueStatus, pending uint64) {
	// Create the counter, so that a queue without workers reports a rate of 0.
	m.leased(0)
	waiting, leased, delayed := s.Divide(pending)
	for state, n := range map[string]uint64{"waiting": waiting, "leased": leased, "delayed": delayed} {
		m.m.queued.WithLabelValues(m.channel, m.emitter, state).Set(float64(n))
	}
	m.m.queueWait.WithLabelValues(m.channel, m.emitter).Set(s.ReadyFor.Seconds())
	m.m.queueOften.WithLabelValues(m.channel, m.emitter).Set(float64(s.Often))
}

func (m *meter) stop() { m.m.forgetGauges(m.channel, m.emitter) }

func asFloat(on bool) float64 {
	if on {
		return 1
	}
	return 0
}

// Replayed counts the result of one dead letter's replay. It does nothing if m is nil.
func (m *Metrics) Replayed(channel, emitter string, result ReplayState) {
	if m != nil {
		m.replays.WithLabelValues(channel, emitter, string(result)).Inc()
	}
}
