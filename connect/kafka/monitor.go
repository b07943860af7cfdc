package kafka

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"penstock/plugin"
)

// monitorInterval is how often the monitor fetches the layout. Tests shorten it.
var monitorInterval = 5 * time.Second

// monitor finds new partitions and unreachable brokers, and publishes the source's progress. It has its own
// goroutine, because the lag matters most while the node calls no Read.
type monitor struct {
	client  *kgo.Client
	cfg     sourceConfig
	cancel  context.CancelFunc
	running sync.WaitGroup

	// These fields are only used by run.
	groupFails  bool
	unavailable int

	mu     sync.Mutex
	acked  map[partition]int64
	layout *layout // nil once Read has taken it
	err    error   // from the last fetch of the layout
}

func startMonitor(client *kgo.Client, cfg sourceConfig, l *layout, committed []*plugin.Offset) *monitor {
	ctx, cancel := context.WithCancel(context.Background())
	m := &monitor{client: client, cfg: cfg, cancel: cancel, acked: map[partition]int64{}}
	m.acknowledge(committed)
	m.running.Go(func() { m.run(ctx, l) })
	return m
}

func (m *monitor) run(ctx context.Context, l *layout) {
	for {
		if l != nil {
			m.reportUnavailable(l)
			m.publish(ctx, l)
		}

		select {
		case <-time.After(monitorInterval):
		case <-ctx.Done():
			return
		}

		var err error
		l, err = fetchLayout(ctx, m.client, m.cfg.Topics)
		m.mu.Lock()
		m.layout, m.err = l, err
		m.mu.Unlock()
	}
}

func (m *monitor) reportUnavailable(l *layout) {
	before := m.unavailable
	m.unavailable = len(l.unavailable)
	plugin.SetGauge("partitions_unavailable", float64(m.unavailable))

	switch {
	case m.unavailable > before:
		slog.Warn("partitions are unavailable; reading the others", "partitions", m.unavailable, "error", l.incomplete())
	case m.unavailable == 0 && before > 0:
		slog.Info("all partitions are available again")
	}
}

// publish updates the gauges and the consumer group's offsets. Only monitoring tools read them, so a failure is just
// logged.
func (m *monitor) publish(ctx context.Context, l *layout) {
	var lag int64
	var offsets kadm.Offsets
	m.mu.Lock()
	for p, b := range l.partitions {
		offset, ok := m.acked[p]
		lag += max(0, b.end-max(offset, b.start))
		if ok {
			offsets.AddOffset(p.topic, p.number, offset, -1)
		}
	}
	m.mu.Unlock()

	plugin.SetGauge("lag_records", float64(lag))
	plugin.SetGauge("partitions", float64(len(l.partitions)))

	if m.cfg.Group == "" || len(offsets) == 0 {
		return
	}
	err := kadm.NewClient(m.client).CommitAllOffsets(ctx, m.cfg.Group, offsets)
	if err != nil && !m.groupFails && ctx.Err() == nil {
		slog.Warn("cannot commit offsets to the consumer group", "group", m.cfg.Group, "error", err)
	}
	m.groupFails = err != nil
}

// newLayout returns the layout fetched since the previous call, if any. It discards one that was taken before since,
// because the source may already have read past its end offsets.
func (m *monitor) newLayout(since time.Time) (*layout, error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	l := m.layout
	m.layout = nil
	if l != nil && l.taken.Before(since) {
		return nil, nil
	}
	return l, m.err
}

func (m *monitor) acknowledge(offsets []*plugin.Offset) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for p, c := range cursorsOf(offsets) {
		m.acked[p] = c.next
	}
}

func (m *monitor) stop() {
	m.cancel()
	m.running.Wait()
}
