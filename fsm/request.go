package fsm

import (
	"penstock/event"
	"penstock/fsm/command"
)

// Whether an event is accepted is decided here, after its request has been committed. The receiving node can't decide it,
// because its state may be behind, and because two nodes may receive the same event at the same moment and both find its id
// unused. The log puts all requests into one order, so every node agrees on which came first (P5). This also makes it safe
// for a producer to retry after an unknown outcome, provided that it sends its own ids and retries within the dedup window.
//
// The price is that duplicates and rejected requests are already in the log, which can't be changed. The state therefore
// keeps a bitmap of each entry's rejected events, which every reader skips. They keep their ordinals, so an event's position
// (log index and ordinal) depends only on the log.
//
// Accepting an event copies no data. The state machine reads only the event's envelope, which holds its length, flags and
// hashes, and gives it the channel's next sequence number. The payload stays in the log, where emitters read it later.

// requestFormat is the version of the request format that this binary reads (docs/internals/format/request.md).
const requestFormat = 1

// applyRequest applies a request with new events, unless the cluster is held or a restore is holding the channel. For a source's
// request, fence can give another reason to reject it. For a producer's request, fence is nil.
func (s *state) applyRequest(body []byte, fence func(*channel) command.Status) (command.RequestResult, error) {
	res, err := s.applyEvents(body, func(c *channel, _ *event.Request) command.Status {
		switch {
		case s.held():
			return command.Held
		case c.restore.Holds:
			return command.Restoring
		case fence != nil:
			return fence(c)
		}
		return command.OK
	})

	// The operator may yet create the channel, so its producer must not give up.
	if res.Status == command.NoSuchChannel && s.held() {
		res.Status = command.Held
	}
	return res, err
}

// requestFence returns OK, or the reason why a channel must not take a request.
type requestFence func(*channel, *event.Request) command.Status

// applyEvents accepts the events of one request, apart from duplicates, or rejects them all. A rejection is a status in the
// result, because every node reaches the same one. An error stops the node.
func (s *state) applyEvents(body []byte, fence requestFence) (command.RequestResult, error) {
	// An unknown format is an error, because a newer node might accept the request, and rejecting it here would diverge.
	if err := checkRequestFormat(body); err != nil {
		return command.RequestResult{}, err
	}

	at := &s.entry
	number := at.requests
	at.requests++
	res := command.RequestResult{Status: command.OK, Index: at.index, FirstOrdinal: at.ordinal, Timeline: s.newestTimeline().index}

	b, err := event.DecodeRequest(body)
	if err != nil {
		s.reject().rejectRequest(number, at.ordinal, 0)
		res.Status = command.Malformed
		return res, nil
	}
	res.Count = uint32(b.Len())
	at.ordinal += res.Count

	// The request takes up space in the log even if it is rejected, so count it for the channel's quota first.
	c := s.channels[b.Header().ChannelIndex]
	if c != nil {
		c.written.add(at.index, len(body))
	}

	status := s.admit(c, b, fence)
	if status == command.OK {
		if res.Dups = s.conflicts(c, b, res.FirstOrdinal); len(res.Dups) > 0 {
			status = command.Conflict
		}
	}
	if status != command.OK {
		s.reject().rejectRequest(number, res.FirstOrdinal, res.Count)
		res.Status = status
		return res, nil
	}

	s.takeRequest(c, b, &res)
	return res, nil
}

// admit returns OK, or the reason to reject the whole request.
func (s *state) admit(c *channel, req *event.Request, fence requestFence) command.Status {
	if c != nil {
		if status := fence(c, req); status != command.OK {
			return status
		}
	}

	h := req.Header()
	switch {
	case c == nil:
		return command.NoSuchChannel
	case c.version != h.SpecVersion: // the events were checked against another spec, so the receiving node must check again
		return command.StaleSpec
	case h.Offset != nil && c.spec.HasSource(h.Offset.Source): // a producer could make the source skip records
		return command.StaleEpoch
	case h.Offset != nil && len(c.offsets) >= MaxOffsets &&
		c.offsets[offsetID{h.Offset.Source, h.Offset.Partition}] == nil:
		return command.TooMany
	case dedups(&c.spec) && !s.admitKeys(c, req):
		return command.DedupFull
	}
	return command.OK
}

