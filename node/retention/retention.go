// Package retention keeps the log of a node within its bounds while what holds it is little: it carries old needed events so
// that the log behind them can go (DESIGN 4.8), lets what is only kept go when the node is short of room, and then takes the
// snapshots that log must lie behind before it may go.
//
// The order of yielding, when the log is past three quarters of wal.max_bytes or its file system below the low-water mark:
//
//  1. what retention.keep holds, oldest first;
//  2. needed events are carried also where it is less worth it;
//  3. at the bound, or below the mark, new events are refused with 507 (node/api). Outcomes and what Raft needs go on.
//
// Raft keeps the last entries, and the log the stretch from the older of two snapshots on. Once all is delivered and nothing new is taken, entries
// that change nothing are appended to move both on: else a few large ones would hold the log at its bound for ever.
//
// It owns one goroutine's worth of decisions and no state that matters: everything it does is a command that the state machine
// may ignore. It promises to carry only while this node leads, at no more than a tenth of what is written (and a little, when
// nothing is), and never to let go of what is needed: the floor sees to that.
package retention

import (
	"context"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/node/logread"
	"penstock/wal"
)

// Cluster is what this package needs of the cluster.
type Cluster interface {
	Propose(ctx context.Context, command []byte) ([]byte, error)
	IsLeader() bool
	// LogMayGo is the index below which the log may go but for what is needed or kept.
	LogMayGo() uint64
	TakeSnapshot() error
}

// Log is what this package needs of the log.
type Log interface{ Stats() wal.Stats }

// LogKeeper looks after the log. All fields but Registerer are required.
type LogKeeper struct {
	Machine      *fsm.Machine
	Reader       *logread.Reader
	Cluster      Cluster
	Log          Log
	SegmentBytes int64
	Trailing     uint64 // entries that Raft keeps at the end of the log, whatever their size
	Logger       *slog.Logger

	// Owned by Run.
	pass       uint64 // carry all that holds the floor below it; 0: nothing to do
	accepted   uint64 // bytes accepted at the last look
	budget     int64  // bytes that may be carried now
	yieldedAt  time.Time
	snapshotAt time.Time
	failing    bool
	metrics    *Metrics
}

const (
	every        = time.Second
	releaseEvery = 50 * time.Millisecond
	// worth: a pass begins when at most a quarter of what it frees must be carried; half when room is short.
	worth, worthShort = 4, 2
	// share is the part of what is accepted that may be carried, spare what may be in a second besides.
	share             = 10
	spare, spareShort = 1 << 20, 16 << 20
	budgetMost        = 16 << 20
	// yieldEvery lets what yielded go before more does.
	yieldEvery    = 5 * time.Second
	snapshotEvery = 15 * time.Second
	proposeWithin = 10 * time.Second
	// pushMost bounds the entries that change nothing, in snapshotEvery.
	pushMost = 256
)

// Metrics are those of a Keeper.
type Metrics struct {
	carried, carriedBytes, yields prometheus.Counter
}

// NewMetrics registers the metrics penstock_retention_*.
func NewMetrics(r prometheus.Registerer, m *fsm.Machine) *Metrics {
	x := &Metrics{
		carried: prometheus.NewCounter(prometheus.CounterOpts{Name: "penstock_retention_carried_total",
			Help: "Events written again at the end of the log by this node as leader, so that older log can be deleted."}),
		carriedBytes: prometheus.NewCounter(prometheus.CounterOpts{Name: "penstock_retention_carried_bytes_total",
			Help: "Size of the carried events, before compression."}),
		yields: prometheus.NewCounter(prometheus.CounterOpts{Name: "penstock_retention_yields_total",
			Help: "Times events were deleted before the end of retention.keep, because space was short."}),
	}
	live := prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "penstock_retention_carried_events",
		Help: "Events now carried: still needed, and older than the rest of the log."}, func() float64 { return float64(m.CarriedTotal().Events) })
	r.MustRegister(x.carried, x.carriedBytes, x.yields, live)
	return x
}

// Use sets where the keeper counts what it does; without it nothing is counted.
func (k *LogKeeper) Use(m *Metrics) { k.metrics = m }

// Run looks after the log until ctx ends.
func (k *LogKeeper) Run(ctx context.Context) {
	tick := time.NewTicker(every)
	defer tick.Stop()
	release := time.NewTicker(releaseEvery)
	defer release.Stop()
	for {
		select {
		case <-tick.C:
		case <-release.C:
			k.release(ctx)
			continue
		case <-ctx.Done():
			return
		}
		if err := k.Round(ctx); err != nil && ctx.Err() == nil {
			if !k.failing {
				k.Logger.Warn("log is not kept within its bounds for now", "error", err)
			}
			k.failing = true
		} else {
			k.failing = false
		}
	}
}

// release raises the horizon as soon as a segment's worth of log is neither needed nor kept. The state
// machine does that itself, but only once a second, and a busy log fills many small segments in a second.
func (k *LogKeeper) release(ctx context.Context) {
	if !k.Cluster.IsLeader() {
		return
	}
	floor := k.Machine.Floor() // first, so that Kept has seen every entry below it
	free := min(floor, k.Machine.Kept())
	// Every entry leaves the floor just above the horizon, this one included. That alone is no reason.
	if k.span(k.Log.Stats(), k.Machine.Horizon()+1, free) >= k.SegmentBytes {
		_, _ = k.propose(ctx, command.Yield{Index: free}) // on failure, the next second releases it
	}
}

