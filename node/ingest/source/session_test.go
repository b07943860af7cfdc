package source

import (
	"bytes"
	"context"
	"errors"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/loop"
	"penstock/internal/spec"
	"penstock/plugin/pluginv1"
)

// script is a plugin that gives its responses once, and then waits.
type script struct {
	*rig
	responses []*pluginv1.SourceBatch
	opened    []*pluginv1.OpenSourceRequest
	acked     []*pluginv1.AckRequest
}

func (r *rig) play(responses ...*pluginv1.SourceBatch) *script {
	s := &script{rig: r, responses: responses}
	r.service.deps.Supervise = func(fsm.SourceInfo) Supervisor { return s }
	return s
}

func (s *script) Next(context.Context) (Plugin, error) { return s, s.step("start") }
func (s *script) Kill(error)                           { _ = s.step("kill"); time.Sleep(time.Second) }

func (s *script) Gauges() map[string]float64 {
	return map[string]float64{"lag": 7, "unknown": math.NaN(), "endless": math.Inf(1)}
}

func (s *script) Open(_ context.Context, req *pluginv1.OpenSourceRequest) error {
	s.opened = append(s.opened, req)
	return nil
}

func (s *script) Read(context.Context, *pluginv1.ReadRequest) (response *pluginv1.SourceBatch, _ error) {
	if len(s.responses) > 0 {
		response, s.responses = s.responses[0], s.responses[1:]
	}
	return response, s.step("read")
}

func (s *script) Ack(_ context.Context, req *pluginv1.AckRequest) error {
	s.acked = append(s.acked, req)
	return nil
}

func record(id string) *pluginv1.SourceBatch {
	b := batchOf(&pluginv1.Event{Id: id, Source: "/s", Type: "t"})
	b.Checkpoint = []byte(id)
	return b
}

func TestThePlaceOfALargeRecordCommitsOnlyWithItsLastPart(t *testing.T) {
	withRig(t, func(r *rig) {
		large := record("a")
		large.Records[0].Event.Data, large.Offsets = make([]byte, 2*recordBytes+1), []*pluginv1.Offset{{Partition: "p", Position: 5}}
		s := r.play(large)

		var moved []bool
		r.at("response", -1, func() error {
			info, offsets, _ := r.Machine.ResumePoint(r.info().Index)
			moved = append(moved, len(info.Checkpoint) > 0, len(offsets) > 0, len(s.acked) > 0)
			return nil
		})

		// The record commits in three parts. Each adds three values: has a checkpoint, has offsets, is acknowledged.
		r.run(time.Second)
		require.Equal(r.t, []bool{false, false, false, false, false, false, true, true, false}, moved)
		require.Len(r.t, s.acked, 1)
	})
}

func TestANewProcessResumesAtTheLastCheckpointAndAllOffsets(t *testing.T) {
	withRig(t, func(r *rig) {
		first := record("a")
		first.Offsets = []*pluginv1.Offset{{Partition: "q", Position: 5, Record: 2, Closed: true}}
		onlyOffsets := &pluginv1.SourceBatch{Offsets: []*pluginv1.Offset{{Partition: "p", Position: 9}}, Receipt: []byte("receipt")}
		s := r.play(first, onlyOffsets)

		// Each run opens the plugin anew.
		r.run(time.Second)
		r.run(time.Second)

		require.Len(r.t, s.acked, 2, "an empty response gets no acknowledgement")
		require.Equal(r.t, onlyOffsets.Receipt, s.acked[1].Receipt)
		require.Equal(r.t, "a", string(s.opened[1].Checkpoint), "a batch without a checkpoint keeps the old one")
		require.Equal(r.t, commandOffsets(append(onlyOffsets.Offsets, first.Offsets...)), commandOffsets(s.opened[1].Offsets))
		require.Len(r.t, s.opened[1].Offsets, 2)
	})
}

