package job

import (
	"slices"
	"sync"

	"penstock/emit"
)

// order sends the batches of a key one at a time, in log order. A batch waits only for older ones, so this cannot
// deadlock.
type order struct {
	strict bool // a failure blocks the batch's keys for the rest of the job

	mu      sync.Mutex
	newest  map[uint64]*step // by key
	blocked map[uint64]bool
}

func newOrder(blocked []uint64, strict bool) *order {
	o := &order{strict: strict, newest: map[uint64]*step{}, blocked: map[uint64]bool{}}
	for _, key := range blocked {
		o.blocked[key] = true
	}
	return o
}

// turn is a step's place in the order.
type turn struct {
	order  *order
	step   *step
	keys   []uint64
	behind []*step
}

// take must be called in log order.
func (o *order) take(st *step, keys []uint64) turn {
	t := turn{order: o, step: st}
	if len(st.batch.Deliveries) == 0 {
		return t
	}
	t.keys = keys
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, key := range keys {
		if before := o.newest[key]; before != nil {
			t.behind = append(t.behind, before)
		}
		o.newest[key] = st
	}
	return t
}

// run waits for the earlier steps, calls send unless a key is blocked, and ends the step. send reports whether the
// step's results are complete.
func (t turn) run(send func() bool) {
	st := t.step
	defer close(st.done)
	for _, before := range t.behind {
		if <-before.done; !before.made {
			return
		}
	}
	if t.isBlocked() {
		st.fail(st.batch.Deliveries, emit.Result{Reason: "not sent: it is ordered behind an event that failed"})
	} else if !send() {
		return // the step stays the newest of its keys, so that no later one overtakes it
	}
	st.made, st.batch.Deliveries = true, nil // the step may stay in the window for long
	t.end()
}

func (t turn) isBlocked() bool {
	t.order.mu.Lock()
	defer t.order.mu.Unlock()
	return slices.ContainsFunc(t.keys, func(key uint64) bool { return t.order.blocked[key] })
}

func (t turn) end() {
	o, results := t.order, &t.step.results
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, key := range t.keys {
		if o.newest[key] == t.step {
			delete(o.newest, key)
		}
		if o.strict && results.Failed > 0 && !o.blocked[key] {
			o.blocked[key] = true
			results.Blocked = append(results.Blocked, key)
		}
	}
}
