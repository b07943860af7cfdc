package job

import (
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/dispatch/routing"
	"penstock/node/ingest/intake"
	"penstock/node/internal/testbed"
)

// sendWithKeys adds one event for each key, each in an entry of its own.
func (h *harness) sendWithKeys(keys ...string) {
	for _, key := range keys {
		e := testbed.Event(key)
		e.ServerID, e.Subject = true, key
		h.Commit(h.RequestOf("c", e))
	}
}

// resolve ends deliveries without involving the destination, as a filter or a purge would.
func (h *harness) resolve(seqs ...uint64) {
	for _, seq := range seqs {
		require.Equal(h.t, command.OK, h.Report(h.Emitter("c", "e"), command.Outcome{First: seq, Last: seq, Kind: delivery.Delivered}))
	}
}

// acceptAsInvalid adds events in one entry, and makes them poison at the emitter.
func (h *harness) acceptAsInvalid(events ...event.Event) {
	e := h.Emitter("c", "e")
	invalid := make([]bool, len(events))
	for i := range invalid {
		invalid[i] = true
	}

	header := event.RequestHeader{ChannelIndex: e.ChannelIndex, SpecVersion: e.ChannelVersion}
	body, err := event.EncodeRequest(nil, header, event.HashKey{1}, events, invalid, nil)
	require.NoError(h.t, err)
	index, _ := h.Commit(command.Request{Body: body})

	for i := range events {
		seq := e.NextSeq + uint64(i)
		at := []event.Position{{Index: index, Ordinal: uint32(i)}}
		require.Equal(h.t, command.OK, h.Report(e, command.Outcome{First: seq, Last: seq, Kind: delivery.Poison, Cause: delivery.CauseInvalid, Positions: at}))
	}
}

// ingestAsInvalid is acceptAsInvalid for an event that first gets whatever the channel's present spec derives for it.
func (h *harness) ingestAsInvalid(e event.Event) {
	ch, _ := h.Machine.ChannelByIndex(h.Emitter("c", "e").ChannelIndex)
	checked, poison, err := new(intake.Checker).Check(h.t.Context(), ch, []event.Event{e}, intake.KeepInvalid)
	require.NoError(h.t, err)
	require.Equal(h.t, []bool{true}, poison)
	h.acceptAsInvalid(checked...)
}

// untyped returns an event that has its channel's default type, as after a failure of type_from.
func untyped(id, data string) event.Event {
	e := testbed.Event(id)
	e.Type, e.Data = "penstock.event", []byte(data)
	return e
}

// recordEvents returns the events that the destination gets from now on.
func (h *harness) recordEvents() *[]event.Event {
	var got []event.Event
	h.response = func(b *emit.Batch) emit.Result {
		for _, d := range b.Deliveries {
			got = append(got, d.Event)
		}
		return emit.Result{OK: true}
	}
	return &got
}

func TestARangeReplayFailsOnlyTheEventsBehindAPendingOneWithTheirKey(t *testing.T) {
	inVirtualTime(t, spec.OrderKey, 1, func(t *testing.T, h *harness) {
		h.sendWithKeys("a", "b", "a", "b")
		h.resolve(2, 3, 4)

		// The first owner stops before the third event. The next one has to find the pending event again.
		h.start(command.JobStart{FromLog: true, Interval: int64(time.Minute)}, "e")
		h.runFor(time.Second)
		h.finish(2, 1, 0, 0)

		require.Equal(t, []uint64{2, 4}, h.seqs())
		require.EqualValues(t, 1, h.job().TooEarly)
		require.Contains(t, h.job().Failures[0].Reason, "an earlier event with its key is still pending")
	})
}

func TestARangeReplayNoticesAPendingEventFromBeforeItsRange(t *testing.T) {
	inVirtualTime(t, spec.OrderTotal, 1, func(t *testing.T, h *harness) {
		h.sendWithKeys("pending")
		h.Advance(time.Hour)
		since := h.Now().UnixNano()
		h.sendWithKeys("filtered")
		h.resolve(2)

		h.start(command.JobStart{FromLog: true, Since: since}, "e")
		h.finish(0, 1, 0, 0)

		h.resolve(1)
		h.start(command.JobStart{FromLog: true, Since: since}, "e")
		h.finish(1, 0, 0, 0)
	})
}

func TestARangeReplayThatCannotRememberAllPendingKeysOvertakesNone(t *testing.T) {
	inVirtualTime(t, spec.OrderKey, 1, func(t *testing.T, h *harness) {
		h.pendingKeys = 2
		h.sendWithKeys("a", "b", "free", "c", "c", "free")
		h.resolve(3, 5, 6)

		// The key c doesn't fit, so after it no unknown key is safe.
		h.start(command.JobStart{FromLog: true}, "e")
		h.finish(1, 2, 0, 0)
		require.Equal(t, []uint64{3}, h.seqs())
		require.Contains(t, h.job().Failures[0].Reason, "more than 2 keys are still pending")

		h.resolve(4)
		h.start(command.JobStart{FromLog: true}, "e")
		h.finish(4, 0, 0, 0)
	})
}