func TestOnlyAnEmptyResponseMakesTheReaderPause(t *testing.T) {
	withRig(t, func(r *rig) {
		r.play(record("a"), record("b"), record("c"))
		require.EqualValues(r.t, 3, r.run(idlePause / 2)[0].Accepted)
		r.run(time.Second)
		require.InDelta(r.t, time.Second/idlePause, r.calls["read"], 10)
	})
}

func TestAPluginThatBreaksTheProtocolIsReplacedAndGetsNoAcknowledgement(t *testing.T) {
	withRig(t, func(r *rig) {
		s := r.play(batchOf(nil))
		got := r.run(time.Second + time.Millisecond)[0]
		require.Equal(r.t, Health{State: stateRunning, Failures: 1, Gauges: map[string]float64{"lag": 7}}, healthOf(got))
		require.Empty(r.t, s.acked)
		require.Equal(r.t, 1, r.calls["kill"], "a source that stops is not killed")
	})
}

func TestAPluginThatCannotStartMakesItsSourceFail(t *testing.T) {
	withRig(t, func(r *rig) {
		r.play()
		r.at("start", -1, func() error { time.Sleep(time.Second); return broken() })
		require.Equal(r.t, Health{State: stateFailing, Error: "broken", Failures: 2}, healthOf(r.run(2500 * time.Millisecond)[0]))
	})
}

func TestANodeThatCannotCatchUpOpensNoPlugin(t *testing.T) {
	withRig(t, func(r *rig) {
		r.ReadIndexError = broken()
		require.Equal(r.t, Health{State: stateWaiting, Error: "catch up with the log: broken"}, healthOf(r.run(time.Second)[0]))
		require.Zero(r.t, r.calls["open"])
		require.InDelta(r.t, time.Second/retryPause, r.ReadIndexCalls.Load(), 2)
	})
}

func TestARunnerOfAnOldSpecStartsNoFurtherProcess(t *testing.T) {
	withRig(t, func(r *rig) {
		r.at("open", 1, func() error { r.repoint(); return broken() })
		require.Equal(r.t, stateStarting, r.run(time.Minute)[0].State)
		require.Equal(r.t, 1, r.calls["open"])
	})
}

func TestRecordsOfADeletedChannelAreNotAcknowledged(t *testing.T) {
	for _, step := range []string{"start", "read", "propose"} {
		withRig(t, func(r *rig) {
			s := r.play(record("a"))
			r.at(step, 1, func() error { r.Commit(command.ChannelDelete{Name: "c"}); return nil })
			r.run(time.Minute)
			require.Empty(r.t, s.acked, step)
			require.Equal(r.t, 1, r.calls["kill"], step)
		})
	}
}

func TestASourceWaitsWhileTheDedupWindowIsFull(t *testing.T) {
	withRig(t, func(r *rig) {
		r.Put(spec.Channel{
			Name:      "c",
			Semantics: spec.AtLeastOnce,
			Order:     spec.OrderNone,
			Sources:   []spec.Source{r.info().Spec},
			Dedup:     spec.Dedup{Window: spec.Duration(time.Hour), MaxKeys: 1, OnFull: spec.OnFullReject},
		})

		s := r.play(record("a"), record("b"))
		got := r.run(dedupPause + time.Second)[0]

		require.Equal(r.t, stateWaiting, got.State)
		require.Equal(r.t, "the channel's dedup window is full", got.Error)
		require.Len(r.t, s.acked, 1)
		require.Equal(r.t, 1+2, r.calls["propose"])
	})
}

func TestARemovedSourceIsForgottenOnlyAfterItsCleanup(t *testing.T) {
	withRig(t, func(r *rig) {
		r.put()
		r.at("cleanup", -1, broken)
		require.True(r.t, r.run(2 * minCleanup)[0].Removed)
		require.Len(r.t, r.Machine.Sources(), 1, "the next owner tries again")
		require.Zero(r.t, r.service.mu.abandoned)
		r.at("propose", 3, broken)
		require.Empty(r.t, r.run(time.Minute))
	})
}

