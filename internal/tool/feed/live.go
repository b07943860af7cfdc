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

var (
	// errLingered means that the current request has waited long enough for more lines.
	errLingered = errors.New("nothing more came in time")

	errAbandoned = errors.New("the feed has ended")
)

// live reads a stream in its own goroutine, so that the feed can send lines while a read blocks, as with
// `tail -f`. The goroutine ends with the input, or when done is closed.
type live struct {
	groups chan []record // each has the records of one read, because handing over single ones costs more than reading them
	group  []record      // what is left of the last one
	err    error         // of the reader; set before groups is closed
}

func newLive(in *reader, done <-chan struct{}) *live {
	l := &live{groups: make(chan []record)}

	var group []record
	handOver := func() error {
		if len(group) == 0 {
			return nil
		}
		select {
		case l.groups <- group:
			group = make([]record, 0, len(group)+1)
			return nil
		case <-done:
			return errAbandoned
		}
	}
	in.beforeRead = handOver

	go func() {
		defer close(l.groups)
		for {
			rec, err := in.next()
			if err != nil {
				_ = handOver() // It fails only if nobody waits for the error either.
				l.err = err
				return
			}
			group = append(group, rec)
		}
	}()
	return l
}

// next returns the next record, or errLingered when due fires before there is one.
func (l *live) next(due <-chan time.Time) (record, error) {
	if len(l.group) == 0 {
		select {
		case group, ok := <-l.groups:
			if !ok {
				return record{}, l.err
			}
			l.group = group
		case <-due:
			return record{}, errLingered
		}
	}

	rec := l.group[0]
	l.group = l.group[1:]
	return rec, nil
}
