package emit

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestAQueueBehavesAsASliceAndGivesItsMemoryBack(t *testing.T) {
	var q fifo[int]
	var want []int
	chance := rand.New(rand.NewPCG(1, 2))
	for x := range 3000 {
		switch i, what := chance.IntN(len(want)+1), chance.IntN(12); {
		case what < 6 || i == len(want):
			q.push(x)
			want = append(want, x)
		case what == 6:
			q.pushFront(x)
			want = slices.Insert(want, 0, x)
		case what == 7:
			q.insert(i, x)
			want = slices.Insert(want, i, x)
		case what == 8:
			require.Equal(t, want[i], q.take(i))
			want = slices.Delete(want, i, i+1)
		case what == 9:
			gone := want[i]
			q.deleteFunc(func(x int) bool { return x == gone })
			want = slices.Delete(want, i, i+1)
		default:
			require.Equal(t, want[0], q.take(0))
			want = want[1:]
		}
		require.True(t, slices.Equal(want, q.all()))
	}
	even := func(x int) bool { return x%2 == 0 }
	q.moveToFront(even)
	require.True(t, slices.IsSortedFunc(q.all(), func(a, b int) int { return a%2 - b%2 }))
	require.Equal(t, slices.Sorted(slices.Values(want)), slices.Sorted(slices.Values(q.all())))
	for x := range 10_000 {
		q.push(x)
		q.pop()
	}
	require.LessOrEqual(t, len(q.items), 2*max(1024, q.len()))
	for q.len() > 0 {
		q.pop()
	}
	require.Nil(t, q.items)
}

func scheduleOf(firsts, retries int) *schedule {
	s := &schedule{slots: &slots{size: 2}}
	for i := range retries + firsts {
		s.add(&trackedBatch{first: uint64(i + 1), attempts: map[bool]uint32{true: 1}[i < retries]}, time.Time{})
	}
	return s
}

// attempts makes n attempts, one at a time, and returns their batches.
func (s *schedule) attempts(n int, fails func(first uint64) bool) (firsts []uint64) {
	for range n {
		bs := s.pick(s.next())
		s.learn(bs, fails(bs.first))
		s.release(bs)
		firsts = append(firsts, bs.first)
	}
	return firsts
}

func TestRetriesTakeTurnsWithNewEventsUntilOneFails(t *testing.T) {
	require.Equal(t, []uint64{1, 5, 2, 6, 3, 7}, scheduleOf(50, 4).attempts(6, func(uint64) bool { return false }))

	var retries [][2]int // the number of the attempt, and its batch
	for i, first := range scheduleOf(70, 5).attempts(65, func(first uint64) bool { return first <= 5 }) {
		if first <= 5 {
			retries = append(retries, [2]int{i, int(first)})
		}
	}
	require.Equal(t, [][2]int{{0, 1}, {16, 5}, {32, 2}, {48, 4}, {64, 3}}, retries, "one attempt in 16, and the newest retry every other time")
}

func TestASearchFindsAllGoodEventsBetweenTwoBurstsOfFailingOnes(t *testing.T) {
	fails := func(first uint64) bool { return first <= 400 || first > 700 }
	s := scheduleOf(1000, 0)
	tried := s.attempts(345, fails)
	require.Equal(t, []uint64{1, 2, 3, 4, 5, 6, 7, 8, 1000}, tried[:burstFailures+1])
	require.Len(t, slices.DeleteFunc(slices.Clone(tried), fails), 300)
	require.Equal(t, uint64(burstFailures+(345-burstFailures)/16+1), s.first.front().first, "one attempt in 16 starts from the head")

	s.attempts(16, func(uint64) bool { return false })
	head := s.first.front().first
	require.Equal(t, []uint64{head, head + 1, head + 2}, s.attempts(3, fails), "a success at the head ends the search")
}

func TestRetriesBecomeDueByTimeAndThenByAgeAlsoAfterARemoval(t *testing.T) {
	s, now := &schedule{slots: new(slots)}, time.Now()
	for _, i := range rand.New(rand.NewPCG(1, 2)).Perm(40) {
		s.add(&trackedBatch{first: uint64(i), attempts: 1, due: now.Add(time.Duration(1 + i/4))}, now)
	}
	require.Len(t, s.remove(func(bs *trackedBatch) bool { return bs.first%3 == 0 }), 14)
	s.promoteDue(now.Add(5))
	var got []uint64
	for bs := s.takeOldest(func(*trackedBatch) bool { return true }); bs != nil; bs = s.takeOldest(func(bs *trackedBatch) bool { return bs.first < 25 }) {
		got = append(got, bs.first)
	}
	require.Equal(t, []uint64{1, 2, 4, 5, 7, 8, 10, 11, 13, 14, 16, 17, 19, 20, 22, 23}, got)
	require.Equal(t, len(got), s.slots.used)
}

func TestARemovalOfAnyRetryKeepsTheOthersInOrder(t *testing.T) {
	for removed := range uint64(20) {
		s, now := &schedule{slots: &slots{size: 2}}, time.Now()
		s.add(&trackedBatch{attempts: 1}, now)
		for _, i := range rand.New(rand.NewPCG(removed, 2)).Perm(19) {
			s.add(&trackedBatch{first: uint64(i + 1), attempts: 1, due: now.Add(time.Duration(i + 1))}, now)
		}
		require.Len(t, s.remove(func(bs *trackedBatch) bool { return bs.first == removed }), 1)
		s.promoteDue(now.Add(time.Second))
		rest := s.attempts(19, func(uint64) bool { return false })
		require.IsIncreasing(t, rest)
		require.NotContains(t, rest, removed)
		require.False(t, s.ready())
	}
}

func TestAfterAFailedRetryTheNewestEventGoesNextWhereverItWaits(t *testing.T) {
	s := &schedule{slots: &slots{size: 2}}
	for _, first := range []uint64{1, 2, 9, 3} {
		s.add(&trackedBatch{first: first, attempts: 1}, time.Time{})
	}
	require.Equal(t, []uint64{1, 9, 2, 3}, s.attempts(4, func(first uint64) bool { return first == 1 }))
}

func TestASearchFindsSeveralRunsOfGoodEventsAndLeavesRetriesTheirTurns(t *testing.T) {
	fails := func(first uint64) bool { return (first <= 200 || first > 300) && first <= 900 }
	s := scheduleOf(950, 50)
	require.Len(t, slices.DeleteFunc(s.attempts(320, fails), fails), 200)
	require.Equal(t, 50-320/16, s.again.len())

	_, from := (&search{found: 1, down: true}).next(s.first.all())
	require.Equal(t, sample, from, "nothing is left below the last find")
}