// A rescheduled event becomes a copy at the end of the channel, so it overtakes nothing.
func TestARangeReplayReschedulesAnEventBehindAPendingOneWithItsKey(t *testing.T) {
	inVirtualTime(t, spec.OrderKey, 1, func(t *testing.T, h *harness) {
		h.channel.Emitters[0].Delay = spec.Duration(24 * time.Hour)
		h.Put(h.channel)
		h.sendWithKeys("a", "a")
		h.resolve(2)

		h.start(command.JobStart{FromLog: true, Reschedule: true}, "e")
		h.finish(1, 0, 0, 0)
	})
}

func TestARangeReplayDoesNotFailAnEventThatWasDeliveredOnTimeAfterItsStart(t *testing.T) {
	inVirtualTime(t, spec.OrderKey, 1, func(t *testing.T, h *harness) {
		h.channel.Emitters[0].Delay = spec.Duration(time.Minute)
		h.Put(h.channel)
		h.sendWithKeys("a")
		h.start(command.JobStart{FromLog: true}, "e")

		h.Advance(2 * time.Minute)
		h.resolve(1)
		h.finish(0, 0, 0, 0)
		require.EqualValues(t, 1, h.job().TooEarly)
	})
}

func TestARangeReplayEndsAtItsTime(t *testing.T) {
	// The events are a second apart, so they share a point, or an hour, so that each has its own.
	for _, gap := range []time.Duration{time.Second, time.Hour} {
		inVirtualTime(t, spec.OrderNone, 1, func(t *testing.T, h *harness) {
			var accepted []int64
			for range 5 {
				h.Advance(gap)
				h.finished(1, delivery.Delivered, 200)
				accepted = append(accepted, h.Machine.Stamp())
			}

			h.start(command.JobStart{FromLog: true, Since: accepted[0] + 1, Group: command.Group{Until: accepted[2]}}, "e")
			if gap == time.Hour {
				require.EqualValues(t, 3, h.job().Last, "the job would keep and read the log after its end")
			}

			h.finish(2, 0, 0, 0)
			require.ElementsMatch(t, []uint64{2, 3}, h.seqs())
			require.EqualValues(t, 2, h.job().Total)
		})
	}
}

func TestARangeReplayChecksAnInvalidEventAgain(t *testing.T) {
	inVirtualTime(t, spec.OrderNone, 1, func(t *testing.T, h *harness) {
		h.acceptAsInvalid(untyped("valid now", `{"status":"paid"}`), untyped("still invalid", `{}`))
		h.channel.TypeFrom = "/status"
		h.Put(h.channel)
		got := h.recordEvents()

		h.start(command.JobStart{FromLog: true}, "e")
		h.finish(1, 1, 0, 0)
		require.Len(t, *got, 1)
		require.Equal(t, "paid", (*got)[0].Type)
		require.Contains(t, h.job().Failures[0].Reason, "--force")

		h.start(command.JobStart{FromLog: true, Force: true}, "e")
		h.finish(2, 0, 0, 0)
	})
}

func TestAReplayOfPoisonJudgesAndSendsItWithThePresentTypeAndKey(t *testing.T) {
	inVirtualTime(t, spec.OrderKey, 1, func(t *testing.T, h *harness) {
		h.acceptAsInvalid(untyped("wanted", `{"status":"paid","user":"u1"}`), untyped("unwanted", `{"status":"viewed","user":"u1"}`))
		h.channel.TypeFrom = "/status"
		h.channel.KeyFrom = []string{"/user"}
		h.channel.Emitters[0].Types = []string{"paid"}
		h.Put(h.channel)
		got := h.recordEvents()

		preview, err := h.preview(command.JobStart{Force: true}, "e", 100)
		require.NoError(t, err)
		require.EqualValues(t, 1, preview.Closed)

		// The operator may select by the new type, although the list of dead letters shows the stored one.
		h.start(command.JobStart{Force: true, Type: "paid"}, "e")
		h.finish(1, 0, 1, 0)
		require.Len(t, *got, 1)
		require.Equal(t, []string{"wanted", "paid", "u1"}, []string{(*got)[0].ID, (*got)[0].Type, (*got)[0].OrderKey()})

		h.start(command.JobStart{Force: true}, "e")
		h.finish(0, 0, 1, 0)
		require.Zero(t, h.openLetters(), "the other event has its real type, so the miss closes it")
	})
}

// A type_from that points at another existing field gives the event a type, only not one of the channel's.
func TestAReplayOfPoisonReplacesATypeThatCameFromTheWrongField(t *testing.T) {
	inVirtualTime(t, spec.OrderNone, 1, func(t *testing.T, h *harness) {
		h.channel.TypeFrom = "/object"
		h.channel.Types = []string{"paid", "viewed"}
		h.Put(h.channel)
		h.ingestAsInvalid(untyped("a", `{"object":"event","status":"paid"}`))
		h.channel.Emitters[0].Types = []string{"paid"}
		h.Put(h.channel)
		got := h.recordEvents()

		// A replay before the correction must leave the letter open.
		h.start(command.JobStart{Force: true}, "e")
		h.finish(0, 1, 0, 0)

		h.channel.TypeFrom = "/status"
		h.Put(h.channel)
		h.start(command.JobStart{Force: true}, "e")
		h.finish(1, 0, 0, 0)
		require.Equal(t, "paid", (*got)[0].Type)
	})
}

