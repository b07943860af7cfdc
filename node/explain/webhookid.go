package explain

import (
	"cmp"
	"context"
	"math"
	"regexp"

	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/node/storage/logread"
)

// The two forms of the header webhook-id. A producer's id may look the same.
var (
	eventWebhookID = regexp.MustCompile(`^evt_[0-9a-f]{32}$`)
	batchWebhookID = regexp.MustCompile(`^[0-9a-f]{32}$`)
)

// wanted describes the events that a search looks for.
type wanted struct {
	ids          map[string]bool
	hashes       map[uint64]bool // of ids
	source       string
	channelIndex uint64 // 0 for any
	until        int64  // the stamp at which a scan begins

	// id is set in a search for one id, which may also be one that Penstock has assigned.
	id string
	// webhookID means that id may be an event's webhook-id. No index has those, so a scan must decode every event.
	webhookID bool
	// batch means that id may be the webhook-id of a batch.
	batch bool
}

func wantedOf(q Query) wanted {
	return wanted{
		id:           q.ID,
		source:       q.Source,
		channelIndex: q.ChannelIndex,
		until:        cmp.Or(q.Until, math.MaxInt64),
		ids:          map[string]bool{q.ID: true},
		hashes:       hashesOf(q.ID),
		webhookID:    eventWebhookID.MatchString(q.ID),
		batch:        batchWebhookID.MatchString(q.ID),
	}
}

func (w wanted) inChannel(index uint64) bool { return w.channelIndex == 0 || w.channelIndex == index }

// matchingID returns the wanted id that an event has, or "".
func (w wanted) matchingID(e *event.Event) string {
	switch {
	case w.source != "" && e.Source != w.source:
		return ""
	case w.ids[e.ID]:
		return e.ID
	case w.webhookID && e.WebhookID() == w.id:
		return w.id
	}
	return ""
}

func hashesOf(ids ...string) map[uint64]bool {
	hashes := make(map[uint64]bool, len(ids))
	for _, id := range ids {
		hashes[event.IDHashOf(id)] = true
	}
	return hashes
}

// examineOutcomes looks for a batch with the id, and takes its first events. The id is a hash, so it tries the batch of
// each outcome.
func (s *scan) examineOutcomes(ctx context.Context, e *logread.Entry) error {
	for _, c := range e.Commands {
		em, run, ok := s.batchIn(ctx, c, s.id)
		if !ok || !s.inChannel(em.ChannelIndex) {
			continue
		}

		events, complete, err := s.eventsOf(ctx, em, run)
		if err != nil {
			return err
		}

		s.events = events
		s.progress = foundEnough
		if complete {
			s.progress = foundAll
		}
		break
	}
	return nil
}

// batchIn looks for a batch of several events among the outcomes of one command.
func (s *Service) batchIn(ctx context.Context, c []byte, id string) (em fsm.EmitterInfo, run fsm.Batch, ok bool) {
	if kind, _, err := command.Split(c); err != nil || kind != command.KindOutcomes {
		return em, run, false
	}

	decoded, _ := command.Decode(c) // a malformed command has no outcomes
	cmd, _ := decoded.(command.Outcomes)
	em.EmitterRef = cmd.EmitterRef
	for _, o := range cmd.Outcomes {
		if run, ok = s.machine.BatchOf(em.EmitterRef, o.First); !ok {
			run = fsm.Batch{First: o.First, Last: o.Last}
		}
		if run.First == run.Last {
			continue
		}
		if got, _ := s.batchID(ctx, em, run.First, run.Last); got == id { // an unreadable batch cannot match
			return em, run, true
		}
	}
	return em, run, false
}

// eventsOf reads up to maxExplained events of a batch.
func (s *Service) eventsOf(ctx context.Context, em fsm.EmitterInfo, run fsm.Batch) (out []found, complete bool, err error) {
	ch, _ := s.machine.ChannelByIndex(em.ChannelIndex)
	applied, _ := s.machine.Applied()
	err = s.reader.Numbered(ctx, em.ChannelIndex, run.First, applied, nil, func(n logread.Numbered) bool {
		out = append(out, found{channel: ch, pos: n.Position(), seq: n.Seq})
		complete = n.Seq == run.Last
		return !complete && len(out) < maxExplained
	})

	for i := 0; i < len(out) && err == nil; i++ {
		err = out[i].read(s.reader)
	}
	return out, complete, err
}
