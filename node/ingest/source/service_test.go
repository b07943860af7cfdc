package source

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/loop"
	"penstock/internal/spec"
	"penstock/internal/untrusted"
	"penstock/node/ingest"
	"penstock/node/internal/testbed"
	"penstock/plugin/pluginv1"
)

// rig is the cluster, the lease, the ingest and the plugin of one source. The plugin has three records, one per batch.
type rig struct {
	consumer bool // asks for the status
	*testbed.Bed
	t       *testing.T
	service *Service
	expired chan struct{}
	// fault is called before each step of that name, and fails the step with its result.
	fault func(step string) error
	data  []byte // of each record

	mu      sync.Mutex
	next    byte
	skipGap bool // of the last Open
	calls   map[string]int
}

func withRig(t *testing.T, test func(*rig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &rig{Bed: testbed.New(t), t: t, expired: make(chan struct{}), calls: map[string]int{}}
		r.fault = func(string) error { return nil }
		r.put("in")
		r.move("n1")
		r.service = New(Deps{
			NodeID:    "n1",
			Machine:   r.Machine,
			Cluster:   r,
			Lease:     r,
			Ingest:    r,
			Grace:     time.Second,
			Logger:    slog.New(slog.DiscardHandler),
			Supervise: func(fsm.SourceInfo) Supervisor { return r },
		})
		test(r)
	})
}

func (r *rig) put(sources ...string) {
	c := spec.Channel{Name: "c", Semantics: spec.AtLeastOnce, Order: spec.OrderNone}
	for _, name := range sources {
		c.Sources = append(c.Sources, spec.Source{Name: name, Plugin: spec.Plugin{Name: "p"}})
	}
	r.Put(c)
}

func (r *rig) info() fsm.SourceInfo { return r.Machine.Sources()[0] }

func (r *rig) move(node string) {
	r.Commit(command.Assign{Items: []command.Assignment{{EmitterRef: r.info().Ref, Node: node, IfEpoch: r.info().Epoch}}})
}

func healthOf(s apitype.Source) Health {
	return Health{State: s.State, Error: s.Error, Failures: s.Failures, Gauges: s.Gauges}
}

// run runs the source for some time, and returns the channel's status from just before the stop.
func (r *rig) run(d time.Duration) []apitype.Source {
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(r.t.Context())
	defer cancel()
	running.Go(func() { r.service.Run(ctx, r.info()) })
	time.Sleep(d)
	return r.service.Status(ctx, "c", r.consumer)
}

func (r *rig) step(name string) error {
	r.mu.Lock()
	r.calls[name]++
	r.mu.Unlock()
	return r.fault(name)
}

// at calls f before the given step, the first n times.
func (r *rig) at(step string, n int, f func() error) {
	var calls atomic.Int64
	r.fault = func(name string) error {
		if name != step || (n >= 0 && calls.Add(1) > int64(n)) {
			return nil
		}
		return f()
	}
}

func broken() error { return errors.New("broken") }

func (r *rig) Propose(ctx context.Context, cmd []byte) ([]byte, error) {
	if err := r.step("propose"); err != nil {
		return nil, err
	}
	response, err := r.Bed.Propose(ctx, cmd)
	return response, errors.Join(err, r.step("response"))
}

func (r *rig) Call(context.Context, string, string, []byte) ([]byte, error)         { return nil, broken() }
func (r *rig) Handle(string, func(context.Context, string, []byte) ([]byte, error)) {}
func (r *rig) Lost() <-chan struct{}                                                { return r.expired }
func (r *rig) Held() <-chan struct{}                                                { return nil }
func (r *rig) Limits() event.Limits                                                 { return event.Limits{}.WithDefaults() }
func (r *rig) Cleanup(context.Context) error                                        { return r.step("cleanup") }
func (r *rig) Next(context.Context) (Plugin, error)                                 { return r, nil }
func (r *rig) Kill(error)                                                           { time.Sleep(time.Second) }
func (r *rig) Gauges() map[string]float64                                           { return nil }
func (r *rig) Close()                                                               { _ = r.step("close") }

func (r *rig) Valid() bool {
	select {
	case <-r.expired:
		return false
	default:
		return true
	}
}

func (r *rig) EncodeRecords(_ context.Context, dst []byte, ch fsm.ChannelInfo, records []event.Event, _ *ingest.Conflicts) ([]byte, error) {
	if err := r.step("encode"); err != nil {
		return nil, err
	}
	return event.EncodeRequest(dst, event.RequestHeader{ChannelIndex: ch.Index, SpecVersion: ch.Version}, event.HashKey{}, records, nil, nil)
}

