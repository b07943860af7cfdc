package emit

import "slices"

// fifo is a queue that gives its memory back as it empties.
type fifo[T any] struct {
	items []T
	head  int
}

func (q *fifo[T]) len() int { return len(q.items) - q.head }
func (q *fifo[T]) push(x T) { q.items = append(q.items, x) }
func (q *fifo[T]) front() T { return q.items[q.head] }
func (q *fifo[T]) all() []T { return q.items[q.head:] }

func (q *fifo[T]) insert(i int, x T) { q.items = slices.Insert(q.items, q.head+i, x) }

func (q *fifo[T]) pushFront(x T) {
	if q.head == 0 {
		q.insert(0, x)
		return
	}
	q.head--
	q.items[q.head] = x
}

// moveToFront moves the matching items before the others, whose order may change.
func (q *fifo[T]) moveToFront(match func(T) bool) {
	all := q.all()
	n := 0
	for i := range all {
		if match(all[i]) {
			all[n], all[i] = all[i], all[n]
			n++
		}
	}
}

func (q *fifo[T]) deleteFunc(del func(T) bool) {
	q.items = q.items[:q.head+len(slices.DeleteFunc(q.all(), del))]
}

// take removes and returns the i-th item.
func (q *fifo[T]) take(i int) T {
	if i == 0 {
		return q.pop()
	}

	x := q.all()[i]
	q.items = slices.Delete(q.items, q.head+i, q.head+i+1)
	return x
}

func (q *fifo[T]) pop() T {
	var zero T
	x := q.items[q.head]
	q.items[q.head] = zero
	q.head++
	switch {
	case q.head == len(q.items):
		q.items = nil
		q.head = 0
	case q.head >= 1024 && q.head*2 >= len(q.items):
		q.items = append([]T(nil), q.items[q.head:]...)
		q.head = 0
	}
	return x
}
