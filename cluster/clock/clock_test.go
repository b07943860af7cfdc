package clock

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"penstock/internal/calendar"
)

// machine is a computer whose clocks a test moves. Real time is passed to all machines alike.
type machine struct {
	real  *time.Duration // since the test began
	drift float64        // of its oscillator
	step  time.Duration  // of its wall clock from real time
	boot  string
	began time.Duration // when it was started
}

// voters is the size of the cluster in these tests.
const voters = 3

var start = time.Date(2026, 12, 24, 12, 0, 0, 0, time.UTC)

func (m *machine) source() Source {
	return Source{
		Wall: func() time.Time { return start.Add(*m.real + m.step) },
		SinceBoot: func() time.Duration {
			return time.Duration(float64(*m.real-m.began) * (1 + m.drift))
		},
		Boot: m.boot,
	}
}

func newMachine(real *time.Duration, boot string) *machine { return &machine{real: real, boot: boot} }

// nothingApplied is the timestamp of the last applied entry in a cluster that has none.
const nothingApplied = 0

// decide is Decide for a calendar that was never corrected.
func decide(readings []Reading, applied int64) int64 {
	now, _ := Decide(readings, applied, calendar.Calendar{})
	return now
}

// sinceStart returns the clock's time as an offset from start.
func sinceStart(t *testing.T, c *Clock) time.Duration {
	t.Helper()
	now, ok := c.Now()
	require.True(t, ok)
	return time.Unix(0, now).Sub(start)
}

// All wall clocks are two hours slow, and are then corrected at once. The cluster's time must not jump, even under a
// new leader, because that would cut short every period that is measured with it.
func TestAStepOfAllWallClocksMovesNoWindow(t *testing.T) {
	var real time.Duration
	m := newMachine(&real, "a")
	m.step = -2 * time.Hour
	c := New(m.source(), Saved{})
	c.Lead(decide([]Reading{c.Reading()}, nothingApplied))
	require.Equal(t, -2*time.Hour, sinceStart(t, c), "a new cluster begins at the wall clocks")

	// The wall clocks are corrected, and an hour passes.
	m.step = 0
	for range 3600 {
		wall := m.source().Wall().UnixNano()
		c.Steer([]int64{wall, wall, wall}, voters)
		real += time.Second
	}

	// A new leader takes over.
	c.Lead(decide([]Reading{c.Reading()}, nothingApplied))

	passed := sinceStart(t, c) + 2*time.Hour
	require.InDelta(t, time.Hour.Seconds(), passed.Seconds(), 0.005*3600, "an hour takes an hour, to within 0.5 percent")
	require.Greater(t, passed, time.Hour, "the clock slowly catches up with the wall clocks")
}

// Steer adjusts the speed of the cluster's clock towards the voters' wall clocks, but only if a majority of them agree.
func TestWallClocksThatDisagreeDoNotBendTheClock(t *testing.T) {
	var real time.Duration
	c := New(newMachine(&real, "a").source(), Saved{})
	c.Lead(start.UnixNano())

	for _, walls := range [][]int64{
		{}, // No voter has reported.
		{0, start.UnixNano(), start.Add(time.Hour).UnixNano()}, // No two agree.
		{start.Add(time.Hour).UnixNano()},                      // One is no majority.
	} {
		before := sinceStart(t, c)
		c.Steer(walls, voters)
		real += time.Hour
		require.Equal(t, time.Hour, sinceStart(t, c)-before, "%v", walls)
	}
}

// A cluster clock that starts five seconds behind the wall clocks is steered to within 10 ms of them in an hour.
func TestTheClockSettlesOnTheWallClocks(t *testing.T) {
	var real time.Duration
	m := newMachine(&real, "a")
	c := New(m.source(), Saved{})
	c.Lead(start.Add(-5 * time.Second).UnixNano())

	for range 3600 {
		wall := m.source().Wall().UnixNano()
		c.Steer([]int64{wall, wall}, voters)
		real += time.Second
	}

	require.InDelta(t, 0, (sinceStart(t, c) - real).Seconds(), 0.01)
}