func (r *rig) Open(_ context.Context, req *pluginv1.OpenSourceRequest) error {
	r.next, r.skipGap = 0, req.SkipGap
	if len(req.Checkpoint) > 0 {
		r.next = req.Checkpoint[0]
	}
	return r.step("open")
}

func (r *rig) Read(ctx context.Context, _ *pluginv1.ReadRequest) (*pluginv1.SourceBatch, error) {
	if r.next == 3 {
		loop.Sleep(ctx, readWait)
		return &pluginv1.SourceBatch{}, nil
	}
	r.next++
	b := batchOf(&pluginv1.Event{Id: strconv.Itoa(int(r.next)), Source: "/s", Type: "t", Data: r.data})
	b.Checkpoint = []byte{r.next}
	return b, r.step("read")
}

func (r *rig) Ack(ctx context.Context, req *pluginv1.AckRequest) error {
	assert.Equal(r.t, req.Checkpoint, r.info().Checkpoint, "acknowledged before the commit")
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return r.step("ack")
}

func batchOf(events ...*pluginv1.Event) *pluginv1.SourceBatch {
	b := &pluginv1.SourceBatch{}
	for _, e := range events {
		b.Records = append(b.Records, &pluginv1.Record{Event: e})
	}
	return b
}

func TestFailureOfAnyStepNeitherLosesNorDuplicatesARecord(t *testing.T) {
	for step, restarts := range map[string]uint64{"open": 2, "read": 2, "ack": 2, "encode": 0, "propose": 0, "response": 0} {
		withRig(t, func(r *rig) {
			r.at(step, 2, broken)
			got := r.run(time.Minute)[0]
			require.Equal(r.t, Health{State: stateRunning, Failures: restarts}, healthOf(got), step)
			require.EqualValues(r.t, 3, got.Accepted, step)
			require.Zero(r.t, got.Duplicates, step)
		})
	}
}

func TestBatchThatWasEncodedAheadIsEncodedAgainForANewSpec(t *testing.T) {
	withRig(t, func(r *rig) {
		r.at("response", 1, func() error {
			time.Sleep(time.Second) // the second batch is encoded meanwhile
			r.put("in", "other")
			return nil
		})
		got := r.run(time.Minute)[0]
		require.Equal(r.t, Health{State: stateRunning}, healthOf(got))
		require.EqualValues(r.t, 3, got.Accepted)
		require.Equal(r.t, 3+1, r.calls["encode"])
	})
}

func TestFullChannelStopsTheReading(t *testing.T) {
	withRig(t, func(r *rig) {
		r.at("encode", -1, broken)
		require.Equal(r.t, Health{State: stateWaiting, Error: "broken"}, healthOf(r.run(time.Minute)[0]))
		require.Equal(r.t, 2, r.calls["read"])
	})
}

func TestFormerOwnerNeitherCommitsNorOpensThePluginAgain(t *testing.T) {
	withRig(t, func(r *rig) {
		r.at("propose", 1, func() error { r.move("n2"); return nil })
		require.Equal(r.t, stateUnknown, r.run(time.Minute)[0].State)
		require.Zero(r.t, r.info().Accepted)
		require.Equal(r.t, 1, r.calls["open"])
	})
}

func TestLostLeaseEndsThePlugin(t *testing.T) {
	withRig(t, func(r *rig) {
		time.AfterFunc(time.Second, func() { close(r.expired) })
		require.Equal(r.t, Health{State: stateWaiting, Error: errLeaseLost.Error()}, healthOf(r.run(time.Minute)[0]))
		require.Equal(r.t, 1, r.calls["close"])
	})
}

func TestStoppingSourceAcknowledgesTheBatchInFlight(t *testing.T) {
	withRig(t, func(r *rig) {
		r.at("propose", 1, func() error { time.Sleep(time.Second); return nil })
		r.run(time.Second / 2)
		require.Equal(r.t, 1, r.calls["ack"])
	})
}

func TestCleanupIsRetriedAndThenGivenUp(t *testing.T) {
	for failures, abandoned := range map[int]int{3: 0, -1: 1} {
		withRig(t, func(r *rig) {
			r.put()
			r.at("cleanup", failures, broken)
			require.Empty(r.t, r.run(2*cleanupTimeout))
			require.Equal(r.t, abandoned, r.service.mu.abandoned)
			require.GreaterOrEqual(r.t, r.calls["cleanup"], 4)
		})
	}
}

