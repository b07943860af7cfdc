package routing

import (
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/deferral"
	"penstock/internal/expr"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
	"penstock/node/storage/logread"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// routerWith creates the channel c, with the emitters e0, e1 and so on.
func routerWith(t *testing.T, filters ...string) (*Router, *testbed.Bed) {
	b := testbed.New(t)
	setFilters(b, filters...)
	for _, e := range b.Machine.Emitters() {
		b.Own(e, "n1")
	}
	return routerOn(b), b
}

func routerOn(b *testbed.Bed) *Router {
	return New(Deps{
		NodeID:  "n1",
		Machine: b.Machine,
		Reader:  logread.New(b.Log, b.Machine, 1<<20),
		Cluster: b,
		Workers: NewWorkers(),
		Logger:  slog.New(slog.DiscardHandler),
	})
}

func setFilters(b *testbed.Bed, filters ...string) {
	c := spec.Channel{Name: "c", Semantics: spec.AtLeastOnce, Order: spec.OrderNone}
	for i, f := range filters {
		c.Emitters = append(c.Emitters, spec.Emitter{Name: fmt.Sprint("e", i), Kind: spec.KindStdout, Filter: f})
	}
	b.Put(c)
}

// runRound reports whether work is left. In its virtual time, a turn never ends early.
func runRound(t *testing.T, r *Router) (more bool) {
	synctest.Test(t, func(t *testing.T) {
		for _, filters := range r.due() {
			verdicts, err := r.decide(t.Context(), filters)
			require.NoError(t, err)
			_, err = r.deps.Cluster.Propose(t.Context(), command.Verdicts{Node: "n1", Items: verdicts}.Append(nil))
			require.NoError(t, err)
		}
	})
	return len(r.due()) > 0
}

func TestSixtyEmittersShareOneCommit(t *testing.T) {
	var filters, ids []string
	for i := range 60 {
		filters, ids = append(filters, fmt.Sprintf(`data.id == "%d"`, i)), append(ids, fmt.Sprint(i))
	}
	r, b := routerWith(t, filters...)

	sent := b.Send("c", ids...)
	runRound(t, r)
	runRound(t, r)

	require.Equal(t, sent.Index+1, b.Applied())
	for i, e := range b.Machine.Emitters() {
		seq := uint64(i + 1)
		require.Equal(t, []fsm.Batch{{First: seq, Last: seq}}, b.Machine.Batches(e.EmitterRef, 0, 100))
	}
}

func TestAPausedEmitterDecidesEachEventByTheFilterOfItsTime(t *testing.T) {
	r, b := routerWith(t, `event.id.startsWith("a")`)
	ref := b.Emitter("c", "e0").EmitterRef
	b.Commit(command.EmitterPause{EmitterRef: ref, Paused: true})
	b.Send("c", "a1", "b1")
	setFilters(b, `event.id.startsWith("b")`)
	b.Send("c", "a2", "b2")
	runRound(t, r)
	runRound(t, r)
	require.Equal(t, []uint64{2, 3}, b.Machine.ResolvedOf(ref, 1, 4))
}

func TestAnExpensiveFilterFallsBehindAloneAndDropsNothing(t *testing.T) {
	r, b := routerWith(t, costly, `false`)
	large := testbed.Event("")
	large.Data = fmt.Appendf(nil, "%q", strings.Repeat("x", 500_000))
	b.Commit(b.RequestOf("c", large, large, large))
	require.True(t, runRound(t, r))
	require.EqualValues(t, 2, b.Emitter("c", "e0").DecidedSeq)
	require.EqualValues(t, 3, b.Emitter("c", "e1").Filtered)
	require.False(t, runRound(t, r))
	resolved, failed := b.Machine.Excluded(b.Emitter("c", "e0").EmitterRef, fsm.Batch{First: 1, Last: 3})
	require.Empty(t, resolved)
	require.Equal(t, []uint64{1, 2, 3}, failed)
}

func TestAnInvalidEventIsNotFiltered(t *testing.T) {
	r, b := routerWith(t, `false`)
	e := b.Emitter("c", "e0")
	body, err := event.EncodeRequest(nil, event.RequestHeader{ChannelIndex: e.ChannelIndex, SpecVersion: e.ChannelVersion}, event.HashKey{1}, []event.Event{testbed.Event("a"), testbed.Event("b")}, []bool{true, false}, nil)

	require.NoError(t, err)
	b.Commit(command.Request{Body: body})
	runRound(t, r)
	require.Equal(t, []uint64{2}, b.Machine.ResolvedOf(e.EmitterRef, 1, 2))
}

func TestAFailureMakesPoison(t *testing.T) {
	r, b := routerWith(t, `data.id > 1`, `data.absent > 1`)
	b.Send("c", "not a number")
	runRound(t, r)
	filtered, failed := b.Machine.Excluded(b.Emitter("c", "e0").EmitterRef, fsm.Batch{First: 1, Last: 1})
	require.Empty(t, filtered)
	require.Equal(t, []uint64{1}, failed)
	require.EqualValues(t, 1, b.Emitter("c", "e1").Filtered)
}

// The entry of the later event may go out just before the verdicts reach the leader, and so not take them along.
func TestVerdictsAreDeferredOnlyUntilALaterEventWaitsForThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, b := routerWith(t, `false`)
		b.Send("c", "first")
		due := slices.Collect(maps.Values(r.due()))
		require.Len(t, due, 1)
		verdicts, err := r.decide(t.Context(), due[0])
		require.NoError(t, err)
		ctx := r.deferIfUnawaited(t.Context(), verdicts)
		synctest.Wait()
		require.NotNil(t, deferral.Of(ctx))

		b.Send("c", "later")
		synctest.Wait()
		require.Nil(t, deferral.Of(ctx))
		require.Nil(t, deferral.Of(r.deferIfUnawaited(t.Context(), verdicts)))
	})
}

