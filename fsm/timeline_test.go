package fsm

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// withOwnedEmitter returns a cluster of the first level with a channel "c" that keeps no history, and its emitter.
func withOwnedEmitter(t *testing.T) (*harness, EmitterInfo) {
	r := newHarness(t)
	r.apply(command.ClusterInit{ClusterID: [16]byte{1}})

	c := channelOf("c", singlesEmitter("e"))
	c.Retention.Keep = 0
	r.putChannel(c)
	return r, r.assignOwner(r.emitter("c", 0))
}

// elect lets a second pass, and begins a new leader's timeline.
func (r *harness) elect() {
	r.stamp += second
	r.apply(command.Timeline{ID: hashID("leader", nil, uint64(r.stamp)), Wall: r.stamp})
}

// copyOfDisk returns a cluster with the same log.
func (r *harness) copyOfDisk() *harness {
	c := newHarness(r.t)
	for _, data := range r.log {
		c.index++
		_, err := c.m.Apply(c.index, c.term, data)
		require.NoError(r.t, err)
	}
	c.log = append(c.log, r.log...)
	return c
}

// named is an event of the channel "c", with all that destinations and operators know it by.
type named struct {
	seq      uint64
	position event.Position

	batch, letter, message string
	mark                   uint64
}

func namesOf(m *Machine, e EmitterInfo, seq uint64, at event.Position) named {
	return named{
		seq:      seq,
		position: at,
		batch:    m.BatchID(e.EmitterRef, at, at),
		letter:   m.DeadLetterID(e.EmitterRef, at),
		message:  m.MessageID(at),
		mark:     m.Marks(e.ChannelIndex).Of(seq),
	}
}

// accept sends one event to the channel "c". The id may be empty.
func (r *harness) accept(e EmitterInfo, id string) named {
	at := event.Position{Index: r.send("c", id).Index}
	return namesOf(r.m, e, r.current(e).NextSeq-1, at)
}

func (n named) requireUnchanged(t *testing.T, r *harness, e EmitterInfo) {
	t.Helper()
	require.NoError(t, r.m.Checkpoint())
	for _, m := range []*Machine{r.m, r.reopen()} {
		require.Equal(t, n, namesOf(m, e, n.seq, n.position))
	}
}

func (r *harness) resolve(e EmitterInfo, n named, kind delivery.Kind) {
	outcome := command.Outcome{First: n.seq, Last: n.seq, Kind: kind}
	if kind == delivery.Dead {
		outcome.Positions = []event.Position{n.position}
	}
	require.Equal(r.t, command.OK, r.report(e, outcome))
}

func TestAnOlderDiskGivesNewEventsIDsAndMarksOfTheirOwn(t *testing.T) {
	for name, begin := range map[string]func(*harness){
		"an election":    (*harness).elect,
		"a raised level": (*harness).raiseLevel,
	} {
		lost, e := withOwnedEmitter(t)
		if name == "an election" {
			lost.raiseLevel()
		}
		pending := lost.accept(e, "")
		older := lost.copyOfDisk()

		begin(lost)
		old := lost.accept(e, "")

		older.stamp = lost.stamp + second
		begin(older)
		fresh := older.accept(e, "")

		require.Equal(t, old.position, fresh.position, name)
		require.NotEqual(t, old.batch, fresh.batch, name)
		require.NotEqual(t, old.letter, fresh.letter, name)
		require.NotEqual(t, old.message, fresh.message, name)
		require.Greater(t, fresh.mark, old.mark, name)
		pending.requireUnchanged(t, older, e)

		_, exists := older.m.Marks(e.ChannelIndex).Seq(old.mark)
		require.False(t, exists, "after %s, the mark of a lost event names another", name)
		_, exists = older.m.PositionOfMessage(old.message)
		require.False(t, exists, "after %s, the id of a lost message names another", name)
	}
}

