package explain

import (
	"context"
	"slices"
	"time"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/node/storage/logread"
)

// resolveTime ends the scan for the outcomes of a list of events.
const resolveTime = 100 * time.Millisecond

// States gives the delivery states of many events of one channel, without the details. It asks no other node about them.
// Make one for each list. It is not safe for concurrent use.
type States struct {
	service  Service
	channel  string
	emitters []fsm.EmitterInfo
	ledger   map[string]outcomeCounts // by emitter
}

// outcomeCounts counts an emitter's deliveries that have ended without being delivered, by state.
type outcomeCounts map[string]uint64

// NewStates covers the channel's emitter with that name, or all its emitters if the name is empty.
func NewStates(machine *fsm.Machine, reader *logread.Reader, channelIndex uint64, emitter string) *States {
	s := &States{service: Service{machine: machine, reader: reader}}
	channel, _ := machine.ChannelByIndex(channelIndex)
	s.channel = channel.Name
	for _, e := range channel.Spec.Emitters {
		if em, ok := machine.EmitterNamed(channelIndex, e.Name); ok && (emitter == "" || emitter == e.Name) {
			s.emitters = append(s.emitters, em)
		}
	}

	s.readLedger()
	return s
}

func (s *States) readLedger() {
	s.ledger = map[string]outcomeCounts{}
	ledger, _ := s.service.machine.LedgerOf(s.channel)
	for _, row := range ledger.Rows {
		if !row.Removed {
			s.ledger[row.Emitter] = outcomeCounts{"filtered": row.Filtered, "discarded": row.Discarded, "lost": row.Lost}
		}
	}
}

// Emitters returns how many emitters it covers.
func (s *States) Emitters() int { return len(s.emitters) }

// MayBe reports whether a delivery is in a state, or has an unknown outcome that may be this state.
func (s *States) MayBe(d apitype.DeliverySummary, state string) bool {
	if state == fsm.StateParked {
		return d.Parked
	}
	return d.State == state || (d.State == stateResolved && (state == "delivered" || s.ledger[d.Emitter][state] > 0))
}

// MayHave reports whether a delivery of the event with a sequence number may be in a state. It reads no log.
func (s *States) MayHave(seq uint64, state string) bool {
	for i := range s.emitters {
		em := &s.emitters[i]
		d := apitype.DeliverySummary{Emitter: em.Emitter, State: s.known(em, seq)}
		d.Parked = state == fsm.StateParked && s.parked(em, seq, d.State)
		if s.MayBe(d, state) {
			return true
		}
	}
	return false
}

// parked reports whether a delivery in the given state belongs to a parked batch.
func (s *States) parked(em *fsm.EmitterInfo, seq uint64, state string) bool {
	if state != "pending" {
		return false
	}
	stuck, _ := s.service.machine.StuckAt(em.EmitterRef, seq)
	return stuck.State == fsm.StateParked
}

// known returns what the replicated state knows. It asks for a dead letter last, because a pending delivery may
// become one meanwhile.
func (s *States) known(em *fsm.EmitterInfo, seq uint64) string {
	if seq <= em.StartSeq {
		return "not-started"
	}
	if !s.service.machine.Resolved(em.EmitterRef, seq) {
		return "pending"
	}
	if letter, ok := s.service.machine.DeadLetterOf(em.EmitterRef, seq); ok {
		return letter.State
	}
	return stateResolved
}

// Listed is an event of a list.
type Listed struct {
	Position event.Position
	Seq      uint64
}

// Of returns the states of each event's deliveries. The events are in the order of the log, newest first.
//
// It scans the log only for emitters that have ever filtered, discarded or lost an event, and only for resolveTime.
// A finished delivery whose outcome it has not found then has the state "resolved".
func (s *States) Of(ctx context.Context, events []Listed) [][]apitype.DeliverySummary {
	deliveries := make([][]apitype.Delivery, len(events))
	for i, e := range events {
		for j := range s.emitters {
			deliveries[i] = append(deliveries[i], apitype.Delivery{State: s.known(&s.emitters[j], e.Seq)})
		}
	}

	// Read the ledger again, so that it counts every delivery that was found to be resolved above.
	s.readLedger()

	var unknown []awaited
	for i, e := range slices.Backward(events) {
		if open := s.settle(e, deliveries[i]); len(open) > 0 {
			unknown = append(unknown, awaited{Listed: e, open: open})
		}
	}
	s.scan(ctx, unknown)

	out := make([][]apitype.DeliverySummary, len(events))
	for i := range deliveries {
		for j, d := range deliveries[i] {
			em := &s.emitters[j]
			out[i] = append(out[i], apitype.DeliverySummary{Emitter: em.Emitter, State: d.State, Parked: s.parked(em, events[i].Seq, d.State)})
		}
	}
	return out
}

// settle sets the outcomes that need no scan, and returns the other resolved deliveries.
func (s *States) settle(e Listed, deliveries []apitype.Delivery) (open []*resolved) {
	for i, em := range s.emitters {
		d := &deliveries[i]
		counts := s.ledger[em.Emitter]
		if d.State != stateResolved {
			continue
		}
		switch closed := s.service.machine.FindLetter(s.service.machine.DeadLetterID(em.EmitterRef, e.Position)).Result; {
		case closed == delivery.Discarded:
			d.State = "discarded"
		case closed == delivery.Filtered:
			d.State = "filtered"
		case closed == delivery.Replayed, counts != nil && counts["filtered"]+counts["discarded"]+counts["lost"] == 0:
			d.State = "delivered"
		default:
			open = append(open, &resolved{emitter: em, response: d, stateOnly: true})
		}
	}
	return open
}

// awaited is an event with the deliveries whose outcomes a scan looks for.
type awaited struct {
	Listed
	open []*resolved
}

// scan reads the log forwards once for all events, which are oldest first. It skips the parts in which none waits.
func (s *States) scan(ctx context.Context, events []awaited) {
	applied, _ := s.service.machine.Applied()
	index, err := s.service.reader.First()
	if err != nil {
		return
	}

	end := time.Now().Add(resolveTime)
	for ; len(events) > 0; index++ {
		index = max(index, events[0].Position.Index)
		if index > applied {
			return
		}
		entry, err := s.service.reader.Step(ctx, index)
		if err != nil || time.Now().After(end) {
			break
		}

		for _, c := range entry.Commands {
			decoded := decodeResolving(c)
			for i := 0; decoded != nil && i < len(events) && events[i].Position.Index <= index; i++ {
				s.service.outcomesIn(ctx, decoded, entry.Stamp, events[i].Seq, events[i].open)
			}
		}

		events = slices.DeleteFunc(events, func(e awaited) bool {
			return !slices.ContainsFunc(e.open, func(r *resolved) bool { return !r.done })
		})
	}

	for _, e := range events {
		outOfTime(e.open)
	}
}