// A new cluster takes its time from the voters' wall clocks. A machine without a clock battery boots in 1970, so such
// readings are outvoted, or raised to the earliest plausible date.
func TestANewClusterDoesNotBeginIn1970(t *testing.T) {
	walls := func(at ...time.Time) (out []Reading) {
		for _, w := range at {
			out = append(out, Reading{Wall: w.UnixNano()})
		}
		return out
	}

	require.Equal(t, start.UnixNano(), decide(walls(time.Unix(7, 0), start, start.Add(time.Second)), nothingApplied))
	require.Equal(t, start.UnixNano(), decide(walls(start), nothingApplied), "a node without a timely response uses its own clock")
	require.Equal(t, earliest, decide(walls(time.Unix(7, 0), time.Unix(8, 0)), nothingApplied))
	require.Equal(t, start.UnixNano(), decide(walls(time.Unix(7, 0)), start.UnixNano()), "never before the applied time")
}

// A new leader picks the cluster's time from the voters' readings. It prefers the one measured by a monotonic clock
// with the smallest error (Off), and otherwise takes the median of those estimated from wall clocks.
func TestTheMostPreciseReadingDecides(t *testing.T) {
	readings := []Reading{
		{Basis: Unknown, Wall: 100},
		{Basis: ByWall, Time: 90},
		{Basis: Measured, Time: 50, Off: time.Second},
		{Basis: Measured, Time: 40, Off: time.Millisecond},
	}

	require.EqualValues(t, 40, decide(readings, nothingApplied))
	require.EqualValues(t, 45, decide(readings, 45), "the time is never before the last applied stamp")
	require.EqualValues(t, 50, decide(readings[:3], nothingApplied), "any measurement beats a wall clock")
	require.EqualValues(t, 90, decide(readings[:2], nothingApplied))

	oneWrong := []Reading{{Basis: ByWall, Time: 10}, {Basis: ByWall, Time: 20}, {Basis: ByWall, Time: 9000}}
	require.EqualValues(t, 20, decide(oneWrong, nothingApplied), "a minority of wrong wall clocks decides nothing")
}

// A follower keeps a copy of the leader's clock, which Follow updates from the leader's time and the round trip of the
// response. A slow, imprecise response replaces the copy only if the two contradict each other.
func TestASlowResponseDoesNotSpoilAGoodCopy(t *testing.T) {
	var real time.Duration
	c := New(newMachine(&real, "a").source(), Saved{})
	_, ok := c.Now()
	require.False(t, ok, "the clock has no reading yet")

	// A follower adds half of the round trip to the leader's time.
	c.Follow(start.UnixNano(), 2*time.Millisecond)
	require.Equal(t, time.Millisecond, sinceStart(t, c))

	// This response took two seconds. It agrees with the copy but is less precise, so it is ignored.
	real += time.Second
	c.Follow(start.Add(10*time.Millisecond).UnixNano(), 2*time.Second)
	require.Equal(t, time.Second+time.Millisecond, sinceStart(t, c))

	c.Follow(start.Add(time.Hour).UnixNano(), 2*time.Second)
	require.Equal(t, time.Hour+time.Second, sinceStart(t, c), "a leader that contradicts the copy is right")
}

