package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

func TestGoldenSnapshotWithAReleasedBatchRestoresForEver(t *testing.T) {
	r := newHarness(t)
	r.raiseLevel()
	c := channelOf("c", singlesEmitter("e"))
	c.Order, c.OnKeyFailure = spec.OrderTotal, "park"
	r.putChannel(c)
	head := event.Position{Index: r.send("c", "a").Index}
	e := r.assignOwner(r.emitter("c", 0))

	fail := func(at int64, status uint16, parked bool) {
		o := command.Outcome{First: 1, Last: 1, Kind: delivery.Failed, Attempts: 1, At: at, Status: status, Fingerprint: delivery.Fingerprint(status)}
		o.Wait = command.Wait{Head: head, Parked: parked}
		require.Equal(t, command.OK, r.report(e, o))
	}
	start := command.JobStart{ID: [16]byte{1}, EmitterRef: e.EmitterRef, Target: e.EmitterIndex, Error: "400"}

	fail(1, 400, true)
	r.apply(command.AuditIntent{ID: start.ID}, command.StartOf(start, command.JobOptions{Parked: true}))
	fail(2, 503, false)

	m := goldenSnapshot(t, "snapshot-released.bin", r.m)
	batch, _ := m.StuckAt(e.EmitterRef, 1)
	require.Equal(t, StateRetrying, batch.State)
	require.True(t, m.Jobs()[0].SelectsLetter(&batch), "the job still has the batch, although its state and cause have changed")
}