// peers lets a node ask the rig's service, as the owner n1.
type peers struct {
	*rig
	serve func(context.Context, string, []byte) ([]byte, error)
}

func (p *peers) Handle(_ string, f func(context.Context, string, []byte) ([]byte, error)) {
	p.serve = f
}

func (p *peers) Call(ctx context.Context, _, _ string, body []byte) ([]byte, error) {
	if p.step("call") != nil {
		loop.Sleep(ctx, time.Hour)
		return nil, errors.New("no response")
	}
	return p.serve(ctx, "n2", body)
}

func TestEveryNodeTellsTheStateOfASource(t *testing.T) {
	withRig(t, func(r *rig) {
		deps, p := r.service.deps, &peers{rig: r}
		deps.NodeID, deps.Cluster = "n2", p
		other := New(deps)
		p.serve, deps.NodeID = nil, "n1"
		r.service = New(deps)
		state := func() string { return other.Status(r.t.Context(), "c", false)[0].State }
		require.Empty(r.t, other.Status(r.t.Context(), "another", false))
		require.Equal(r.t, stateStarting, state())
		require.Zero(r.t, other.Status(r.t.Context(), "c", false)[0].LastCommit)

		running := make(chan string, 1)
		time.AfterFunc(time.Second, func() {
			r.Commit(command.EmitterPause{EmitterRef: r.info().Ref, Paused: true})
			running <- state()
		})
		require.NotZero(r.t, r.run(time.Minute)[0].LastCommit)
		require.Equal(r.t, stateRunning, <-running, "until it has stopped")
		require.Equal(r.t, statePaused, state())

		r.Commit(command.EmitterPause{EmitterRef: r.info().Ref})
		r.at("call", 1, broken)
		require.Equal(r.t, stateUnknown, state())

		r.Commit(command.SourceGap{Source: r.info().Index, Epoch: r.info().Epoch, Revision: r.info().Revision})
		require.Equal(r.t, stateFailing, state())
		r.Commit(command.EmitterPause{EmitterRef: r.info().Ref, Paused: true})
		require.Equal(r.t, statePaused, state())
	})
}

func TestABatchAtEveryLimitIsTaken(t *testing.T) {
	limits := event.Limits{Events: 2}.WithDefaults()
	response := batchOf(&pluginv1.Event{Id: "1", Data: make([]byte, recordBytes)}, &pluginv1.Event{Id: "2"})
	response.Checkpoint = make([]byte, command.MaxCheckpointBytes)
	response.Offsets = []*pluginv1.Offset{{Partition: string(make([]byte, event.MaxOffsetNameBytes))}}
	b, err := newBatch(readRequest(limits), response, limits)
	require.NoError(t, err)
	require.Empty(t, b.overflow)
	require.Equal(t, "1", b.events[0].ID)
}

func TestARecordKeepsItsAttributesOrBecomesPoisonWithItsReason(t *testing.T) {
	limits := event.Limits{}.WithDefaults()
	convert := func(r *pluginv1.Record) (*batch, error) {
		r.Event.Id, r.Event.Source, r.Event.Type = "1", "/s", "t"
		return newBatch(readRequest(limits), &pluginv1.SourceBatch{Records: []*pluginv1.Record{r}}, limits)
	}
	const integer, boolean = pluginv1.ExtensionKind_EXTENSION_KIND_INTEGER, pluginv1.ExtensionKind_EXTENSION_KIND_BOOLEAN
	for _, c := range []struct {
		kind  pluginv1.ExtensionKind
		value string
		fits  bool
	}{{integer, "-7", true}, {integer, "07", false}, {boolean, "true", true}, {boolean, "false", true}, {boolean, "1", false}} {
		b, err := convert(&pluginv1.Record{Event: &pluginv1.Event{Extensions: []*pluginv1.Extension{{Name: "x", Value: c.value, Kind: c.kind}}}})
		if require.Equal(t, c.fits, err == nil, c); c.fits {
			require.Equal(t, []event.Extension{{Name: "x", Value: c.value, Kind: event.ExtensionKind(c.kind)}}, b.events[0].Extensions)
		}
	}

	b, err := convert(&pluginv1.Record{Event: &pluginv1.Event{}, Poison: "no schema"})
	require.NoError(t, err)
	reason, _ := b.events[0].Extension(event.ExtensionInvalid)
	require.Equal(t, "no schema", reason)

	b, err = convert(&pluginv1.Record{Event: &pluginv1.Event{Data: bytes.Repeat([]byte("a"), recordBytes+1)}})
	require.NoError(t, err)
	reason, _ = b.events[0].Extension(event.ExtensionInvalid)
	require.Equal(t, "1#1", b.overflow[0].ID)
	require.Equal(t, "1#2", b.events[0].ID)
	require.Contains(t, reason, "part 2 of 2")
}

