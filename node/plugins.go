package node

import (
	"os"
	"path/filepath"

	"penstock/internal/pluginhost"
)

// openPlugins starts no process. It needs the secrets and the lock on the data directory.
func (n *Node) openPlugins() {
	dir := filepath.Join(n.cfg.Node.DataDir, "plugins")
	left, _ := filepath.Glob(filepath.Join(dir, "plugin-dir*")) // go-plugin chooses these names
	for _, path := range left {
		if err := os.RemoveAll(path); err != nil {
			n.log.Warn("cannot remove the directory of an earlier plugin process", "error", err)
		}
	}
	n.plugins = pluginhost.New(pluginhost.Config{
		Dir: dir, Executables: n.cfg.Plugins.ByName(), Env: n.cfg.Plugins.Env, Secrets: n.secrets, Logger: n.log,
		StandIn: n.opts.Plugins,
	})
	n.registry.MustRegister(n.plugins.Metrics())
}