func TestRenamedSourceKeepsItsResourcesUpstream(t *testing.T) {
	withRig(t, func(r *rig) {
		r.put("renamed")
		require.Len(r.t, r.run(time.Minute), 1)
		require.Zero(r.t, r.calls["cleanup"])
	})
}

func TestSlotThatAnotherSourceNamesIsNotDropped(t *testing.T) {
	for _, tc := range []struct {
		removed, other      string
		cleanups, abandoned int
	}{
		{`{"slot":"a"}`, `{"heartbeat":"1s","slot":"a"}`, 0, 1},
		{`{"slot":"a"}`, `{"slot":"a"}`, 0, 0},
		{`{"slot":"a"}`, `{"slot":"b"}`, 1, 0},
		{`{"topic":"a"}`, `{"topic":"b"}`, 1, 0},
	} {
		withRig(t, func(r *rig) {
			put := func(name, config string) {
				source := spec.Source{Name: name, Plugin: spec.Plugin{Name: "p", Config: spec.RawJSON(config)}}
				r.Put(spec.Channel{Name: "c", Semantics: spec.AtLeastOnce, Order: spec.OrderNone, Sources: []spec.Source{source}})
			}

			put("in", tc.removed)
			put("other", tc.other)

			require.Len(r.t, r.run(time.Minute), 1)
			require.Equal(r.t, tc.cleanups, r.calls["cleanup"], tc.other)
			require.Equal(r.t, tc.abandoned, r.service.mu.abandoned, tc.other)
		})
	}
}

func TestRecordLargerThanACommandIsKeptInParts(t *testing.T) {
	withRig(t, func(r *rig) {
		r.data = bytes.Repeat([]byte("abc"), 3<<20)
		require.EqualValues(r.t, 3*3, r.run(time.Second)[0].Accepted)
		var joined []byte
		for _, part := range split(event.Event{ID: "1", Data: r.data}) {
			joined = append(joined, part.Data...)
		}
		require.True(r.t, bytes.Equal(r.data, joined))
	})
}

func TestRecordWithAHugeKeyIsPoisonAndDoesNotStopTheSource(t *testing.T) {
	limits := event.Limits{}.WithDefaults()
	key := &pluginv1.Extension{Name: event.ExtensionKey, Value: string(bytes.Repeat([]byte("k"), 2*batchBytes))}
	record := &pluginv1.Event{Id: "1", Source: "/s", Type: "t", Data: []byte("raw"), Extensions: []*pluginv1.Extension{key}}
	b, err := newBatch(readRequest(limits), batchOf(record), limits)
	require.NoError(t, err)
	require.Equal(t, "raw", string(b.events[0].Data))
	kept := fmt.Sprint(b.events[0].Extensions)
	require.Less(t, len(kept), event.MaxAttributeBytes)
	require.Contains(t, kept, event.ExtensionInvalid)
}

func TestNonsenseFromAPluginIsRejected(t *testing.T) {
	limits := event.Limits{Events: 2}.WithDefaults()
	large := &pluginv1.Event{Id: "1", Data: make([]byte, batchBytes)}
	extension := func(kind pluginv1.ExtensionKind) *pluginv1.SourceBatch {
		return batchOf(&pluginv1.Event{Id: "1", Extensions: []*pluginv1.Extension{{Name: "x", Value: "1}", Kind: kind}}})
	}

	for want, response := range map[string]*pluginv1.SourceBatch{
		"has no id":             batchOf(nil),
		"max_records is 2":      batchOf(nil, nil, nil),
		"max_bytes":             batchOf(large, large),
		"INTEGER":               extension(pluginv1.ExtensionKind_EXTENSION_KIND_INTEGER),
		"kind 7":                extension(7),
		"a checkpoint of 65537": {Checkpoint: make([]byte, 64<<10+1)},
		"a partition name":      {Offsets: []*pluginv1.Offset{{Partition: string(make([]byte, 1025))}}},
	} {
		_, err := newBatch(readRequest(limits), response, limits)
		require.ErrorContains(t, err, want)
	}
}

func TestOnlyAConsumerSeesTheWordsOfASourcePlugin(t *testing.T) {
	for consumer, want := range map[bool]string{false: "open: broken", true: "open: broken: 4111"} {
		withRig(t, func(r *rig) {
			r.consumer = consumer
			r.at("open", -1, func() error { return untrusted.Stored([]byte("4111")).Quote(broken()) })
			require.Equal(r.t, want, r.run(time.Minute)[0].Error)
		})
	}
}
