package fsm

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// withEmitters returns the channel "c" with n emitters, whose names are the prefix and a number from 0.
func withEmitters(prefix string, n int) spec.Channel {
	c := channelOf("c")
	for i := range n {
		c.Emitters = append(c.Emitters, singlesEmitter(fmt.Sprint(prefix, i)))
	}
	return c
}

// A channel has at most maxEmitters emitters, and keeps the delivery counts (ledgers) of the last maxRetired that were
// removed.
func TestEmittersAndTheLedgersOfRemovedOnesAreBounded(t *testing.T) {
	r := newHarness(t)
	require.Equal(t, command.TooMany, r.putChannel(withEmitters("a", maxEmitters+1)).Status)
	require.Equal(t, command.OK, r.putChannel(withEmitters("a", maxEmitters)).Status)

	// One more emitter is removed than the channel remembers, so the ledger of a0 is dropped.
	r.putChannel(withEmitters("b", 1))
	r.putChannel(withEmitters("c", 0))
	rows := r.ledger("c")
	require.Len(t, rows, maxRetired)
	require.Equal(t, "a1", rows[0].Emitter)
	require.Equal(t, "b0", rows[maxRetired-1].Emitter)
}

func TestUnfinishedJobsAreBounded(t *testing.T) {
	r := newHarness(t)
	r.putChannel(withEmitters("e", maxUnfinishedJobs+1))
	r.send("c", "a")

	// Each emitter gets a job, and only the last is one too many.
	for i, e := range r.m.Emitters() {
		r.report(r.assignOwner(e), command.Outcome{First: 1, Last: 1, Kind: delivery.Delivered})
		start := command.JobStart{ID: r.applyIntent(i + 1), EmitterRef: e.EmitterRef, Target: e.EmitterIndex, FromLog: true}

		_, planned := r.m.PlanJob(start)
		require.Equal(t, planned.Status, r.applyStatus(start))
		require.Equal(t, i == maxUnfinishedJobs, planned.Status == command.TooMany)
	}
}

// To preserve order, a replay job remembers each order key whose replay has failed. It keeps running with
// maxBlockedKeys of them, and is aborted at one more.
func TestAJobWithTooManyFailedKeysIsAborted(t *testing.T) {
	for extra, want := range []command.JobState{command.JobRunning, command.JobAborted} {
		r, e, start := withReplayJob(t)

		p := command.JobProgress{ID: start.ID, Epoch: e.Epoch, Node: e.Owner, From: 1, Next: 2}
		p.Blocked = make([]uint64, maxBlockedKeys+extra)
		require.Equal(t, command.OK, r.applyStatus(p))
		require.Equal(t, want, r.m.Jobs()[0].State)
	}
}

func TestSourcesAreBoundedInTheCluster(t *testing.T) {
	r := newSourceHarness(t)
	c := channelOf("other")
	for i := range maxSources {
		c.Sources = append(c.Sources, spec.Source{Name: fmt.Sprint("s", i)})
	}

	// The channel "c" has a source already, so these are one too many.
	require.Equal(t, command.TooMany, r.putChannel(c).Status)
	c.Sources = c.Sources[1:]
	require.Equal(t, command.OK, r.putChannel(c).Status)
}

// A channel tracks the offsets of at most MaxOffsets partitions. At that limit the known ones still advance, but
// neither a producer, a source nor a spec can add another.
func TestAChannelWithAllItsPartitionsTakesOnlyKnownOnes(t *testing.T) {
	r := newHarness(t)
	c := withSource(nil)
	r.putChannel(c)
	known := &event.Offset{Source: "producer", Partition: "p"}
	r.sendWith("c", known, "")

	// The producer has one partition and the request begins with another, so these are one too many.
	req := r.nextRequest(10)
	for i := range MaxOffsets - 1 {
		req.Offsets = append(req.Offsets, command.PartitionOffset{Partition: fmt.Sprint(i)})
	}
	require.Equal(t, command.TooMany, r.commitSource(req))
	req.Offsets = req.Offsets[:MaxOffsets-1]
	require.Equal(t, command.OK, r.commitSource(req))

	require.Equal(t, command.OK, r.commitSource(r.nextRequest(11)))
	require.Equal(t, command.OK, r.sendWith("c", known, "").Status)
	require.Equal(t, command.TooMany, r.sendWith("c", &event.Offset{Source: "producer", Partition: "q"}, "").Status)

	c.Sources = append(c.Sources, spec.Source{Name: "t", StartOffsets: map[string]string{"p": "1:0"}})
	require.Equal(t, command.TooMany, r.putChannel(c).Status)
	c.Sources[1].StartOffsets = nil
	require.Equal(t, command.OK, r.putChannel(c).Status)
}