// A node saves the cluster's time together with the time since the machine booted. After a restart it adds the outage
// from that counter, and relies on the wall clock only if the machine has rebooted.
func TestAnOutageIsMeasuredWithoutWallClocks(t *testing.T) {
	var real time.Duration
	m := newMachine(&real, "a")
	c := New(m.source(), Saved{})
	c.Lead(start.UnixNano())
	s, due := c.ToSave()
	require.True(t, due)
	c.DidSave(s)

	real += 30 * time.Second
	_, due = c.ToSave()
	require.False(t, due, "the saved state still yields the same time")

	m.step = time.Second
	_, due = c.ToSave()
	require.True(t, due, "a stepped wall clock is noted, for a restart of the machine")

	// The process restarts an hour later. The time since boot measures the outage, however wrong the wall clock is.
	real += time.Hour
	m.step = -48 * time.Hour
	again := New(m.source(), s)
	_, ok := again.Now()
	require.False(t, ok, "a node that was away gives out no time before it has heard of a leader's")
	again.Lead(decide([]Reading{again.Reading()}, nothingApplied))
	require.Equal(t, real, sinceStart(t, again))

	// After a reboot, only the wall clock can tell how long the machine was off.
	m.boot = "b"
	m.began = real
	m.step = 0
	real += time.Hour
	after := New(m.source(), s)
	require.Equal(t, ByWall, after.Reading().Basis)
	after.Lead(decide([]Reading{after.Reading()}, nothingApplied))
	require.Equal(t, real, sinceStart(t, after))

	m.step = -48 * time.Hour
	last := New(m.source(), s)
	require.Equal(t, Unknown, last.Reading().Basis, "a clock that went back says nothing")
	m.step = 0
	require.Equal(t, ByWall, last.Reading().Basis, "it was set right meanwhile")
}

// This checks the promise of the package comment under leader changes, outages of all nodes and stepped wall clocks.
// The difference of two instants equals the elapsed time, to within 0.5 % and 50 ms for each change of leader.
func TestClockAdvancesByTheElapsedTime(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var real time.Duration
		machines, clocks := make([]*machine, 3), make([]*Clock, 3)
		for i := range clocks {
			machines[i] = newMachine(&real, string(rune('a'+i)))
			machines[i].drift = float64(rapid.IntRange(-500, 500).Draw(t, "ppm")) / 1e6
			machines[i].step = time.Duration(rapid.Int64Range(-int64(24*time.Hour), int64(24*time.Hour)).Draw(t, "apart"))
			clocks[i] = New(machines[i].source(), Saved{})
		}

		saved := make([]Saved, 3)
		leader, changes := 0, 0
		lead := func(asked []int) {
			var readings []Reading
			for _, i := range asked {
				readings = append(readings, clocks[i].Reading())
			}
			clocks[leader].Lead(decide(readings, nothingApplied))
		}

		lead([]int{0, 1, 2})
		first, _ := clocks[leader].Now()
		began, last := real, first

		// second lets a second pass, in which the leader steers, the others follow, and all save their clocks if due.
		second := func() {
			real += time.Second
			var walls []int64
			for _, m := range machines {
				walls = append(walls, m.source().Wall().UnixNano())
			}
			clocks[leader].Steer(walls, voters)
			now, _ := clocks[leader].Now()
			for i, c := range clocks {
				if i != leader {
					c.Follow(now, time.Duration(rapid.Int64Range(0, int64(40*time.Millisecond)).Draw(t, "round trip")))
				}
				if s, due := c.ToSave(); due {
					saved[i] = s
					c.DidSave(s)
				}
			}
		}

		for range 3 {
			second()
		}

		for range rapid.IntRange(1, 30).Draw(t, "acts") {
			switch rapid.IntRange(0, 4).Draw(t, "act") {
			case 0: // time passes
				for range rapid.IntRange(1, 60).Draw(t, "seconds") {
					second()
				}
			case 1: // a wall clock is stepped
				machines[rapid.IntRange(0, 2).Draw(t, "whose")].step += time.Duration(rapid.Int64Range(-int64(time.Hour), int64(time.Hour)).Draw(t, "by"))
			case 2: // all of them are
				by := time.Duration(rapid.Int64Range(-int64(time.Hour), int64(time.Hour)).Draw(t, "by"))
				for _, m := range machines {
					m.step += by
				}
			case 3: // the leader dies, and another one leads a little later
				real += time.Duration(rapid.Int64Range(0, int64(2*time.Second)).Draw(t, "election"))
				leader = (leader + 1) % 3
				changes++
				lead([]int{leader})
			case 4: // all processes are down for a while
				real += time.Duration(rapid.Int64Range(0, int64(time.Hour)).Draw(t, "outage"))
				for i := range clocks {
					clocks[i] = New(machines[i].source(), saved[i])
				}
				leader = rapid.IntRange(0, 2).Draw(t, "leader")
				changes++
				lead([]int{leader, (leader + 1) % 3})
			}

			now, ok := clocks[leader].Now()
			if !ok || (now < last && changes == 0) {
				t.Fatalf("%d after %d", now, last)
			}

			last = now
			passed, want := time.Duration(now-first), real-began
			off := (passed - want).Abs()
			most := time.Duration(float64(want)*0.005) + time.Duration(changes)*precise
			if off > most {
				t.Fatalf("%v passed, the cluster's time moved by %v: %v off, at most %v allowed (%d changes of leader)", want, passed, off, most, changes)
			}
		}
	})
}

