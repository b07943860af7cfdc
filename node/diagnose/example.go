package diagnose

import (
	"context"
	"strings"
	"sync"

	"penstock/client/apitype"
	"penstock/node/storage/logread"
)

const (
	// exampleReads bounds the events that one response reads from the log. Later responses read the rest.
	exampleReads = 20
	// maxExamples bounds the events that a node remembers.
	maxExamples = 1024
)

// examples remembers the events that findings lead to, because a finding usually names the same one for a long time.
// The zero value is ready for use.
type examples struct {
	mu    sync.Mutex
	known map[eventRef]apitype.FindingEvent
}

type eventRef struct{ channelIndex, seq uint64 }

func (x *examples) get(ref eventRef) (apitype.FindingEvent, bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	e, ok := x.known[ref]
	return e, ok
}

func (x *examples) put(ref eventRef, e apitype.FindingEvent) {
	x.mu.Lock()
	defer x.mu.Unlock()

	if x.known == nil || len(x.known) >= maxExamples {
		x.known = map[eventRef]apitype.FindingEvent{}
	}
	x.known[ref] = e
}

// eventReader returns the readEvent function for one view, which reads at most exampleReads events from the log.
func (s *Service) eventReader(ctx context.Context) func(channelIndex, seq uint64) *apitype.FindingEvent {
	reads := 0
	return func(channelIndex, seq uint64) *apitype.FindingEvent {
		ref := eventRef{channelIndex, seq}
		if known, ok := s.examples.get(ref); ok {
			return &known
		}

		if reads >= exampleReads {
			return nil
		}
		reads++

		ctx, cancel := context.WithTimeout(ctx, responseTimeout)
		defer cancel()
		found := s.readExample(ctx, ref)
		if found != nil {
			s.examples.put(ref, *found)
		}

		// A log that is this slow must not hold up the findings.
		if ctx.Err() != nil {
			reads = exampleReads
		}
		return found
	}
}

// readExample reads the event that illustrates a finding. It returns nil if the event cannot be read, because a finding is
// still useful without one.
func (s *Service) readExample(ctx context.Context, ref eventRef) (found *apitype.FindingEvent) {
	applied, _ := s.deps.Machine.Applied()
	err := s.deps.Reader.Numbered(ctx, ref.channelIndex, ref.seq, applied, nil, func(n logread.Numbered) bool {
		if e, err := n.Request.Event(n.I); err == nil && n.Seq == ref.seq {
			found = &apitype.FindingEvent{
				Position: apitype.Position(n.Position()),
				ID:       strings.Clone(e.ID), // so that the cache does not keep the whole log entry
				Key:      strings.Clone(e.OrderKey()),
			}
		}
		return false
	})
	if err != nil {
		return nil
	}
	return found
}

// example returns an event of the emitter's channel as the caller may see it, or nil. The sequence number 0 means none.
func (v *view) example(e *emitter, seq uint64) *apitype.FindingEvent {
	if seq == 0 {
		return nil
	}

	found := v.readEvent(e.ref.ChannelIndex, seq)
	if found != nil && !v.consumer(e.Channel) {
		found.Key = ""
	}
	return found
}