// Nodes are stopped one by one, so the lost part of the log usually ends with an election.
func TestNewMarksAreAboveThoseOfALongLostFutureWithALateElection(t *testing.T) {
	lost, e := withOwnedEmitter(t)
	lost.raiseLevel()
	older := lost.copyOfDisk()

	lost.send("c", make([]string, 1000)...)
	lost.elect()
	last := lost.accept(e, "")

	older.apply(command.Timeline{ID: [16]byte{9}, Wall: lost.stamp + 10*microsecond})
	require.Greater(t, older.accept(e, "").mark, last.mark)
}

func TestNewMarksAreAboveLostOnesAfterALeaderWhoseClockWasAhead(t *testing.T) {
	lost, e := withOwnedEmitter(t)
	lost.raiseLevel()
	lost.apply(command.Timeline{ID: [16]byte{9}, Wall: lost.stamp + 3600*second})
	older := lost.copyOfDisk()

	lost.elect()
	old := lost.accept(e, "")

	older.stamp = lost.stamp
	older.elect()
	require.Greater(t, older.accept(e, "").mark, old.mark)
}

func TestEventsOfTheFirstLevelKeepTheirIDsAndMarks(t *testing.T) {
	r, e := withOwnedEmitter(t)
	before := r.accept(e, "")
	require.Equal(t, before.seq, before.mark)

	// A request may share the entry that raises the level.
	c, _ := r.m.Channel("c")
	r.apply(command.Feature{Level: secondLevel}, requestOf(t, c.Index, c.Version, nil, ""))
	beside := namesOf(r.m, e, 2, event.Position{Index: r.index})
	require.Equal(t, beside.seq, beside.mark)

	r.accept(e, "")
	r.elect()
	r.accept(e, "")
	before.requireUnchanged(t, r, e)
	beside.requireUnchanged(t, r, e)
}

func TestMarksAscendWhenTheWallClockGoesBack(t *testing.T) {
	r, e := withOwnedEmitter(t)
	r.raiseLevel()
	for i, wall := range []int64{r.stamp + second, r.stamp - second, -1, r.stamp + second + microsecond} {
		r.apply(command.Timeline{ID: [16]byte{byte(i)}, Wall: wall})
		r.send("c", "", "", "")
	}

	marks := r.m.Marks(e.ChannelIndex)
	for seq := uint64(1); seq <= 12; seq++ {
		require.Greater(t, marks.Of(seq+1), marks.Of(seq))
		inverse, ok := marks.Seq(marks.Of(seq))
		require.True(t, ok)
		require.Equal(t, seq, inverse)
	}

	_, ok := marks.Seq(marks.Of(13))
	require.False(t, ok, "that event has not been accepted")
}

func TestAPluginsEpochRisesAcrossAnOlderDiskAndWithEachOwner(t *testing.T) {
	lost, first := withOwnedEmitter(t)
	lost.raiseLevel()
	older := lost.copyOfDisk()

	successor := lost.assignOwner(lost.assignOwner(first))
	stored := lost.m.PluginEpoch(successor.EmitterRef, successor.Epoch)
	lost.elect()
	require.Less(t, lost.m.PluginEpoch(first.EmitterRef, first.Epoch), stored, "a replaced owner stays fenced")

	older.stamp = lost.stamp
	older.elect()
	require.Greater(t, older.m.PluginEpoch(first.EmitterRef, first.Epoch), stored)
}

// outliveTimelines has so many elections, each with a delivered event, that the earlier timelines may be pruned.
func (r *harness) outliveTimelines(e EmitterInfo) {
	for range keptTimelines + 10 {
		r.elect()
		r.resolve(e, r.accept(e, ""), delivery.Delivered)
	}
}