func TestMedian(t *testing.T) {
	m, near := Median([]int64{int64(time.Hour), 2, 1})
	require.EqualValues(t, 2, m)
	require.Equal(t, 2, near, "all but the outlier are near the median")

	m, near = Median(nil)
	require.Zero(t, m)
	require.Zero(t, near)
}

// followerAfterOverestimatedSleep returns a follower's clock that has just handed out a time which is a day ahead. A machine
// that wakes up adds its sleep to the time since boot, and measures that sleep with a clock that may be wrong.
func followerAfterOverestimatedSleep(t *testing.T, real *time.Duration) *Clock {
	m := newMachine(real, "a")
	c := New(m.source(), Saved{})
	c.Follow(start.UnixNano(), 0)

	m.began -= 24 * time.Hour
	require.Equal(t, 24*time.Hour, sinceStart(t, c))
	return c
}

func TestAFollowerWhoseTimeHasJumpedAheadReturnsToTheLeadersTime(t *testing.T) {
	var real time.Duration
	c := followerAfterOverestimatedSleep(t, &real)

	real += time.Second
	c.Follow(start.Add(real).UnixNano(), 0)
	require.Equal(t, real, sinceStart(t, c))

	c.Lead(decide([]Reading{c.Reading()}, nothingApplied))
	require.Equal(t, real, sinceStart(t, c), "the whole cluster continues from this time")
}

// The node is elected before any leader has corrected its copy.
func TestANewLeaderWhoseTimeHasJumpedAheadContinuesFromAnotherVoter(t *testing.T) {
	var real time.Duration
	other := New(newMachine(&real, "b").source(), Saved{})
	other.Follow(start.UnixNano(), 0)
	c := followerAfterOverestimatedSleep(t, &real)

	real += time.Second
	require.False(t, c.Reading().Precise(), "it asks the other voters")
	c.Lead(decide([]Reading{other.Reading(), c.Reading()}, nothingApplied))

	require.Equal(t, real, sinceStart(t, c))
}

func TestNowDoesNotGoBackForAnOrdinaryError(t *testing.T) {
	behind := func(d time.Duration) int64 { return start.Add(-d).UnixNano() }
	for name, disturb := range map[string]func(*Clock){
		"a new leader is a little behind":  func(c *Clock) { c.Follow(behind(tolerance), 0) },
		"a response was a minute late":     func(c *Clock) { c.Follow(behind(time.Minute), time.Minute) },
		"both at once":                     func(c *Clock) { c.Follow(behind(time.Minute+tolerance), time.Minute) },
		"it leads from an earlier reading": func(c *Clock) { c.Lead(behind(tolerance)) },
	} {
		var real time.Duration
		c := New(newMachine(&real, "a").source(), Saved{})
		c.Follow(start.UnixNano(), 0)
		require.Zero(t, sinceStart(t, c))

		disturb(c)

		require.Zero(t, sinceStart(t, c), name)
	}
}
