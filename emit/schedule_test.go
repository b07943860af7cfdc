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

func TestRetriesBecomeDueByTimeAndThenByAgeAlsoAfterARemoval(t *testing.T) {
	s, now := new(schedule), time.Now()
	for _, i := range rand.New(rand.NewPCG(1, 2)).Perm(40) {
		s.add(&trackedBatch{first: uint64(i), attempts: 1, due: now.Add(time.Duration(1 + i/4))}, now)
	}
	require.Len(t, s.remove(func(batch *trackedBatch) bool { return batch.first%3 == 0 }), 14)
	s.promoteDue(now.Add(5))
	var got []uint64
	for _, batch := range s.retries.all() {
		got = append(got, batch.first)
	}
	require.Equal(t, []uint64{1, 2, 4, 5, 7, 8, 10, 11, 13, 14, 16, 17, 19}, got)
}

func TestARemovalOfAnyRetryKeepsTheOthersInOrder(t *testing.T) {
	for removed := range uint64(20) {
		c, now := chooserOf(0, 0), time.Now()
		s := c.schedule
		s.add(&trackedBatch{attempts: 1}, now)
		for _, i := range rand.New(rand.NewPCG(removed, 2)).Perm(19) {
			s.add(&trackedBatch{first: uint64(i + 1), attempts: 1, due: now.Add(time.Duration(i + 1))}, now)
		}
		require.Len(t, s.remove(func(batch *trackedBatch) bool { return batch.first == removed }), 1)
		s.promoteDue(now.Add(time.Second))
		rest := c.attempts(19, func(uint64) bool { return false })
		require.IsIncreasing(t, rest)
		require.NotContains(t, rest, removed)
		require.False(t, s.anyDue())
	}
}