// The audit trail is limited to MaxAuditBytes, and drops its oldest records to fit. A single record may name at most
// maxTargets targets.
func TestTheTextOfTheAuditTrailIsBounded(t *testing.T) {
	record := AuditRecord{Actor: "1", Action: "22", Reason: "4444", RequestID: "88888888", Detail: "sixteen letters.", Targets: []string{"ab"}}
	const perRecord, perTarget, text = 128, 16, 1 + 2 + 4 + 8 + 16
	require.Equal(t, perRecord+text+perTarget+len("ab"), record.Size(), "the size decides which records every node drops")

	r := newHarness(t)
	targets := slices.Repeat([]string{strings.Repeat("t", 1000)}, maxTargets)
	require.Equal(t, command.Malformed, r.applyStatus(command.AuditIntent{ID: intentID(1), Targets: append(targets, "t")}))

	// Two records more than fit push out the first two.
	fit := MaxAuditBytes / (&AuditRecord{Targets: targets}).Size()
	for i := 1; i <= fit+2; i++ {
		require.Equal(t, command.OK, r.applyStatus(command.AuditIntent{ID: intentID(i), Targets: targets}))
		r.apply(command.AuditOutcome{ID: intentID(i), Result: AuditSuccess})
	}

	require.Len(t, r.m.Audit(AuditQuery{}), fit)
	_, kept := r.m.AuditOf(intentID(2))
	require.False(t, kept)
}

// The state remembers up to maxClosed dead letters that were replayed or discarded (closed), so that a lookup can say
// what became of them.
func TestClosedLettersAreForgottenOldestFirstAlsoInTheCheckpoint(t *testing.T) {
	r := newHarness(t)
	const n = maxClosed + closedChunk + 1
	r.putChannel(channelOf("c", batchEmitter("e", 10_000)))
	e := r.assignOwner(r.emitter("c", 0))

	// The letters are closed in eleven rounds, with a checkpoint after each.
	const perRound = 3003
	var ids []string
	for first := uint64(1); first <= n; first += perRound {
		o := command.Outcome{First: first, Last: min(first+perRound-1, n), Kind: delivery.Dead}
		o.Positions = positions(r.send("c", make([]string, o.Last-first+1)...).Index, 0, uint32(o.Last-first+1))
		r.report(e, o, command.Outcome{First: o.First, Last: o.Last, Kind: delivery.Discarded})
		require.NoError(t, r.m.Checkpoint())
		for _, p := range o.Positions {
			ids = append(ids, r.m.DeadLetterID(e.EmitterRef, p))
		}
	}

	// Letters are forgotten in whole chunks, so an excess of a chunk and one letter costs two chunks.
	for _, m := range []*Machine{r.m, r.reopen()} {
		for i, known := range map[int]bool{0: false, 2*closedChunk - 1: false, 2 * closedChunk: true, n - 1: true} {
			require.Equal(t, known, m.FindLetter(ids[i]).Closed, i)
		}
	}
}

// A carry command copies pending events to the end of the log. Each case spoils a valid carry of the first two of four
// events.
func TestACarryThatContradictsTheLogIsMalformed(t *testing.T) {
	for name, spoil := range map[string]func(*harness, *command.Carry){
		"no events":          func(r *harness, c *command.Carry) { c.Spans, c.Body = nil, requestOf(t, c.ChannelIndex, 0, nil).Body },
		"a broken request":   func(_ *harness, c *command.Carry) { c.Body = c.Body[:len(c.Body)-1] },
		"too few positions":  func(_ *harness, c *command.Carry) { c.Spans = c.Spans[:1] },
		"another channel":    func(r *harness, c *command.Carry) { c.Body = requestOf(t, c.ChannelIndex+1, 0, nil, "", "").Body },
		"the number 0":       func(_ *harness, c *command.Carry) { c.First = 0 },
		"a future event":     func(_ *harness, c *command.Carry) { c.First = 4 },
		"an overflow":        func(_ *harness, c *command.Carry) { c.First = math.MaxUint64 },
		"a future position ": func(r *harness, c *command.Carry) { c.Spans[1].Index = r.index + 1 },
	} {
		r, _, at := withTwoBatches(t)
		c := r.carryCommand("c", 1, 2, notCarried, at)
		spoil(r, &c)
		require.Equal(t, command.Malformed, r.carry(c), name)
	}
}

