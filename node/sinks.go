package node

import (
	"path/filepath"

	"penstock/emit"
	"penstock/internal/spec"
	"penstock/node/config"
	"penstock/node/dispatch/owner"
)

// sinkDeps returns the resources of this node that emitters may use.
func (n *Node) sinkDeps() emit.SinkDeps {
	dir := n.cfg.Node.DataDir
	return emit.SinkDeps{
		NodeID: n.cfg.Node.ID, Stdout: n.opts.Stdout, Secrets: n.secrets, DenyPrivate: n.cfg.Emitters.DenyPrivate,
		DataDir: dir, DataDirIsCache: n.cfg.WAL.Storage == config.StorageS3, Scan: n.cfg.DeadLetter.Scan.Duration(),
		FileDirs: n.cfg.Emitters.FileDirs, FS: n.opts.Host.FS, Network: n.opts.Network,
		OwnDirs: []string{filepath.Join(dir, "wal"), filepath.Join(dir, "snapshots"), n.cfg.DeadLetterDirectory()},
		Plugins: owner.PluginSinks{Host: n.plugins, Machine: n.machine, Lease: leaseOf(n.cluster), Scan: n.cfg.DeadLetter.Scan.Duration()},
	}
}

// checkStorage implements api.Deps.CheckStorage.
func (n *Node) checkStorage(c *spec.Channel) error {
	for _, e := range c.Emitters {
		if err := n.sinkDeps().CheckDirectory(e); err != nil {
			return err
		}
	}
	return nil
}
