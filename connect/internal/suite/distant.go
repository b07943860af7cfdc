package suite

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"
)

// RoundTrip is the distance of a Distant sink's server.
const RoundTrip = 80 * time.Millisecond

// Distant is a sink with default settings, whose Config leads through a Proxy with the delay RoundTrip.
type Distant struct {
	Connector string
	Config    Map
	Semantics string
	Order     string
	// Event defaults to the function of that name.
	Event func(n int) Map
}

// distantRun is a cluster with the sink's channel.
type distantRun struct {
	Distant
	*Cluster
	sent int
}

func (d Distant) start(t testing.TB) *distantRun {
	if d.Event == nil {
		d.Event = Event
	}
	r := &distantRun{Distant: d, Cluster: StartCluster(t)}
	r.apply(Map{})
	require.NoError(t, r.Send(r.next(1)))
	r.WaitDelivered(1) // the sink has connected, and has created what it needs
	return r
}

func (r *distantRun) apply(more Map) {
	emitter := r.Emitter(r.Connector, r.Config)
	delete(emitter, "batch")
	delete(emitter, "retry")
	r.Apply(Map{"semantics": r.Semantics, "order": r.Order, "emitters": []Map{emitter.With(more)}})
}

// next returns the next events, which have 50 keys in all.
func (r *distantRun) next(n int) (events []Map) {
	for range n {
		r.sent++
		events = append(events, r.Event(r.sent).With(Map{"partitionkey": fmt.Sprint("k", r.sent%50)}))
	}
	return events
}

func (r *distantRun) emitter(verb string) {
	out, err := r.Run("emitter", verb, channelName+"/out")
	require.NoError(r.t, err, out)
}

// trickle sends events at a steady rate, and returns the time from the last one until all are delivered.
func (r *distantRun) trickle(perSecond int, lasts time.Duration) time.Duration {
	const every = 50 * time.Millisecond
	var requests errgroup.Group
	began := time.Now()
	for at := time.Duration(0); at < lasts; at += every {
		time.Sleep(time.Until(began.Add(at)))
		events := r.next(perSecond / int(time.Second/every))
		requests.Go(func() error { return r.Send(events) })
	}
	require.NoError(r.t, requests.Wait())
	return r.drain()
}

// backlog delivers what an outage leaves at 20 events a second, and returns the time for that. Such a backlog has batches
// of two events, because of the default linger. A limit of two makes the same batches, without the wait.
func (r *distantRun) backlog(outage time.Duration) time.Duration {
	r.emitter("pause")
	r.apply(Map{"batch": Map{"events": 2}})
	var requests errgroup.Group
	requests.SetLimit(16)
	for range int(outage.Seconds()) {
		events := r.next(20)
		requests.Go(func() error { return r.Send(events) })
	}
	require.NoError(r.t, requests.Wait())
	r.apply(Map{})
	r.emitter("resume")
	return r.drain()
}

// drain waits for as long as the sink makes a tenth of its way within the usual patience.
func (r *distantRun) drain() time.Duration {
	began, from := time.Now(), r.WaitDelivered(1).Emitters[0].Delivered
	for tenth := 1; tenth <= 10; tenth++ {
		r.WaitDelivered(from + (r.sent-from)*tenth/10)
	}
	return time.Since(began)
}

// Benchmark reports the seconds by which the sink is behind after 30 s at 200 events/s, and the seconds that it needs for
// the backlog of an hour. Run it once.
func (d Distant) Benchmark(b *testing.B) {
	r := d.start(b)
	b.ReportMetric(r.trickle(200, 30*time.Second).Seconds(), "s-behind")
	b.ReportMetric(r.backlog(time.Hour).Seconds(), "s-for-backlog")
	b.ReportMetric(0, "ns/op")
}

// DrainsInFewAttempts proves without a clock that the sink takes a backlog of 300 batches in joined attempts.
func (d Distant) DrainsInFewAttempts(t *testing.T) {
	r := d.start(t)
	r.backlog(30 * time.Second)
	attempts := r.Sum("penstock_emit_attempts_total")
	require.NotZero(t, attempts)
	require.Less(t, attempts, 100.0)
}