func TestDeferredVerdictsAreHurriedForAnotherEmitterOfTheChannel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := testbed.New(t)
		b.Put(spec.Channel{
			Name:      "c",
			Semantics: spec.AtLeastOnce,
			Order:     spec.OrderNone,
			Emitters: []spec.Emitter{
				{Name: "none", Kind: spec.KindStdout, Filter: `false`},
				{Name: "lingers", Kind: spec.KindStdout, Filter: `true`, Batch: spec.Batch{Events: 10, Linger: spec.Duration(time.Second)}},
			},
		})
		for _, e := range b.Machine.Emitters() {
			b.Own(e, "n1")
		}
		r := routerOn(b)
		b.Send("c", "a")
		none := b.Emitter("c", "none")
		verdicts := []command.VerdictRange{{EmitterRef: none.EmitterRef, Epoch: none.Epoch, First: 1, Last: 1}}
		ctx := r.deferIfUnawaited(t.Context(), verdicts)
		synctest.Wait()
		require.NotNil(t, deferral.Of(ctx))

		b.Advance(time.Second)
		b.Commit(command.Tick{}) // it was on its way, so it does not take the verdicts along
		synctest.Wait()
		require.Nil(t, deferral.Of(ctx))
	})
}

func TestAVerdictAsksTheTransformThatReplacedAnother(t *testing.T) {
	r, b := routerWith(t, "")

	// Each transform gets one event. The first and the last one fail, because the event lacks their field.
	for _, transform := range []string{`{"a": data.absent}`, `{"a": data.id}`, `{"b": data.absent}`} {
		b.Put(spec.Channel{
			Name:      "c",
			Semantics: spec.AtLeastOnce,
			Order:     spec.OrderNone,
			Emitters:  []spec.Emitter{{Name: "e0", Kind: spec.KindStdout, Transform: transform, Batch: spec.Batch{Events: 2}}},
		})
		b.Send("c", "")
		runRound(t, r)
	}

	_, failed := b.Machine.Excluded(b.Emitter("c", "e0").EmitterRef, fsm.Batch{First: 1, Last: 3})
	require.Equal(t, []uint64{1, 3}, failed)
}

// No filter would match the empty event, so the real one would count as filtered and never be sent.
func TestAFilterNeverJudgesThePlaceholderOfAPendingEvent(t *testing.T) {
	r, b := routerWith(t, `event.id.startsWith("a")`)
	b.Send("c", "a1")
	b.EraseInLog(b.Send("c", "a2").Index)

	runRound(t, r)
	require.EqualValues(t, 1, b.Emitter("c", "e0").DecidedSeq)
	require.Zero(t, b.Emitter("c", "e0").Filtered)
}

func TestOnlyTheNamedFiltersJudgeARestoredCopy(t *testing.T) {
	r, b := routerWith(t, failing, failing)
	e := testbed.Event("a")
	e.SetOwn(event.ExtensionQueue, event.AddressedTo("e0", "e1"))
	e.SetOwn(event.ExtensionUnfiltered, "e0")
	b.Commit(b.RequestOf("c", e))
	runRound(t, r)

	for name, want := range map[string]expr.Verdict{"e0": expr.Failed, "e1": expr.Match} {
		emitter := b.Emitter("c", name)
		_, failed := b.Machine.Excluded(emitter.EmitterRef, fsm.Batch{First: 1, Last: 1})
		require.Equal(t, want == expr.Failed, len(failed) > 0, name)

		again, err := NewWorkers().Gate(b.Machine, emitter.EmitterRef).Again(t.Context(), &emitter.Spec, e, event.Position{}, 0)
		require.NoError(t, err)
		require.Equal(t, want, again.Verdict, name)
	}
}
