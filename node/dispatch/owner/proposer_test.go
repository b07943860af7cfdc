package owner

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/emit/factory"
	"penstock/fsm/command"
	"penstock/internal/loop"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
)

// filteredBacklog is a file emitter with the default batch size, whose filter has selected every second event of a backlog.
// Each selected event therefore needs an outcome of its own.
type filteredBacklog struct {
	*testbed.Bed
	t   *testing.T
	dir string
}

func newFilteredBacklog(t *testing.T, events uint64) *filteredBacklog {
	b := &filteredBacklog{Bed: testbed.New(t), t: t, dir: t.TempDir()}
	b.Put(orders(spec.Emitter{Name: "out", Kind: spec.KindFile, File: &spec.File{Directory: b.dir}, Filter: "true"}))
	e := owned(b.Bed)

	verdicts := command.VerdictRange{EmitterRef: e.EmitterRef, Epoch: e.Epoch, First: 1, Last: events}
	var request []string
	for seq := uint64(1); seq <= events; seq++ {
		if seq%2 == 0 {
			verdicts.Selected = append(verdicts.Selected, seq)
		}
		request = append(request, fmt.Sprint(seq))
		if len(request) == 1000 {
			b.Send("orders", request...)
			request = nil
		}
	}
	b.Commit(command.Verdicts{Node: "n1", Items: []command.VerdictRange{verdicts}})

	require.Equal(t, events/2, b.Emitter("orders", "out").Pending)
	return b
}

// runOwner runs a new owner for the given time.
func (b *filteredBacklog) runOwner(d time.Duration) {
	deps := depsOf(b.Bed)
	deps.Sinks = factory.Deps{DataDir: b.t.TempDir(), NodeID: "n1"}
	run(b.t, New(deps).Run, d)
}

func (b *filteredBacklog) eventsInFiles() (n int) {
	files, err := filepath.Glob(filepath.Join(b.dir, "*.ndjson"))
	require.NoError(b.t, err)

	for _, name := range files {
		text, err := os.ReadFile(name)
		require.NoError(b.t, err)
		n += bytes.Count(text, []byte{'\n'})
	}
	return n
}

// If only some outcomes of a batch were committed, the next owner would send the rest under the id of the whole, and that
// file would replace the complete one.
func TestAnOwnerThatDiesAfterOneCommandLeavesEveryFileComplete(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const (
			batchSize = 10_000 // the default of a file emitter
			backlog   = 2 * batchSize
			selected  = backlog / 2 // the filter selects every second event
		)
		b := newFilteredBacklog(t, backlog)

		// The first owner writes a file for each of the two batches, but commits only its first command of outcomes.
		var commands atomic.Int32
		b.BeforePropose = func(context.Context, []byte) error {
			if commands.Add(1) > 1 {
				return errors.New("the node is down")
			}
			return nil
		}
		b.runOwner(5 * time.Second)
		require.Equal(t, selected, b.eventsInFiles())

		// If that command had left part of a batch pending, the next owner would now overwrite its file with that part.
		b.BeforePropose = nil
		b.runOwner(5 * time.Second)

		require.Zero(t, b.Emitter("orders", "out").Pending)
		require.Equal(t, selected, b.eventsInFiles(), "the files have every event that counts as delivered")
	})
}

// A proposal has one timeout, so it would never succeed here if it needed two commits.
func TestOutcomesWithManyGapsAreCommittedOnASlowCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFilteredBacklog(t, 30_000)
		b.BeforePropose = func(ctx context.Context, _ []byte) error {
			loop.Sleep(ctx, emit.ProposeTimeout*6/10)
			return ctx.Err()
		}

		b.runOwner(time.Minute)

		require.Zero(t, b.Emitter("orders", "out").Pending)
	})
}