// takeRequest accepts or deduplicates each event in order, so an event may also be the duplicate of one in the same request.
func (s *state) takeRequest(c *channel, req *event.Request, res *command.RequestResult) {
	at := &s.entry
	if c.entry != at.index {
		c.entry = at.index
		c.entryPoint = point{seq: c.seq + 1, index: at.index, stamp: s.stamp, prev: c.lastStamp, bytes: c.bytes}
	}

	remember := dedups(&c.spec)
	if remember {
		s.openGeneration(c)
		s.touched ^= c.dedup.touch(req)
	}

	before := c.seq
	gathering := s.prepareEmitters(c)
	s.last = ""

	for i := range req.Len() {
		x := req.Envelope(i)
		p := event.Position{Index: at.index, Ordinal: res.FirstOrdinal + uint32(i)}

		// An id that the server generated is new on every retry, so remembering it would only cost memory.
		keyed := remember && x.Flags&event.FlagServerID == 0
		if keyed {
			switch verdict, first := s.judge(c, &x, nil); verdict {
			case isNew:
			case isCorrected:
				s.releaseID(c, &x.DedupKey)
			default:
				res.Dups = append(res.Dups, command.Dup{Ordinal: p.Ordinal, Of: first.position, Conflict: verdict != isDuplicate})
				s.reject().set(p.Ordinal)
				continue
			}
		}

		c.seq++
		c.bytes += uint64(x.Length)
		s.acceptedBytes += uint64(x.Length)
		if keyed {
			s.remember(c, &x, p, c.seq)
		}
		if x.Flags&event.FlagPoison != 0 {
			res.Poisoned++
		}

		for _, e := range gathering {
			s.gather(e, uint64(x.Length))
		}
	}

	res.Accepted = uint32(c.seq - before)
	res.Duplicates = uint32(len(res.Dups))
	c.duplicates += uint64(res.Duplicates)
	c.poisoned += uint64(res.Poisoned)
	s.weight += int64(res.Accepted) * dedupWeight

	if c.seq > before {
		c.lastStamp = s.stamp
		s.cutAfterRequest(c, c.seq-before)
		s.addPoint(c)
		s.noteMarks(c, before+1)
		s.activate(c)
		s.entry.news.accepted.add(c)
	}

	if remember {
		s.countDedup(c)
		if maxKeys := c.spec.Dedup.MaxKeys; maxKeys > 0 && c.dedup.keys > uint64(maxKeys) {
			s.crowded = append(s.crowded, c)
		}
	}

	if o := req.Header().Offset; o != nil {
		s.commitProducerOffset(c, o, req.Len())
	}
	s.markDirty(c.rowTally)
}

// dedupWeight estimates the bytes that an accepted event adds to the next checkpoint.
const dedupWeight = 64

// prepareEmitters runs before new events are added. It closes overdue batches and points idle emitters at
// the current entry. It returns the emitters that group several events per batch.
func (s *state) prepareEmitters(c *channel) []*emitter {
	s.gathering = s.gathering[:0]
	for _, e := range c.emitters {
		if e.due(s.stamp) {
			s.cutOpen(e)
		}

		if e.resolvedOrCarriedTo() == c.seq {
			e.floorPoint = c.entryPoint
			s.markDirty(e.rowProgress)
		}

		if !e.single() {
			s.gathering = append(s.gathering, e)
		}
	}
	return s.gathering
}

// cutAfterRequest closes the batches that do not wait for further events.
func (s *state) cutAfterRequest(c *channel, accepted uint64) {
	for _, e := range c.emitters {
		switch {
		case e.single():
			s.gatherSingles(e, accepted)
		case e.spec.Batch.Linger == 0:
			s.cutOpen(e)
		}
		s.markDirty(e.rowProgress)
	}
}