func TestEveryAttributeOfARecordReachesItsEvent(t *testing.T) {
	limits := event.Limits{}.WithDefaults()
	for _, c := range []struct {
		kind           pluginv1.DataKind
		declared, want string
	}{
		{pluginv1.DataKind_DATA_KIND_JSON, "", "application/json"},
		{pluginv1.DataKind_DATA_KIND_TEXT, "", "text/plain"},
		{pluginv1.DataKind_DATA_KIND_TEXT, "text/csv", "text/csv"},
	} {
		const at = "2026-01-02T03:04:05Z"
		b, err := newBatch(readRequest(limits), batchOf(&pluginv1.Event{
			Id:              "1",
			Source:          "/s",
			Type:            "t",
			Subject:         "sub",
			Time:            at,
			DataSchema:      "urn:v:1",
			DataContentType: c.declared,
			Data:            []byte("7"),
			DataKind:        c.kind,
			Extensions:      []*pluginv1.Extension{{Name: "a", Value: "1"}, {Name: "b", Value: "2"}},
		}), limits)
		require.NoError(t, err)

		require.Equal(t, []event.Event{{
			ID:              "1",
			Source:          "/s",
			Type:            "t",
			Subject:         "sub",
			Time:            at,
			DataSchema:      "urn:v:1",
			DataContentType: c.want,
			Data:            []byte("7"),
			DataKind:        event.DataKind(c.kind),
			Extensions:      []event.Extension{{Name: "a", Value: "1"}, {Name: "b", Value: "2"}},
		}}, b.events)
	}
}

func TestALargeRecordIsKeptWholeBetweenItsNeighboursEvenAsPoison(t *testing.T) {
	limits := event.Limits{}.WithDefaults()
	response := batchOf(&pluginv1.Event{Id: "a"}, &pluginv1.Event{Id: "b", Data: make([]byte, recordBytes+1)}, &pluginv1.Event{Id: "c"})
	response.Records[1].Poison = "no schema"
	b, err := newBatch(readRequest(limits), response, limits)
	require.NoError(t, err)
	sizes := map[string]int{}
	for _, e := range append(b.overflow, b.events...) {
		sizes[e.ID] = len(e.Data)
	}
	require.Equal(t, map[string]int{"a": 0, "b#1": recordBytes, "b#2": 1, "c": 0}, sizes)
}

func TestAPluginGetsBackEveryPartOfItsPlace(t *testing.T) {
	withRig(t, func(r *rig) {
		offsets := []*pluginv1.Offset{{Partition: "q", Position: 5, Record: 2, Closed: true}}
		s := r.play(&pluginv1.SourceBatch{Offsets: offsets}, &pluginv1.SourceBatch{Checkpoint: []byte("c")}, &pluginv1.SourceBatch{Receipt: []byte("r")})

		// Each run opens the plugin anew.
		r.run(time.Second)
		r.run(time.Second)

		require.Len(r.t, s.acked, 3)
		require.Equal(r.t, "c", string(s.opened[1].Checkpoint))
		for _, got := range []*pluginv1.Offset{s.acked[0].Offsets[0], s.opened[1].Offsets[0]} {
			require.Equal(r.t, "q", got.Partition)
			require.Equal(r.t, uint64(5), got.Position)
			require.Equal(r.t, uint64(2), got.Record)
			require.True(r.t, got.Closed)
		}
	})
}

