package deadletter

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/dlq"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/loop"
	"penstock/internal/spec"
	"penstock/internal/untrusted"
	"penstock/internal/vfs/memfs"
	"penstock/node/dispatch/bulk"
	"penstock/node/internal/testbed"
	"penstock/node/storage/logread"
)

// volumes are three nodes that share one replicated state.
type volumes struct {
	*cut
	nodes map[string]*volumeNode
	// during, if set, runs when a request has been served and before its response arrives.
	during func()
	calls  int
}

type volumeNode struct {
	*Service
	keeper   *VolumeKeeper
	handOver *HandOver
	serve    func(context.Context, string, []byte) ([]byte, error) // nil for a node of 0.3.0
}

// Handle implements peer.Mux.
func (n *volumeNode) Handle(_ string, serve func(context.Context, string, []byte) ([]byte, error)) {
	n.serve = serve
}

// Call implements peer.Caller.
func (v *volumes) Call(ctx context.Context, node, _ string, body []byte) ([]byte, error) {
	v.calls++
	if v.nodes[node].serve == nil {
		return nil, errors.New("unknown method")
	}

	response, err := v.nodes[node].serve(ctx, "", body)
	if during := v.during; during != nil {
		v.during = nil
		during()
	}
	return response, err
}

func newVolumes(x *cut, cfg dlq.Config) *volumes {
	v := &volumes{cut: x, nodes: map[string]*volumeNode{}}
	log := slog.New(slog.DiscardHandler)
	reader := logread.New(x.Log, x.Machine, 1<<20)

	for _, id := range []string{"n1", "n2", "n3"} {
		cfg.NodeID, cfg.FS = id, memfs.New()
		volume, err := dlq.Open("/dlq", cfg)
		require.NoError(x.T, err)

		n := &volumeNode{
			Service:  &Service{deps: Deps{NodeID: id, Machine: x.Machine, Reader: reader, Cluster: x.Bed, Volume: volume}},
			keeper:   &VolumeKeeper{NodeID: id, Machine: x.Machine, Reader: reader, Volume: volume, Logger: log},
			handOver: &HandOver{NodeID: id, Machine: x.Machine, Volume: volume, Peers: v, Logger: log, failures: loop.Failures{Log: log}},
		}
		handOverMethod.Handle(n, n.takeOver)
		v.nodes[id] = n
	}
	return v
}

// withRejection returns nodes of which n1 has rejected the event 3, and has the response. It also returns the letter's id.
func withRejection(t *testing.T) (*volumes, string) {
	v := newVolumes(newCut(t), dlq.Config{})
	return v, v.reject(3, "first")
}

func (v *volumes) reject(seq uint64, response string) (id string) {
	r := v.record(seq)
	r.Channel, r.Cause, r.AttemptCount = "c", "rejected", 1
	r.Attempts = []delivery.Attempt{v.attempt(0, response)}
	require.NoError(v.T, v.volume("n1").Merge(context.Background(), []dlq.Record{r}))
	v.bury(delivery.Dead, seq, seq)
	return r.ID
}

func (v *volumes) attempt(after time.Duration, response string) delivery.Attempt {
	return delivery.Attempt{At: v.Now().Add(after), Class: delivery.ClassPermanent, Status: 422, Body: untrusted.Stored([]byte(response))}
}

func (v *volumes) volume(node string) *dlq.Volume { return v.nodes[node].deps.Volume }

func (v *volumes) moveTo(node string) { v.e = v.Own(v.e, node) }

// work has each of the nodes tidy its volume and hand over, without the pauses between rounds.
func (v *volumes) work(nodes ...string) {
	for _, id := range nodes {
		n := v.nodes[id]
		n.keeper.pruneAt, n.keeper.searchAt, n.handOver.retryAt = time.Time{}, time.Time{}, time.Time{}
		n.keeper.Upkeep(context.Background())
		n.handOver.round(context.Background())
	}
}

func (v *volumes) failReplay(node, id string, replays int, response string) {
	change := dlq.Change{ID: id, RedeliveryCount: replays, Attempt: new(v.attempt(time.Duration(replays)*time.Hour, response))}
	require.NoError(v.T, v.nodes[node].NoteReplays(context.Background(), []dlq.Change{change}))
}

func (v *volumes) responses(node, id string) (all []string) {
	for _, a := range attemptsIn(v.Machine, v.volume(node), id) {
		all = append(all, a.Response.For(true))
	}
	return all
}

