package cluster

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"penstock/cluster/datadir"
	"penstock/internal/vfs"
)

const lookEvery = time.Second

// watchFiles notices when the vote, the identity or the folder of the snapshots is taken away under a running node. A vote that is written into a file
// without a name is forgotten at the next start, so this ends the node as a failed disk does. The log looks after its own files.
func (c *Cluster) watchFiles(ctx context.Context) {
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		if err := c.lookAtFiles(); err != nil {
			c.fatal(datadir.ExitDisk, fmt.Errorf("look at the node's files: %w", err))
			return
		}
	}
}

func (c *Cluster) lookAtFiles() error {
	if err := c.stable.Place.Look(os.Stat, c.stable.Path, c.stable.Raw); err != nil {
		return err
	}
	for _, path := range []string{c.id.file.Path(), c.snaps.Dir.Path} {
		if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("%s: %w", path, vfs.ErrMisplaced)
		}
	}
	for _, m := range c.snaps.All() {
		if _, err := os.Stat(c.snaps.Path(m.ID)); errors.Is(err, fs.ErrNotExist) {
			c.snaps.Drop(m, err) // unless it was replaced meanwhile; another is taken
		}
	}
	return nil
}
