package feed

import (
	"errors"
	"time"
)

const (
	// linger is the longest that a line of a live input waits for others to share its request.
	linger = 50 * time.Millisecond
	// grace is how long the lines that were read before an interrupt may take to be sent.
	grace = 5 * time.Second
)

// errLingered means that the current request has waited long enough for more lines.
var errLingered = errors.New("nothing more came in time")

// live reads a stream in its own goroutine, so that the feed can send lines while a read blocks, as with
// `tail -f`. The goroutine ends with the input, or when done is closed.
type live struct {
	records chan record
	err     error // of the reader; set before records is closed
}

func newLive(in *reader, done <-chan struct{}) *live {
	l := &live{records: make(chan record)}
	go func() {
		defer close(l.records)
		for {
			rec, err := in.next()
			if err != nil {
				l.err = err
				return
			}
			select {
			case l.records <- rec:
			case <-done:
				return
			}
		}
	}()
	return l
}

// next returns the next record, or errLingered when due fires before there is one.
func (l *live) next(due <-chan time.Time) (record, error) {
	select {
	case rec, ok := <-l.records:
		if !ok {
			return record{}, l.err
		}
		return rec, nil
	case <-due:
		return record{}, errLingered
	}
}
