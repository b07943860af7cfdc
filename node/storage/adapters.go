package storage

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"time"

	"penstock/cluster/replica"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/wal"
)

// StateMachine returns the open state in the form that the cluster takes.
func (s *Storage) StateMachine() replica.StateMachine { return stateMachine{s.Machine, s} }

// stateMachine adapts fsm.Machine for the cluster.
type stateMachine struct {
	*fsm.Machine
	storage *Storage
}

// Checkpoint implements replica.StateMachine.
func (s stateMachine) Checkpoint() error { return s.storage.checkpoint() }

// VerifySnapshot implements replica.StateMachine.
func (stateMachine) VerifySnapshot(r io.Reader) error {
	if err := fsm.VerifySnapshot(r); !IsOtherVersion(err) {
		return err
	}
	return nil
}

// Snapshot implements replica.StateMachine.
func (s stateMachine) Snapshot() (replica.Snapshot, error) {
	snap, err := s.Machine.Snapshot()
	if err != nil {
		return nil, err
	}
	return snap, nil
}

// Apply maps an unknown entry to datadir.ExitVersion, because restarting would not help. It does the same for a
// malformed frame: the checksum was valid, so some version wrote it that way.
func (s stateMachine) Apply(index, term uint64, data []byte) ([][]byte, error) {
	results, err := s.Machine.Apply(index, term, data)
	if errors.Is(err, command.ErrMalformed) {
		err = fmt.Errorf("%w: %w", command.ErrUnknown, err)
	}
	return results, codedTooNew(err)
}

// Restore implements replica.StateMachine.
func (s stateMachine) Restore(r io.Reader) error { return codedTooNew(s.Machine.Restore(r)) }

// repairableLog adapts wal.Log for the cluster.
type repairableLog struct{ *wal.Log }

var _ replica.Log = repairableLog{}

// Damage implements replica.Log.
func (l repairableLog) Damage() []replica.LogDamage {
	list := l.Log.Damage()
	out := make([]replica.LogDamage, len(list))
	for i, d := range list {
		out[i] = replica.LogDamage{
			First:      d.First,
			Last:       d.Last,
			OpenEnd:    d.OpenEnd,
			Known:      d.Known,
			Term:       d.Term,
			PayloadCRC: d.PayloadCRC,
			Hole:       d.Kind == wal.DamageHole,
			Text:       d.String(),
		}
	}
	return out
}

// Recovered implements replica.Log.
func (l repairableLog) Recovered() (mark uint64, short bool) {
	r := l.Recovery()
	return r.MarkIndex, r.Short
}

// Recheck implements replica.Log.
func (l repairableLog) Recheck(ctx context.Context, index uint64) error {
	_, err := l.Log.Recheck(ctx, index)
	return err
}

// minScrubRate is the minimum scrub rate in bytes per second, so that a small log finishes quickly.
const minScrubRate = 8 << 20

// Scrub implements replica.Log.
func (l repairableLog) Scrub(ctx context.Context, within time.Duration) error {
	rate := int64(float64(l.Stats().RetainedBytes) / within.Seconds())
	_, err := l.Log.Scrub(ctx, max(rate, minScrubRate))
	return err
}

// InitCommand returns the first command of a new cluster: its id, and a random key for the hashes of producer
// ids.
func InitCommand(clusterID [16]byte, name string) []byte {
	cmd := command.ClusterInit{ClusterID: clusterID, Name: name}
	rand.Read(cmd.Key[:])
	return command.Encode(cmd)
}

// FoundingCommands returns the first entry of a new cluster. It has the feature level, so that no request meets the rules of
// a lower one.
func FoundingCommands(clusterID [16]byte, name string, level uint64) [][]byte {
	return [][]byte{InitCommand(clusterID, name), command.Encode(command.Feature{Level: level})}
}
