package loop

import "sync"

// Signal wakes any number of waiters. A waiter calls Wait, checks its condition, and then receives.
type Signal struct {
	mu sync.Mutex
	ch chan struct{}
}

func (b *Signal) Wait() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ch == nil {
		b.ch = make(chan struct{})
	}
	return b.ch
}

func (b *Signal) Fire() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ch != nil {
		close(b.ch)
		b.ch = nil
	}
}

// Poke wakes a goroutine that waits on a channel of capacity 1, now or when it next does.
func Poke(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