// An event is needed while it is pending or dead at any emitter. The estimates of needed log bytes count it once, even
// if two emitters need it or it was copied forward (carried). All events have one size here, so the estimates are
// exact.
func TestEstimatesOfBytesCountEachNeededEventOnce(t *testing.T) {
	r := newHarness(t)
	r.putChannel(channelOf("c", singlesEmitter("slow"), singlesEmitter("fast")))
	slow := r.assignOwner(r.emitter("c", 0))
	fast := r.assignOwner(r.emitter("c", 1))

	// Four requests have 100 events each.
	var at []event.Position
	for i := range 4 {
		ids := make([]string, 100)
		for k := range ids {
			ids[k] = fmt.Sprintf("%d%03d", i, k)
		}
		at = append(at, positions(r.send("c", ids...).Index, 0, 100)...)
	}

	c, _ := r.m.Channel("c")
	size := c.Bytes / 400
	request := r.m.Written(c.Index, at[399].Index)
	require.Positive(t, request)

	const envelope = 48 // the bytes that the log adds to each event
	type events struct{ needed, total uint64 }
	estimate := func(below uint64) events {
		needed, total := r.m.NeededEstimate(below)
		return events{needed: needed / size, total: total / size}
	}
	holding := func() Holding { _, all := r.m.Holdings(); return all }

	// The slow emitter needs 180 events: 101 to 110 are dead, and 111 to 130 and 251 to 400 are pending.
	// The 50 that the fast one needs are among them.
	r.report(fast, command.Outcome{First: 1, Last: 350, Kind: delivery.Delivered})
	r.report(slow, command.Outcome{First: 1, Last: 100, Kind: delivery.Delivered}, command.Outcome{First: 131, Last: 250, Kind: delivery.Delivered},
		command.Outcome{First: 101, Last: 110, Kind: delivery.Dead, Positions: at[100:110]})
	require.Zero(t, estimate(at[100].Index))
	require.Equal(t, events{needed: 30, total: 100}, estimate(at[200].Index))
	require.Equal(t, events{needed: 80, total: 200}, estimate(at[300].Index))
	require.Equal(t, events{needed: 180, total: 300}, estimate(r.index+1))
	require.EqualValues(t, 180*(size+envelope), holding().Needed)
	require.InEpsilon(t, 3*request, holding().Pinned, 0.1)
	require.Equal(t, 170*size, r.current(slow).UnresolvedBytes)

	// Carrying its 30 needed events frees the second request. Ids of four digits give the copies the same size.
	carry := r.carryCommand("c", 101, 130, notCarried, at)
	carry.Body = requestOf(t, c.Index, 0, nil, strings.Fields(strings.Repeat("0000 ", 30))...).Body
	require.Equal(t, command.OK, r.carry(carry))
	require.Equal(t, events{needed: 50, total: 100}, estimate(at[300].Index))
	require.Equal(t, events{needed: 180, total: 230}, estimate(r.index+1))
	require.EqualValues(t, 180*(size+envelope), holding().Needed)
	require.InEpsilon(t, 2*request+int64(30*(size+envelope)), holding().Pinned, 0.1)
	require.Equal(t, 170*size, r.current(slow).UnresolvedBytes)
}

