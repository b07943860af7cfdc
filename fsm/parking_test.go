package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/internal/spec"
)

// parkingHarness has an emitter with a filter and batches of two events.
type parkingHarness struct {
	*oneEmitterHarness
	t    *testing.T
	last uint64
}

func newParkingHarness(t *testing.T) *parkingHarness {
	return &parkingHarness{oneEmitterHarness: newOneEmitterHarness(t, batchesOf(2), someFilter), t: t}
}

func (r *parkingHarness) configure(order spec.Order, onKeyFailure string, semantics spec.Semantics) {
	c := channelOf("c", r.spec)
	c.Order, c.OnKeyFailure, c.Semantics = order, onKeyFailure, semantics
	require.Equal(r.t, command.OK, r.putChannel(c).Status)
}

// failBatch accepts a batch, and commits that the filter fails for its last event.
func (r *parkingHarness) failBatch() Batch {
	r.accept(2)
	b := Batch{r.last + 1, r.last + 2}
	r.last = b.Last

	r.apply(command.Verdicts{Node: "n1", Items: []command.VerdictRange{{
		EmitterRef: r.info.EmitterRef,
		Epoch:      r.info.Epoch,
		First:      b.First,
		Last:       b.Last,
		Selected:   []uint64{b.First, b.Last},
		Failed:     []uint64{b.Last},
	}}})
	return b
}

// holds reports whether the failed event of b would stay pending with a key, and without one.
func (r *parkingHarness) holds(b Batch) [2]bool {
	p := r.emitter("c", 0).Parking
	return [2]bool{p.Holds(b, b.Last, 7), p.Holds(b, b.Last, 0)}
}

var holdsNone, holdsKeyed, holdsAll = [2]bool{}, [2]bool{true, false}, [2]bool{true, true}

// An owner that didn't park may have sent the batch without the failed event.
func TestVerdictsFromBeforeParkingBeganStayPoison(t *testing.T) {
	for name, before := range map[string]func(*parkingHarness){
		"level 1":  func(r *parkingHarness) { r.configure(spec.OrderTotal, "park", spec.AtLeastOnce) },
		"skip":     func(r *parkingHarness) { r.raiseLevel(); r.configure(spec.OrderTotal, "skip", spec.AtLeastOnce) },
		"no order": func(r *parkingHarness) { r.raiseLevel(); r.configure(spec.OrderNone, "park", spec.AtLeastOnce) },
		"at most once": func(r *parkingHarness) {
			r.raiseLevel()
			r.configure(spec.OrderTotal, "park", spec.AtMostOnce)
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newParkingHarness(t)
			before(r)
			earlier := r.failBatch()
			require.Equal(t, holdsNone, r.holds(earlier))

			r.configure(spec.OrderTotal, "park", spec.AtLeastOnce)
			r.raiseLevel()
			later := r.failBatch()
			require.Equal(t, holdsNone, r.holds(earlier))
			require.Equal(t, holdsAll, r.holds(later))
			require.Equal(t, holdsAll, r.holds(Batch{earlier.Last, earlier.Last}), "a batch of one has no rest that could have been sent")

			r.configure(spec.OrderTotal, "skip", spec.AtLeastOnce)
			r.configure(spec.OrderTotal, "park", spec.AtLeastOnce)
			require.Equal(t, holdsNone, r.holds(later))
		})
	}
}

func TestAChangeOfTheOrderKeepsParkedKeysParked(t *testing.T) {
	r := newParkingHarness(t)
	r.raiseLevel()
	r.configure(spec.OrderKey, "park", spec.AtLeastOnce)
	b := r.failBatch()
	require.Equal(t, holdsKeyed, r.holds(b))

	r.configure(spec.OrderTotal, "park", spec.AtLeastOnce)
	require.Equal(t, holdsKeyed, r.holds(b), "an event without a key may have been left out")
	require.Equal(t, holdsAll, r.holds(r.failBatch()))
}

func TestGoldenSnapshotWithAStartOfParkingRestoresForEver(t *testing.T) {
	r := newParkingHarness(t)
	r.configure(spec.OrderKey, "park", spec.AtLeastOnce)
	r.failBatch()
	r.raiseLevel()
	r.failBatch()
	r.configure(spec.OrderTotal, "park", spec.AtLeastOnce)

	e, _ := goldenSnapshot(t, "snapshot-parking.bin", r.m).Emitter(r.info.EmitterRef)
	require.Equal(t, Parking{Keyed: true, Keyless: true, from: parkFrom{keyed: 3, keyless: 5}}, e.Parking)
}