func TestAReplayClosesNoPoisonWhoseTypeOrKeyIsInDoubt(t *testing.T) {
	for name, c := range map[string]struct {
		atIngest, atReplay func(*spec.Channel)
	}{
		"the stored type may have come from the producer or from the wrong field": {
			atIngest: func(c *spec.Channel) { c.TypeFrom, c.Schema = "/object", spec.RawJSON(`{"required":["missing"]}`) },
			atReplay: func(c *spec.Channel) { c.TypeFrom, c.Schema, c.Emitters[0].Types = "/status", nil, []string{"paid"} },
		},
		"the key is still missing": {
			atIngest: func(c *spec.Channel) { c.KeyFrom = []string{"/missing"} },
			atReplay: func(c *spec.Channel) {
				c.Emitters[0].Filter = `has(event.extensions.partitionkey) && event.extensions.partitionkey == "u1"`
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, spec.OrderKey, 1, func(t *testing.T, h *harness) {
				h.channel.KeyFrom = []string{"/user"}
				c.atIngest(&h.channel)
				h.Put(h.channel)
				h.ingestAsInvalid(untyped("a", `{"object":"event","status":"paid","user":"u1"}`))
				c.atReplay(&h.channel)
				h.Put(h.channel)

				h.start(command.JobStart{Force: true}, "e")
				h.finish(0, 1, 0, 0)
				require.Equal(t, 1, h.openLetters())
			})
		})
	}
}

// A second replay will send the event that has failed, so the first must not send any later one with its key.
func TestARangeReplayStopsAKeyThatWasBehindAPendingEvent(t *testing.T) {
	for _, failover := range []bool{false, true} {
		inVirtualTime(t, spec.OrderKey, 1, func(t *testing.T, h *harness) {
			// The other key fills the job's window, so that it reads the last event long after the second.
			const between = windowSteps + 100
			h.sendWithKeys(slices.Concat([]string{"a", "a"}, slices.Repeat([]string{"b"}, between), []string{"a"})...)
			for seq := uint64(2); seq <= between+3; seq++ {
				h.resolve(seq)
			}

			h.start(command.JobStart{FromLog: true}, "e")
			stop := h.own()
			time.Sleep(time.Second)
			h.resolve(1)
			if !failover {
				time.Sleep(5 * time.Minute)
			}
			stop()

			h.finish(between, 2, 0, 0)
		})
	}
}

// The emitter can resolve a key's last event early, as when it is cancelled or turns out to be poison.
func TestARangeReplayStillSeesAPendingEventAfterALaterOneOfItsKeyIsResolved(t *testing.T) {
	inVirtualTime(t, spec.OrderKey, 1, func(t *testing.T, h *harness) {
		h.sendWithKeys("a", "a", "a")
		h.resolve(3)
		h.start(command.JobStart{FromLog: true}, "e")
		pending := h.service(h.log).newOfferer(new(h.job()), nil).pending
		require.NoError(t, pending.scanUpTo(t.Context(), 2))

		h.resolve(2)
		reason, _, err := pending.obstacle(t.Context(), item{Delivery: emit.Delivery{Seq: 3, OrderKey: event.KeyHashOf("a")}})

		require.NoError(t, err)
		require.NotEmpty(t, reason)
	})
}

// BenchmarkPendingKeys measures the pass over a backlog of a million events, each with a key of its own.
func BenchmarkPendingKeys(b *testing.B) {
	const backlog, perRequest = 1_000_000, 100
	bed := testbed.New(b)
	bed.Put(spec.Channel{
		Name:      "c",
		Semantics: spec.AtLeastOnce,
		Order:     spec.OrderKey,
		Emitters:  []spec.Emitter{{Name: "e", Kind: spec.KindStdout}},
	})

	events := make([]event.Event, perRequest)
	for first := 0; first < backlog; first += perRequest {
		for i := range events {
			events[i] = testbed.Event(strconv.Itoa(first + i))
			events[i].ServerID, events[i].Subject = true, fmt.Sprint("key ", first+i)
		}
		bed.Commit(bed.RequestOf("c", events...))
	}

	service := New(Deps{Machine: bed.Machine, Log: bed.Log, Filters: routing.NewWorkers(), Logger: slog.New(slog.DiscardHandler)})
	e := bed.Emitter("c", "e")
	j, _ := bed.Machine.PlanJob(command.JobStart{EmitterRef: e.EmitterRef, Target: e.EmitterIndex, FromLog: true})

	var pending *pendingKeys
	for b.Loop() {
		pending = service.newOfferer(&j, nil).pending
		require.NoError(b, pending.scanUpTo(b.Context(), backlog))
	}

	require.Len(b, pending.byKey, maxPendingKeys)
	withKeys := liveHeap()
	pending.byKey = nil
	b.ReportMetric(float64(withKeys-liveHeap())/(1<<20), "MiB-of-keys")
	runtime.KeepAlive(pending)
}

func liveHeap() int64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}
