package fsm

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/spec"
)

// rejectSources returns the reason why channel c cannot get the sources of want, or a zero status. c is nil for a new
// channel.
func (s *state) rejectSources(c *channel, want *spec.Channel) (command.Status, string) {
	count := len(s.sources)
	partitions := 0
	if c != nil {
		partitions = len(c.offsets)
	}

	for _, w := range want.Sources {
		switch x := s.sources.named(want.Name, w.Name); {
		case x == nil:
			count++
		case x.active:
			continue
		}

		partitions += len(w.StartOffsets)
		if c != nil && len(c.offsetsOf(w.Name)) > 0 { // the source would skip to these offsets
			return command.Malformed, fmt.Sprintf("sources[%s].name: a producer has committed offsets under this name", w.Name)
		}
	}

	switch {
	case count > maxSources:
		return command.TooMany, fmt.Sprintf("more than %d sources in the cluster", maxSources)
	case partitions > MaxOffsets:
		return command.TooMany, fmt.Sprintf("more than %d offsets in the channel", MaxOffsets)
	}
	return 0, ""
}

// putSources makes the sources of c match its spec. Sources are matched by name, and keep their progress.
//
// A new source replaces a removed one of the same name and inherits its owner, which cancels the cleanup. Otherwise one
// node could drop a replication slot that another has begun to read.
func (s *state) putSources(c *channel) {
	s.removeSources(c, c.spec.HasSource)

	var stored struct{ Sources []json.RawMessage }
	_ = json.Unmarshal(c.canonical, &stored) // parseSpec has accepted it

	for i, want := range c.spec.Sources {
		x := s.sources.named(c.spec.Name, want.Name)
		if x == nil {
			x = &source{index: s.create(), channel: c.spec.Name}
			s.sources = append(s.sources, x)
		}
		if x.active && bytes.Equal(x.canonical, stored.Sources[i]) {
			continue
		}

		x.spec = want
		x.canonical = stored.Sources[i]
		x.revision++
		// The operator accepted the loss under the old spec, which may name another system, so ask again.
		if x.gap.Skipping {
			s.setGap(x, Gap{Open: true, FoundAt: x.gap.FoundAt, Text: x.gap.Text})
		}

		if !x.active {
			s.beginSource(x, c)
		}
		s.markSourceDirty(x)
	}
}

// beginSource gives a new source its first progress.
func (s *state) beginSource(x *source, c *channel) {
	x.channelIndex = c.index
	x.active = true
	x.removedAt = 0
	x.progress = SourceProgress{LastRequest: x.revision} // no request of a removed namesake follows this one

	for partition, text := range x.spec.StartOffsets {
		if o, err := event.ParseSourceOffset(text); err == nil { // the proposer has validated it
			s.mergeOffset(c, &event.Offset{Source: x.spec.Name, Partition: partition, SourceOffset: o})
		}
	}
}

// removeSources removes the sources of c that do not stay, with their offsets. A source that is paused or held gets no cleanup,
// because another cluster may be reading in its place.
func (s *state) removeSources(c *channel, stays func(name string) bool) {
	for _, x := range slices.Clone(s.sources) {
		if !x.active || x.channelIndex != c.index || stays(x.spec.Name) {
			continue
		}

		for _, o := range c.offsetsOf(x.spec.Name) {
			id := offsetID{x.spec.Name, o.Partition}
			s.markDirty(c.offsets[id].row)
			delete(c.offsets, id)
			c.offsetEdits++
		}

		x.active = false
		x.removedAt = s.stamp
		s.changeGap(x, Gap{})
		if s.stopped(&x.placement) {
			s.dropSource(x)
		}
	}
}

func (s *state) forgetSource(f command.SourceForget) command.PlainResult {
	x := s.sources.at(f.Source)
	switch {
	case x == nil:
		return command.PlainResult{Status: command.NoSuchEmitter}
	case x.active || x.revision != f.Revision:
		return command.PlainResult{Status: command.VersionMismatch}
	}

	s.dropSource(x)
	return command.PlainResult{Status: command.OK}
}

func (s *state) dropSource(x *source) {
	s.sources = slices.DeleteFunc(s.sources, func(o *source) bool { return o == x })
	s.markSourceDirty(x)
}

func (s *state) markSourceDirty(x *source) {
	s.markDirty(rowKey(tableSources, x.index))
	s.markDirty(rowKey(tableCheckpoints, x.index))
}

// applySourceRequest applies the events, the checkpoint and the offsets of a request, or none of them.
func (s *state) applySourceRequest(req command.SourceRequest) (command.RequestResult, error) {
	x := s.sources.at(req.Source)
	res, err := s.applyRequest(req.Body, func(c *channel) command.Status { return fence(x, c, &req) })
	if err != nil || res.Status != command.OK {
		return res, err
	}

	for _, o := range req.Offsets {
		s.mergeOffset(s.channels[x.channelIndex], &event.Offset{
			Source:       x.spec.Name,
			Partition:    o.Partition,
			SourceOffset: o.SourceOffset,
		})
	}
	s.setGap(x, Gap{})

	p := &x.progress
	p.LastRequest, p.LastStamp = req.ID, s.stamp
	if len(req.Checkpoint) > 0 {
		p.Checkpoint = bytes.Clone(req.Checkpoint)
	}
	p.Accepted += uint64(res.Accepted)
	p.Duplicates += uint64(res.Duplicates)
	p.Poisoned += uint64(res.Poisoned)
	s.markDirty(rowKey(tableCheckpoints, x.index))
	return res, nil
}

// fence returns OK if source x, which may be nil, may commit req to channel c.
func fence(x *source, c *channel, req *command.SourceRequest) command.Status {
	switch {
	case x == nil || !x.active || x.channelIndex != c.index:
		return command.NoSuchEmitter
	case x.epoch != req.Epoch:
		return command.StaleEpoch
	case x.progress.LastRequest == req.ID:
		return command.AlreadyClosed
	case x.progress.LastRequest != req.After, x.gap.Open:
		return command.VersionMismatch
	}

	partitions := len(c.offsets)
	for _, o := range req.Offsets {
		if c.offsets[offsetID{x.spec.Name, o.Partition}] == nil {
			partitions++
		}
	}
	if partitions > MaxOffsets {
		return command.TooMany
	}
	return command.OK
}