func TestAReadOfSomethingUnknownFindsNothing(t *testing.T) {
	r, e, _ := withReplayJob(t)
	m := r.m
	gone := delivery.EmitterRef{ChannelIndex: 99, EmitterIndex: 99}
	id := strings.Repeat("0", 32)

	// Every value that these reads return must be zero or false.
	for i, result := range [][]any{
		found(m.Channel("x")), found(m.ChannelByIndex(99)), found(m.ChannelIs("x", nil)), found(m.ChannelIs("c", nil)), found(m.LedgerOf("x")),
		found(m.Emitter(gone)), found(m.EmitterNamed(99, "e")), found(m.EmitterNamed(e.ChannelIndex, "x")), found(m.Ownership(gone)),
		found(m.BatchOf(gone, 1)), found(m.BatchOf(e.EmitterRef, 9)), found(m.Retry(gone, 1)), found(m.OldestPending(gone)),
		found(m.StuckAt(gone, 1)), found(m.FindStuck(id)), found(m.FindStuck("x")), found(m.DeadLetterOf(gone, 1)),
		found(m.Carried(99, 1)), found(m.CarriedAt(99, event.Position{})), found(m.CarriedAt(e.ChannelIndex, event.Position{})),
		found(m.Point(99, 1)), found(m.Offset("x", "", "")), found(m.Offset("c", "", "")), found(m.Source(99)), found(m.Rejects(1)),
		found(m.Job([16]byte{9})), found(m.JobOf(gone)), found(m.AuditOf([16]byte{9})), found(newHarness(t).m.HashKey()),
		found(m.Queue("x")), found(m.CarriedBefore(99, event.Position{})), found(m.LetterPosition(99, 1)), found(m.StretchAt(99, 1)),
		{m.Batches(gone, 0, 1), m.BatchLetters(gone, 1), m.SettledBelow(gone), m.FindLetter(id), m.FindLetter(id[1:])},
		{m.SeqFrom(99, 1), m.IndexBefore(99, 1), m.Written(99, 1), m.Offsets("x"), m.Undecided("n1"), m.PendingAfter(gone, 0)},
	} {
		for _, value := range result {
			require.Zero(t, value, "read %d", i)
		}
	}

	require.True(t, m.Resolved(gone, 1), "nobody must send the events of a removed emitter")
	require.True(t, m.AllResolved(gone, 1, 2), "nobody must send the events of a removed emitter")
	require.Equal(t, []uint64{1, 2}, m.ResolvedOf(gone, 1, 2))
}

// NeverSent is true for poison that was set aside before its batch was sent, because the event was invalid or an
// expression failed on it. It is never true for an ordinary dead letter.
func TestOnlyPoisonThatWasLeftOutOfItsBatchLacksAVerdict(t *testing.T) {
	const valid, invalid = false, true // whether the event was flagged as poison when it was accepted

	for cause, leftOut := range map[delivery.Cause]bool{
		delivery.CauseInvalid:    true,
		delivery.CauseExpression: true,
		delivery.CauseRequest:    false,
		delivery.CauseOther:      false,
	} {
		poison := FailedDelivery{State: StatePoison, Cause: cause}
		require.Equal(t, leftOut, poison.NeverSent(valid))
		require.True(t, poison.NeverSent(invalid))

		dead := FailedDelivery{State: StateDead, Cause: cause}
		require.False(t, dead.NeverSent(invalid))
	}
}

// A reader finds an event by scanning the log from the nearest point of a sparse index. A new point is set after
// pointBytes, so that the scan stays short.
func TestALargeRequestGetsAPointOfItsOwn(t *testing.T) {
	r := newHarness(t)
	c := r.putChannel(channelOf("c"))
	for _, id := range []string{"a", "b=" + strings.Repeat("x", pointBytes), "c", "d"} {
		r.send("c", id)
	}

	// A new point follows the large second event, so a reader of the fourth starts at the third.
	p, _ := r.m.Point(c.Index, 4)
	require.EqualValues(t, 3, p.Seq)
}

// A channel's source offsets have a version by which readers notice changes. Both a commit and the removal of a source
// give it a new value.
func TestTheVersionOfOffsetsChangesWithThem(t *testing.T) {
	r := newSourceHarness(t)
	initial := r.m.OffsetsVersions()["c"]

	r.commitSource(r.nextRequest(10))
	committed := r.m.OffsetsVersions()["c"]
	require.NotEqual(t, initial, committed)

	r.putChannel(channelOf("c")) // without the source
	removed := r.m.OffsetsVersions()["c"]
	require.NotEqual(t, initial, removed)
	require.NotEqual(t, committed, removed)
}