func TestATimelineIsPrunedOnlyWhenNothingUsesIt(t *testing.T) {
	for name, c := range map[string]struct {
		id       string
		use      func(*harness, EmitterInfo, named)
		carried  bool // it is carried after the elections
		holdsAll bool // it keeps the later timelines too
		markless bool // the event can't be sent any more
	}{
		"a pending event":  {holdsAll: true, use: func(*harness, EmitterInfo, named) {}},
		"an open letter":   {holdsAll: true, use: func(r *harness, e EmitterInfo, n named) { r.resolve(e, n, delivery.Dead) }},
		"a carried event":  {carried: true, use: func(*harness, EmitterInfo, named) {}},
		"a carried letter": {carried: true, use: func(r *harness, e EmitterInfo, n named) { r.resolve(e, n, delivery.Dead) }},
		"a closed letter": {markless: true, use: func(r *harness, e EmitterInfo, n named) {
			r.resolve(e, n, delivery.Dead)
			r.applyToLetters(command.Discard{EmitterRef: e.EmitterRef, Intent: r.applyIntent(1), Seqs: []uint64{n.seq}})
			require.True(t, r.m.FindLetter(n.letter).Closed)
		}},
		"a remembered id": {id: "order", holdsAll: true, markless: true, use: func(r *harness, e EmitterInfo, n named) { r.resolve(e, n, delivery.Delivered) }},
		"kept history": {holdsAll: true, use: func(r *harness, e EmitterInfo, n named) {
			r.resolve(e, n, delivery.Delivered)
			c, _ := r.m.Channel("c")
			c.Spec.Retention.Keep = spec.Duration(3600 * second)
			r.putChannel(c.Spec)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			r, e := withOwnedEmitter(t)
			r.raiseLevel()
			r.elect()
			used := r.accept(e, c.id)
			c.use(r, e, used)
			r.outliveTimelines(e)
			if c.carried {
				require.Equal(t, command.OK, r.carry(r.carryCommand("c", 1, 1, notCarried, []event.Position{used.position})))
				r.elect()
				r.accept(e, "")
			}

			if c.markless {
				used.mark = r.m.Marks(e.ChannelIndex).Of(used.seq)
			}
			used.requireUnchanged(t, r, e)
			if !c.holdsAll {
				require.Len(t, r.m.mu.timelines, keptTimelines+1)
				require.LessOrEqual(t, len(r.m.Marks(e.ChannelIndex).runs), 4)
			}
		})
	}
}

func TestOnlyTheTimelinesOfPrunedEntriesAreUncertain(t *testing.T) {
	r, e := withOwnedEmitter(t)
	r.raiseLevel()

	timelines := map[uint64]Timeline{}
	for range keptTimelines + 20 {
		r.elect()
		n := r.accept(e, "")
		r.resolve(e, n, delivery.Delivered)
		timelines[n.position.Index], _ = r.m.TimelineAt(n.position.Index)
	}
	require.Len(t, r.m.mu.timelines, keptTimelines)

	known := 0
	for index, was := range timelines {
		if now, certain := r.m.TimelineAt(index); certain {
			require.Equal(t, was.ID, now.ID)
			known++
		}
	}
	require.Equal(t, keptTimelines, known)
}

func TestAForkEndsATimeline(t *testing.T) {
	r, e := withOwnedEmitter(t)
	r.raiseLevel()
	last := r.accept(e, "").position.Index
	r.m.Fork([16]byte{0xa})
	r.apply(command.Tick{})
	r.elect()

	before, _ := r.m.TimelineAt(last)
	require.Equal(t, last, before.Last)

	after, _ := r.m.TimelineAt(last + 1)
	require.Equal(t, [16]byte{0xa}, after.ID)
	require.Equal(t, []uint64{last + 1, r.index}, []uint64{after.First, after.Last})
}

func TestGoldenSnapshotWithTimelinesRestoresForEver(t *testing.T) {
	r, e := withOwnedEmitter(t)
	events := []named{r.accept(e, "")}
	r.raiseLevel()
	events = append(events, r.accept(e, ""))
	r.elect()
	events = append(events, r.accept(e, ""))

	m := goldenSnapshot(t, "snapshot-timelines.bin", r.m)
	var marks []string
	for _, n := range events {
		require.Equal(t, n, namesOf(m, e, n.seq, n.position))
		marks = append(marks, fmt.Sprint(n.mark))
	}
	require.Equal(t, []string{"1", "1000000000", "1001000000"}, marks)
}
