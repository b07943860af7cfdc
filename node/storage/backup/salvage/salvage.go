// Package salvage reads one channel out of a backup, for "penstock channel restore"
// (docs/internals/design/backup.md#restoring-one-channel). It works offline, and finds the same deliveries in the same order
// each time, so that an interrupted restore can continue from a count.
package salvage

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/spec"
	"penstock/node/storage/backup/archive"
	"penstock/node/storage/logread"
)

const cacheBytes = 64 << 20

// Deletion finds the command that deleted a channel, among the entries that follow a backup's moment.
type Deletion struct {
	Channel string
	// Intent is the id of the deletion's audit record. The deletion is the first one after that record.
	Intent [16]byte

	intended bool
	found    bool
	command  command.ChannelDelete
	// before is the deletion's entry, cut off before the deletion. Events and outcomes can share that entry.
	before archive.Entry
}

// In reports whether an entry deletes the channel, and remembers it if so.
func (d *Deletion) In(e archive.Entry, entry command.Entry) bool {
	for i, raw := range entry.Commands {
		if kind, _, _ := command.Split(raw); kind != command.KindAuditIntent && kind != command.KindChannelDelete {
			continue
		}

		decoded, _ := command.Decode(raw) // The state machine ignores a malformed command too.
		if intent, ok := decoded.(command.AuditIntent); ok && intent.ID == d.Intent {
			d.intended = true
		}
		if c, ok := decoded.(command.ChannelDelete); ok && d.intended && c.Name == d.Channel {
			e.Data = nil
			if i > 0 {
				e.Data = command.AppendEntry(nil, entry.Stamp, entry.Commands[:i])
			}
			d.found = true
			d.command = c
			d.before = e
			return true
		}
	}
	return false
}

// Channel is one channel at the moment of a backup. It is not safe for concurrent use.
type Channel struct {
	fsm.ChannelInfo
	// Emitters are in the order of the spec.
	Emitters []fsm.EmitterInfo

	machine *fsm.Machine
	log     *spool
	reader  *logread.Reader
}