func TestACommandForSomethingUnknownIsRejectedAndChangesNothing(t *testing.T) {
	r, e, _ := withReplayJob(t)
	gone := delivery.EmitterRef{ChannelIndex: e.ChannelIndex, EmitterIndex: 99}
	r.applyIntent(7)

	for want, commands := range map[command.Status][]command.Command{
		command.NoSuchEmitter: {
			command.Assign{Items: []command.Assignment{{EmitterRef: gone}}},
			command.EmitterPause{EmitterRef: gone},
			command.Outcomes{EmitterRef: gone},
			command.ReplayClaim{EmitterRef: gone},
			command.ReplayRelease{EmitterRef: gone},
			command.Discard{EmitterRef: gone},
			command.Verdicts{Items: []command.VerdictRange{{EmitterRef: gone}}},
			command.SourceGap{Source: 99},
			command.GapDecision{Source: 99},
			command.JobStart{ID: intentID(7), EmitterRef: gone, Target: e.EmitterIndex},
		},
		command.NoSuchChannel: {command.ChannelDelete{Name: "x"}, command.Carry{ChannelIndex: 99}},
		command.Malformed: {
			command.ChannelPut{Spec: []byte("{}")}, command.ChannelPut{Spec: []byte("{")}, command.JobControl{State: command.JobPaused}, command.JobProgress{},
		},
	} {
		for _, c := range commands {
			_, _, before := r.m.StateHash()
			require.Equal(t, want, statusOf(r.apply(c)[0]), "%T", c)

			// Compare the hashes of all tables, except those that record every entry.
			_, _, after := r.m.StateHash()
			before["meta"], before["terms"] = after["meta"], after["terms"]
			before["changes"] = after["changes"] // it notes every command, because a rejected one may hold a payload too
			require.Equal(t, before, after, "%T", c)
		}
	}
}

// Events that are copied forward in the log (carried) keep their original positions in memory, as spans. A carry that
// would exceed MaxCarriedSpans is rejected.
func TestCarriedSpansAreBounded(t *testing.T) {
	r, _, at := withTwoBatches(t) // Events 1-2 and 3-4 are pending, and at has their log positions.

	// Earlier carries have left space for two spans, and carryCommand makes one for each event.
	r.m.mu.locations.spans = MaxCarriedSpans - 2
	require.Equal(t, command.OK, r.carry(r.carryCommand("c", 1, 2, notCarried, at)))
	require.Equal(t, command.TooMany, r.carry(r.carryCommand("c", 3, 3, notCarried, at)))
}

// At maxChannels, a new channel is rejected, but existing ones can still be changed.
func TestAClusterWithAllItsChannelsStillTakesChangesToThem(t *testing.T) {
	r := newHarness(t)

	// Listing one channel many times stands for a cluster that has space for only one more.
	other := r.m.mu.channels[r.putChannel(channelOf("other")).Index]
	for i := range uint64(maxChannels - 2) {
		r.m.mu.channels[1000+i] = other
	}

	require.Equal(t, command.OK, r.putChannel(channelOf("last")).Status)
	require.Equal(t, command.TooMany, r.putChannel(channelOf("more")).Status)
	require.Equal(t, command.OK, r.putChannel(channelOf("last", singlesEmitter("e"))).Status)
}

func TestGoldenSnapshotWithCausesRestoresForEver(t *testing.T) {
	r := newHarness(t)
	r.putChannel(channelOf("c", singlesEmitter("e")))
	sent := r.send("c", "a", "b")
	e := r.assignOwner(r.emitter("c", 0))
	r.report(e, command.Outcome{First: 1, Last: 1, Kind: delivery.Poison, Positions: positions(sent.Index, 0, 1), Cause: delivery.CauseExpression})
	r.report(e, command.Outcome{First: 2, Last: 2, Kind: delivery.Failed, Attempts: 1, At: 1, Cause: delivery.CauseTransform})

	m := goldenSnapshot(t, "snapshot-causes.bin", r.m)
	letter, _ := m.DeadLetterOf(e.EmitterRef, 1)
	require.Equal(t, delivery.CauseExpression, letter.Cause)
	retry, _ := m.Retry(e.EmitterRef, 2)
	require.Equal(t, delivery.CauseTransform, retry.Cause)
}