// Round is one look, a second after the one before.
func (k *LogKeeper) Round(ctx context.Context) error {
	stats := k.Log.Stats()
	short := stats.LowWater || stats.MaxBytes > 0 && stats.RetainedBytes >= stats.MaxBytes/4*3
	k.earn(short)
	if short {
		if err := k.makeRoom(ctx, stats); err != nil {
			return err
		}
	}
	if !k.Cluster.IsLeader() {
		k.pass = 0
		return nil
	}
	if k.pass == 0 {
		k.pass = k.target(stats, short)
	}
	if k.pass == 0 {
		return nil
	}
	return k.carry(ctx)
}

// earn adds what may be carried since the last look.
func (k *LogKeeper) earn(short bool) {
	total := uint64(0)
	for _, c := range k.Machine.Channels() {
		total += c.Bytes
	}
	extra := int64(spare)
	if short {
		extra = spareShort
	}
	if k.accepted > 0 && total > k.accepted { // a channel that was deleted takes its bytes along
		extra += int64(total-k.accepted) / share
	}
	k.accepted = total
	k.budget = min(k.budget+extra, budgetMost)
}

// makeRoom lets what is only kept go, and takes the snapshots that log must lie behind: without new events none would be due.
func (k *LogKeeper) makeRoom(ctx context.Context, stats wal.Stats) error {
	floor, horizon := k.Machine.Floor(), k.Machine.Horizon()
	if to := min(middle(stats), floor); to > horizon && time.Since(k.yieldedAt) >= yieldEvery {
		if _, err := k.propose(ctx, command.Yield{Index: to}); err != nil {
			return err
		}
		k.yieldedAt = time.Now()
		if k.metrics != nil {
			k.metrics.yields.Inc()
		}
		k.Logger.Warn("short of room for the log: kept events go early", "from", horizon, "to", to, "retained", stats.RetainedBytes, "low", stats.LowWater)
	}
	if !k.held(stats) || time.Since(k.snapshotAt) < snapshotEvery {
		return nil
	}
	k.snapshotAt = time.Now()
	if err := k.Cluster.TakeSnapshot(); err != nil {
		return err
	}
	if stats = k.Log.Stats(); stats.Segments < 2 || !full(stats) || !k.held(stats) {
		return nil
	}
	return k.push(ctx, stats)
}

// full tells whether new events are refused for want of room (node/api).
func full(s wal.Stats) bool { return s.LowWater || s.MaxBytes > 0 && s.RetainedBytes >= s.MaxBytes }

// held tells whether a segment or more is held by nothing but Raft and the snapshots.
func (k *LogKeeper) held(s wal.Stats) bool {
	behind := max(min(k.Cluster.LogMayGo(), s.Allowed+1), s.First)
	return k.span(s, behind, k.wanted()) >= k.SegmentBytes
}

// wanted is the index below which nothing is needed or kept.
func (k *LogKeeper) wanted() uint64 { return min(k.Machine.Floor(), k.Machine.Horizon()) }

// push appends as many entries as it takes for Raft to keep none of those below wanted, one at least so that there is something new, and takes the
// snapshot that lets go of them.
func (k *LogKeeper) push(ctx context.Context, s wal.Stats) error {
	end := k.wanted() + k.Trailing
	for range min(max(end, s.Last+1)-s.Last, pushMost) {
		if _, err := k.propose(ctx, command.Yield{}); err != nil {
			return err
		}
	}
	return k.Cluster.TakeSnapshot()
}

// middle is the index with half of the log before it.
func middle(s wal.Stats) uint64 { return s.First + (s.Last-s.First)/2 }

// span is about how many bytes of the log lie from one index to another.
func (k *LogKeeper) span(s wal.Stats, from, to uint64) int64 {
	if from >= to || s.Last <= s.First {
		return 0
	}
	return int64(float64(s.RetainedBytes) * float64(to-from) / float64(s.Last-s.First+1))
}

// target is the index up to which the log could go if what holds it were carried, when that is worth it; else 0.
func (k *LogKeeper) target(stats wal.Stats, short bool) uint64 {
	limit := min(k.Cluster.LogMayGo(), max(k.Machine.Kept(), k.Machine.Horizon())) // what yielded stays gone
	floor := k.Machine.Floor()
	if floor >= limit {
		return 0
	}
	times := uint64(worth)
	if short {
		times = worthShort
	}
	gain := k.span(stats, max(floor, stats.First), limit)
	if gain < k.SegmentBytes { // nothing would go
		return 0
	}
	needed, total := k.Machine.NeededEstimate(limit)
	if needed*times > max(total, uint64(gain)) {
		return 0
	}
	k.Logger.Info("old events are carried so that log can go", "floor", floor, "to", limit, "bytes_about", needed, "frees_about", gain)
	return limit
}

func (k *LogKeeper) propose(ctx context.Context, c command.Command) (command.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, proposeWithin)
	defer cancel()
	answer, err := k.Cluster.Propose(ctx, command.Encode(c))
	if err != nil {
		return 0, err
	}
	res, err := command.DecodePlainResult(answer)
	return res.Status, err
}