func TestResponsesFollowAnEmitterThroughSeveralMoves(t *testing.T) {
	v, id := withRejection(t)
	v.failReplay("n1", id, 1, "only in memory")
	v.moveTo("n2")
	v.failReplay("n2", id, 2, "before the rebuild")
	v.moveTo("n3")

	// n1 is down for the time being.
	v.work("n3", "n2")
	require.Equal(t, []string{"before the rebuild"}, v.responses("n3", id))
	require.True(t, attemptsIn(v.Machine, v.volume("n3"), id)[0].Rebuilt)

	v.nodes["n1"].handOver.round(t.Context())
	require.Equal(t, []string{"first", "only in memory", "before the rebuild"}, v.responses("n3", id))
	require.False(t, attemptsIn(v.Machine, v.volume("n3"), id)[0].Rebuilt)
	require.Empty(t, v.volume("n1").Emitters())
	require.Empty(t, v.volume("n2").Emitters())
}

func TestARecordWaitsForAnOwnerThatCannotTakeIt(t *testing.T) {
	for name, obstruct := range map[string]func(*volumeNode){
		"it runs 0.3.0":      func(n *volumeNode) { n.serve = nil },
		"its volume fails":   func(n *volumeNode) { require.NoError(t, n.deps.Volume.Close()) },
		"it isn't the owner": func(n *volumeNode) { n.deps.NodeID = "another" },
	} {
		v, id := withRejection(t)
		obstruct(v.nodes["n2"])
		v.moveTo("n2")
		v.work("n1", "n1", "n1", "n1")
		require.Equal(t, []string{"first"}, v.responses("n1", id), name)

		calls := v.calls
		v.nodes["n1"].handOver.round(t.Context())
		require.Equal(t, calls, v.calls, "it pauses before the next try")

		v.moveTo("n3")
		v.nodes["n1"].handOver.round(t.Context())
		require.Equal(t, []string{"first"}, v.responses("n3", id), name)
	}
}

func TestAWaitingRecordIsErasedWhenItsLetterIsClosed(t *testing.T) {
	v, _ := withRejection(t)
	v.moveTo("n2")
	v.resolve(3)

	v.nodes["n1"].handOver.round(t.Context())
	require.Zero(t, v.calls)
	v.work("n1")
	require.Zero(t, v.volume("n1").Len())
}

func TestAnOwnerDropsARecordWhoseLetterWasClosedOnTheWay(t *testing.T) {
	v, _ := withRejection(t)
	v.moveTo("n2")
	v.DuringReadIndex = func(context.Context) error {
		v.resolve(3)
		return nil
	}

	v.work("n1")
	require.Zero(t, v.volume("n1").Len()+v.volume("n2").Len())
}

// Each node has the other's confirmation, so both could remove their copies.
func TestARecordSurvivesIfItsEmitterReturnsDuringTheHandOver(t *testing.T) {
	v, id := withRejection(t)
	v.moveTo("n2")
	v.during = func() {
		v.moveTo("n1")
		v.work("n2")
	}

	v.work("n1")
	require.Zero(t, v.volume("n2").Len())
	require.Equal(t, []string{"first"}, v.responses("n1", id))
}

func TestLargeRecordsTravelInSeveralRequests(t *testing.T) {
	v := newVolumes(newCut(t), dlq.Config{})
	large := strings.Repeat("x", dlq.ParcelBytes*2/3)
	ids := []string{v.reject(1, large), v.reject(3, large), v.reject(4, large)}

	v.moveTo("n2")
	v.work("n1")
	require.Equal(t, len(ids), v.calls)
	require.Equal(t, len(ids), v.volume("n2").Len())
}

// Each volume is a little over half full, so the rebuilds fill both before a record has moved.
func TestFullNodesCanSwapTheirEmitters(t *testing.T) {
	t.Run("max_bytes", func(t *testing.T) { swapEmitters(t, dlq.Config{MaxBytes: 32 << 20, SegmentBytes: 4 << 20}) })
	t.Run("max_files", func(t *testing.T) { swapEmitters(t, dlq.Config{MaxFiles: 16, SegmentBytes: 2 << 20}) })
}

func swapEmitters(t *testing.T, cfg dlq.Config) {
	const events = 280

	b := testbed.New(t)
	stdout := func(name string) spec.Emitter {
		return spec.Emitter{Name: name, Kind: spec.KindStdout, Stdout: &spec.Stdout{}}
	}
	b.Put(spec.Channel{Name: "c", Semantics: spec.AtLeastOnce, Order: spec.OrderNone, Emitters: []spec.Emitter{stdout("a"), stdout("b")}})
	owned := map[string]fsm.EmitterInfo{"n1": b.Own(b.Emitter("c", "a"), "n1"), "n2": b.Own(b.Emitter("c", "b"), "n2")}
	v := newVolumes(&cut{Bed: b}, cfg)

	large := testbed.Event("k")
	large.ServerID = true
	large.Data = []byte(`"` + strings.Repeat("x", 64<<10) + `"`)
	for seq := uint64(1); seq <= events; seq++ {
		var at event.Position
		at.Index, _ = b.Commit(b.RequestOf("c", large))

		for node, e := range owned {
			r := dlq.Record{ID: b.Machine.DeadLetterID(e.EmitterRef, at), State: dlq.Dead, At: b.Now(), Event: large}
			r.Channel, r.EmitterRef, r.Seq, r.Position = "c", e.EmitterRef, seq, at
			require.NoError(t, v.volume(node).Merge(t.Context(), []dlq.Record{r}))
			require.Equal(t, command.OK, b.Report(e, command.Outcome{First: seq, Last: seq, Kind: delivery.Dead, Positions: []event.Position{at}}))
		}
	}

	b.Own(owned["n1"], "n2")
	b.Own(owned["n2"], "n1")
	for _, node := range []string{"n1", "n2"} {
		v.nodes[node].keeper.Upkeep(t.Context())
		require.True(t, v.volume(node).Rejecting())
	}

	for range 10 {
		v.work("n1", "n2")
	}
	require.Equal(t, []delivery.EmitterRef{owned["n2"].EmitterRef}, v.volume("n1").Emitters())
	require.Equal(t, []delivery.EmitterRef{owned["n1"].EmitterRef}, v.volume("n2").Emitters())
	require.Equal(t, []int{events, events}, []int{v.volume("n1").Len(), v.volume("n2").Len()})
}

