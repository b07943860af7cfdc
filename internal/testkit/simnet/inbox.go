package simnet

import (
	"io"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"penstock/internal/loop"
)

var errDeadline = os.ErrDeadlineExceeded

func expired(deadline time.Time) bool { return !deadline.IsZero() && !time.Now().Before(deadline) }

// message is one write. Without data, it is the end of a stream.
type message struct {
	data []byte
	at   time.Time // of its arrival; zero while a cut link holds it back
	from netip.AddrPort
}

// inbox holds the messages for one socket, including those still in transit. The net's mutex guards it.
type inbox struct {
	messages []message
	deadline time.Time
	err      error
	changed  chan struct{} // wakes the reader
}

func newInbox() *inbox { return &inbox{changed: make(chan struct{}, 1)} }

// append adds a message of a stream. The order is kept, because the reader waits for each message in turn.
func (b *inbox) append(m message) {
	if b.err == nil {
		b.messages = append(b.messages, m)
		loop.Poke(b.changed)
	}
}

// insert adds a packet by its arrival time, so that it can overtake slower ones.
func (b *inbox) insert(m message) {
	i, _ := slices.BinarySearchFunc(b.messages, m.at, func(m message, at time.Time) int { return m.at.Compare(at) })
	b.messages = slices.Insert(b.messages, i, m)
	loop.Poke(b.changed)
}

// holds reports whether a cut link is holding back any message.
func (b *inbox) holds() bool {
	return slices.ContainsFunc(b.messages, func(m message) bool { return m.at.IsZero() })
}

// release lets the messages that were held back arrive at the given time.
func (b *inbox) release(at time.Time) {
	for i := range b.messages {
		if b.messages[i].at.IsZero() {
			b.messages[i].at = at
		}
	}
	loop.Poke(b.changed)
}

// dropUnsent removes the bytes that only the sender's kernel has.
func (b *inbox) dropUnsent() {
	if i := slices.IndexFunc(b.messages, func(m message) bool { return m.at.IsZero() }); i >= 0 {
		b.messages = b.messages[:i]
	}
}

// ended reports whether the end of the stream has arrived.
func (b *inbox) ended() bool {
	last := len(b.messages) - 1
	return last >= 0 && b.messages[last].data == nil && expired(b.messages[last].at)
}

func (b *inbox) fail(err error) {
	if b.err == nil {
		b.err = err
		b.messages = nil
		loop.Poke(b.changed)
	}
}

func (b *inbox) setDeadline(t time.Time) {
	b.deadline = t
	loop.Poke(b.changed)
}

// read waits for the next message. It holds mu, except while it waits.
func (b *inbox) read(mu *sync.Mutex, p []byte) (int, netip.AddrPort, error) {
	mu.Lock()
	defer mu.Unlock()

	for {
		var next time.Time
		if len(b.messages) > 0 {
			next = b.messages[0].at
		}
		switch {
		case b.err != nil:
			return 0, netip.AddrPort{}, b.err
		case expired(b.deadline):
			return 0, netip.AddrPort{}, errDeadline
		case expired(next):
			return b.take(p)
		case next.IsZero() || (!b.deadline.IsZero() && b.deadline.Before(next)):
			next = b.deadline
		}

		mu.Unlock()
		b.wait(next)
		mu.Lock()
	}
}

func (b *inbox) take(p []byte) (int, netip.AddrPort, error) {
	m := &b.messages[0]
	if m.data == nil {
		return 0, m.from, io.EOF
	}

	n := copy(p, m.data)
	from := m.from
	m.data = m.data[n:]
	if len(m.data) == 0 {
		*m = message{}
		b.messages = b.messages[1:]
	}
	return n, from, nil
}

// wait returns after a change, or at the given time unless that is zero.
func (b *inbox) wait(until time.Time) {
	if until.IsZero() {
		<-b.changed
		return
	}

	t := time.NewTimer(time.Until(until))
	defer t.Stop()
	select {
	case <-b.changed:
	case <-t.C:
	}
}
