package bucketlog

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/hraft"
	"penstock/cluster/replica"
	"penstock/fsm"
	"penstock/wal/bucket"
)

const checkpointInterval = 30 * time.Second

// Cache is a standby's local log and state. It implements bucket.Replica, and is not safe for concurrent use.
type Cache struct {
	log   replica.Log
	state replica.StateMachine
	last  replica.Position
	saved time.Time
	// unsaved is set if entries may have arrived since the last trim.
	unsaved bool
}

// OpenCache cuts the log back to the state. The later entries may never have reached the bucket, whereas an applied
// entry has (I1). After an error the caller should discard both.
func OpenCache(log replica.Log, state replica.StateMachine) (*Cache, error) {
	applied, term := state.Applied()
	base, _ := log.Base()
	_, short := log.Recovered()
	last, err := log.LastIndex()
	if err != nil {
		return nil, err
	}

	if len(log.Damage()) > 0 {
		return nil, errors.New(replica.Describe(log.Damage()))
	}
	if short || applied < base || applied > last {
		return nil, fmt.Errorf("the state at %d does not match the log from %d to %d", applied, base+1, last)
	}

	c := &Cache{
		log:     log,
		state:   state,
		last:    replica.Position{Index: applied, Term: term},
		saved:   time.Now(),
		unsaved: true,
	}
	return c, log.DeleteRange(applied+1, math.MaxUint64)
}

// Last implements bucket.Replica.
func (c *Cache) Last() (index, term uint64) { return c.last.Index, c.last.Term }

// Restore implements bucket.Replica. Until the log has reached the state, OpenCache would reject the pair.
func (c *Cache) Restore(s bucket.Snapshot, state io.Reader) error {
	if err := c.state.Restore(state); err != nil {
		return err
	}
	c.last = replica.Position{Index: s.Base, Term: s.BaseTerm}
	return c.log.Reset(s.Base, s.BaseTerm)
}

// Append implements bucket.Replica.
func (c *Cache) Append(entries []bucket.Entry) error {
	// Copy the data, because one cached entry would otherwise keep its whole pack in memory.
	batch := make([]*raft.Log, len(entries))
	for i, e := range entries {
		batch[i] = &raft.Log{Index: e.Index, Term: e.Term, Type: raft.LogType(e.Type), Data: bytes.Clone(e.Data)}
	}
	if err := c.log.StoreLogs(batch); err != nil {
		return fmt.Errorf("store entries from the bucket: %w", err)
	}

	applied, _ := c.state.Applied()
	for _, e := range batch {
		if e.Type == raft.LogCommand && e.Index > applied {
			if _, err := c.state.Apply(e.Index, e.Term, e.Data); err != nil {
				return err
			}
		}
		c.last = replica.Position{Index: e.Index, Term: e.Term}
	}

	c.unsaved = true
	return c.TrimAfter(checkpointInterval)
}

// TrimAfter trims the log if new entries have arrived and the last trim was at least pause (or checkpointInterval) ago. A
// waiting standby must call it too, because the entries of an erasure may be the last ones for a long time.
func (c *Cache) TrimAfter(pause time.Duration) error {
	if !c.unsaved || time.Since(c.saved) < min(pause, checkpointInterval) {
		return nil
	}
	return c.trim()
}

// trim saves the state, and deletes the log that the saved state no longer needs.
func (c *Cache) trim() error {
	c.saved = time.Now()
	err := c.state.Checkpoint()
	if fsm.IsPostponed(err) {
		return nil
	}
	if err != nil {
		return err
	}

	c.unsaved = false
	c.log.SetFloor(min(c.state.Floor(), c.state.Horizon()+1))
	return c.log.DeleteRange(hraft.PrefixStart, c.last.Index-1) // the floor limits this
}