// withParkedBatch returns nodes whose state has a parked batch of three events, and whose volumes are empty.
func withParkedBatch(t *testing.T) (*volumes, fsm.FailedDelivery) {
	b := testbed.New(t)
	c := spec.Channel{
		Name:      "c",
		Semantics: spec.AtLeastOnce,
		Order:     spec.OrderTotal,
		Emitters:  []spec.Emitter{{Name: "e", Kind: "webhook", Webhook: &spec.Webhook{URL: "http://x.example/"}, Batch: spec.Batch{Events: 3}}},
	}
	c.ApplyDefaults()
	b.Put(c)
	x := &cut{Bed: b, e: b.Own(b.Emitter("c", "e"), "n1")}

	failure := command.Outcome{First: 1, Last: 3, Kind: delivery.Failed, Attempts: 1, At: 1, Class: delivery.ClassPermanent, Status: 422}
	failure.Wait.Head.Index, _ = b.Commit(b.RequestOf("c", testbed.Event("a"), testbed.Event("b"), testbed.Event("c")))
	failure.Wait.Parked = true
	require.Equal(t, command.OK, b.Report(x.e, failure))

	batch, ok := b.Machine.StuckAt(x.e.EmitterRef, 1)
	require.True(t, ok)
	return newVolumes(x, dlq.Config{}), batch
}

func TestParkedEventsHaveRecordsFromTheSecondLevelUntilTheyAreResolved(t *testing.T) {
	v, batch := withParkedBatch(t)
	v.work("n1")
	require.Zero(t, v.volume("n1").Len())

	v.Commit(command.Feature{Level: 2})
	v.work("n1")
	require.Equal(t, 3, v.volume("n1").Len())
	require.True(t, attemptsIn(v.Machine, v.volume("n1"), batch.ID)[0].Rebuilt)

	var exported bytes.Buffer
	bulk.Handle(v.Bed, recordsMethod, v.nodes["n1"].recordsHere)
	n, err := v.nodes["n1"].ExportMatches(t.Context(), &exported, "n1", "c", []Match{{FailedDelivery: batch}})
	require.NoError(t, err)
	require.Equal(t, 3, n)
	require.Equal(t, 3, strings.Count(exported.String(), `"state":"parked"`))

	other, err := v.nodes["n1"].recordsHere(t.Context(), recordsRequest{Channel: "other", IDs: []string{batch.ID}})
	require.NoError(t, err)
	require.Empty(t, other.Lines)

	v.moveTo("n2")
	v.work("n1")
	require.Equal(t, []int{0, 3}, []int{v.volume("n1").Len(), v.volume("n2").Len()})

	require.Equal(t, command.OK, v.Report(v.e, command.Outcome{First: 1, Last: 3, Kind: delivery.Delivered}))
	v.work("n2")
	require.Zero(t, v.volume("n2").Len())
}

func TestTheExampleOfACauseIsTheResponseWithItsFingerprint(t *testing.T) {
	first := delivery.Attempt{At: time.Unix(0, 1), Class: delivery.ClassPermanent, Status: 400, Body: untrusted.Stored([]byte("cannot parse"))}
	replay := delivery.Attempt{At: time.Unix(0, 2), Class: delivery.ClassPermanent, Status: 400, Body: untrusted.Stored([]byte("declined"))}
	var key event.IDKey

	for want, fingerprint := range map[*delivery.Attempt]delivery.Fingerprint{
		&replay: delivery.FingerprintOf(key, replay),
		&first:  delivery.StatusFingerprint(first.Class, 400),
	} {
		d := fsm.FailedDelivery{Class: delivery.ClassPermanent, At: 1, Fingerprint: fingerprint}
		require.Equal(t, want.Body, responseOf(&d, key, []Attempt{AttemptOf(first), AttemptOf(replay)}))
	}
}