// Open reads and checks a backup. It keeps the state in memory, and the log that deliveries need in a temporary file in
// dir. With a deletion, the backup must end before the deletion's entry, and Open advances to the very command.
func Open(backup io.Reader, name, dir string, deletion *Deletion) (*Channel, error) {
	log, err := newSpool(dir)
	if err != nil {
		return nil, err
	}

	c := &Channel{log: log}
	if err := c.load(backup, name, deletion); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// load reads the state and the log from a backup, advances to just before the deletion if one is given, and selects the
// named channel.
func (c *Channel) load(backup io.Reader, name string, deletion *Deletion) error {
	if deletion != nil && !deletion.found {
		return errors.New("the backup does not have the deletion: either it ends earlier, or the deletion was never committed; " +
			"check `penstock status`, and run this command again, or choose an earlier moment with --before, " +
			"which sends the deliveries since then again and loses the events since then")
	}

	r, err := archive.NewReader(backup)
	if err != nil {
		return err
	}
	if c.machine, err = fsm.Detached(r); err != nil {
		return err
	}

	c.log.first = max(c.machine.Floor(), r.Header.Base+1)
	if err := r.Entries(c.log.add); err != nil {
		return err
	}

	if deletion != nil {
		if err := c.advanceTo(deletion); err != nil {
			return err
		}
	}
	return c.choose(name)
}

// choose looks up the channel in the loaded state.
func (c *Channel) choose(name string) error {
	var exists bool
	if c.ChannelInfo, exists = c.machine.Channel(name); !exists {
		return fmt.Errorf("there is no channel %s at that moment", name)
	}
	if c.Restore.Unfinished() && !c.Restore.ReservesExisting() {
		return fmt.Errorf("at that moment, an earlier restore of %s was unfinished; choose the deletion before it with --deletion", name)
	}

	for _, want := range c.Spec.Emitters {
		if e, ok := c.machine.EmitterNamed(c.Index, want.Name); ok {
			c.Emitters = append(c.Emitters, e)
		}
	}

	c.reader = logread.New(c.log, c.machine, cacheBytes)
	return nil
}

// advanceTo applies the commands that came before the deletion in its own entry.
func (c *Channel) advanceTo(d *Deletion) error {
	if e := d.before; e.Data != nil {
		if err := c.log.add(e); err != nil {
			return err
		}
		if _, err := c.machine.Apply(e.Index, e.Term, e.Data); err != nil {
			return fmt.Errorf("apply entry %d: %w", e.Index, err)
		}
	}
	if !c.machine.WouldDelete(d.command) {
		return fmt.Errorf("the deletion at index %d was rejected; choose another one with --deletion", d.before.Index)
	}
	return nil
}

// Close frees the temporary file.
func (c *Channel) Close() error { return c.log.file.Close() }

// Moment returns the last entry that the state includes, and its calendar time.
func (c *Channel) Moment() (index uint64, at time.Time) {
	index, _ = c.machine.Applied()
	return index, c.machine.Calendar().Time(c.machine.Stamp())
}

// FeatureLevel returns the level of the cluster that wrote the backup, as of its moment.
func (c *Channel) FeatureLevel() uint64 { return c.machine.Feature() }

// RestoreID is the same for every run that reads the same state.
func (c *Channel) RestoreID() string {
	_, state, _ := c.machine.StateHash()
	sum := sha256.Sum256([]byte(state + "/" + c.Name))
	return hex.EncodeToString(sum[:16])
}

// RestoredSpec returns the spec with which the channel is created again, and the emitters that it changes. A draining
// emitter would be removed before its deliveries arrive, so it gets a filter that selects no new event instead.
//
// Barriers aren't restored, so a backlog with two kinds of keys gets a total order. The change back to keys sets a new barrier.
func (c *Channel) RestoredSpec() (restored spec.Channel, undrained []string) {
	restored = c.Spec
	restored.Emitters = slices.Clone(c.Spec.Emitters)
	if c.hasFormerKeys() {
		restored.Order = spec.OrderTotal
		restored.OnMissingKey = ""
	}

	for i := range restored.Emitters {
		e := &restored.Emitters[i]
		if restored.Order == spec.OrderTotal {
			e.Concurrency = 1
		}
		if info, ok := c.machine.EmitterNamed(c.Index, e.Name); ok && e.Draining && info.Pending > 0 {
			e.Draining = false
			e.Types = nil
			e.Filter = "false"
			undrained = append(undrained, e.Name)
		}
	}
	return restored, undrained
}

// hasFormerKeys reports whether an emitter's backlog begins before a change of the order keys.
func (c *Channel) hasFormerKeys() bool {
	return slices.ContainsFunc(c.barriers(), func(b fsm.Barrier) bool { return b.Awaited == b.Emitter })
}

// Successors returns the barriers at which emitters wait for the backlog of those that they replace.
func (c *Channel) Successors() []fsm.Barrier {
	return slices.DeleteFunc(c.barriers(), func(b fsm.Barrier) bool { return b.Awaited == b.Emitter })
}

func (c *Channel) barriers() (all []fsm.Barrier) {
	for _, e := range c.Emitters {
		all = append(all, c.machine.Barriers(e.EmitterRef)...)
	}
	return all
}

// ToPause names the emitters that are restored as paused: those that were, and the successors, which would otherwise overtake.
func (c *Channel) ToPause() (names []string) {
	successors := c.Successors()
	for _, e := range c.Emitters {
		if e.OwnPause || slices.ContainsFunc(successors, func(b fsm.Barrier) bool { return b.Emitter == e.Emitter }) {
			names = append(names, e.Emitter)
		}
	}
	return names
}

// UnfinishedJobs returns the names of the channel's replay jobs and move tasks, which a restore does not bring back.
func (c *Channel) UnfinishedJobs() (names []string) {
	for _, e := range c.Emitters {
		if j, ok := c.machine.JobOf(e.EmitterRef); ok && !slices.Contains(names, j.Name()) {
			names = append(names, j.Name())
		}
	}
	return names
}

// events reads the events first..last, and fails unless the log has them all.
func (c *Channel) events(ctx context.Context, first, last uint64, hint *logread.Cursor, visit func(logread.Numbered) error) error {
	applied, _ := c.machine.Applied()
	next := first
	var visitErr error
	err := c.reader.Numbered(ctx, c.Index, first, applied, hint, func(n logread.Numbered) bool {
		if n.Seq != next {
			return false
		}
		next++
		visitErr = visit(n)
		return visitErr == nil && next <= last
	})

	switch {
	case visitErr != nil:
		return visitErr
	case err != nil:
		return fmt.Errorf("read event %d of the backup: %w", next, err)
	case next <= last:
		return fmt.Errorf("the backup lacks event %d of the channel", next)
	}
	return nil
}