func TestABatchThatDidNotCommitIsNotAcknowledged(t *testing.T) {
	for name, fault := range map[string]func(*rig) error{
		"the source stops": func(*rig) error { return broken() },
		"it has moved":     func(r *rig) error { r.move("n2"); return nil },
		"it was removed":   func(r *rig) error { r.put(); return nil },
		"a late batch of an earlier process came first": func(r *rig) error {
			late := command.SourceRequest{Source: r.info().Index, Epoch: r.info().Epoch, After: r.info().LastRequest, ID: r.info().LastRequest + 1}
			late.Body = r.Request("c").Body
			r.Commit(late)
			return nil
		},
	} {
		withRig(t, func(r *rig) {
			s := r.play(record("a"), record("b"))
			r.at("propose", -1, func() error { return fault(r) })

			r.run(time.Minute)
			require.Empty(r.t, s.acked, name)
			require.Zero(r.t, r.info().Accepted, name)
		})
	}
}

func TestANewProcessStartsOnlyAfterTheNodeHasCaughtUpAgain(t *testing.T) {
	withRig(t, func(r *rig) {
		r.at("open", 1, func() error { r.ReadIndexError = broken(); return broken() })
		r.run(time.Minute)
		require.Equal(r.t, 1, r.calls["open"])
	})
}

func TestARemovedSourceDoesNotKeepAnotherFromItsCleanup(t *testing.T) {
	withRig(t, func(r *rig) {
		c := spec.Channel{Name: "c", Semantics: spec.AtLeastOnce, Order: spec.OrderNone}
		slot := spec.Plugin{Name: "p", Config: spec.RawJSON(`{"slot":"a"}`)}
		c.Sources = []spec.Source{{Name: "in", Plugin: slot}, {Name: "twin", Plugin: slot}}
		r.Put(c)
		r.put()
		r.run(time.Minute)
		require.Equal(r.t, 1, r.calls["cleanup"])
	})
}

func TestASourceOfAnotherChannelKeepsItsSlot(t *testing.T) {
	for _, other := range []string{`{"slot":"a"}`, `{"slot":"a","x":1}`} {
		withRig(t, func(r *rig) {
			for _, c := range [][2]string{{"c", `{"slot":"a"}`}, {"d", other}} {
				source := spec.Source{Name: "in", Plugin: spec.Plugin{Name: "p", Config: spec.RawJSON(c[1])}}
				r.Put(spec.Channel{Name: c[0], Semantics: spec.AtLeastOnce, Order: spec.OrderNone, Sources: []spec.Source{source}})
			}
			r.put()
			require.Empty(r.t, r.run(time.Minute))
			require.Zero(r.t, r.calls["cleanup"])
		})
	}
}

func TestALateOwnerStillCleansUp(t *testing.T) {
	withRig(t, func(r *rig) {
		r.put()
		r.Advance(2 * cleanupTimeout)
		r.at("cleanup", 2, broken)
		require.Empty(r.t, r.run(time.Minute))
		require.Equal(r.t, 3, r.calls["cleanup"])
		require.Zero(r.t, r.service.mu.abandoned)
	})
}

func TestASourceThatCannotLearnTheNewSpecWaitsAndAcknowledgesNothing(t *testing.T) {
	withRig(t, func(r *rig) {
		s := r.play(record("a"))
		r.at("propose", 1, func() error { r.put("in", "other"); r.ReadIndexError = broken(); return nil })
		got := r.run(retryPause / 2)[0]
		require.Equal(r.t, stateWaiting, got.State)
		require.Equal(r.t, "catch up with the log: broken", got.Error)
		require.Empty(r.t, s.acked)
	})
}
