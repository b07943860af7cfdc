package pgtest

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/connect/internal/suite"
)

// Pooler runs PgBouncer in transaction mode. It keeps a single server connection per role and database, so every client
// sees the session state that the previous one left behind. Use Config(Addr) to point a connector at it.
type Pooler struct {
	*suite.Process
	Addr string

	t testing.TB
}

const poolerSettings = `[databases]
* = host=127.0.0.1 port=%s
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = %s
unix_socket_dir =
auth_type = scram-sha-256
auth_file = %s/users
pool_mode = transaction
default_pool_size = 1
`

// NewPooler starts a pooler in front of the server.
func (s *Server) NewPooler() *Pooler {
	p := &Pooler{Addr: suite.FreeAddr(s.t), t: s.t}
	root := suite.Installed(s.t, "pgbouncer")

	dir, err := os.MkdirTemp("", "pooler") // only root can enter root's t.TempDir
	require.NoError(s.t, err)
	s.t.Cleanup(func() { _ = os.RemoveAll(dir) })
	require.NoError(s.t, os.Chmod(dir, 0o755))

	_, server, _ := net.SplitHostPort(s.Addr)
	_, port, _ := net.SplitHostPort(p.Addr)
	for name, text := range map[string]string{"ini": fmt.Sprintf(poolerSettings, server, port, dir), "users": `"app" "` + Password + `"` + "\n"} {
		require.NoError(s.t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644))
	}

	libraries, _ := filepath.Glob(root + "/usr/lib/*-linux-gnu")
	p.Process = suite.NewProcess(s.t, root+"/usr/sbin/pgbouncer", dir+"/ini")
	p.User = owner(s.t)
	p.Env = []string{"LD_LIBRARY_PATH=" + strings.Join(libraries, ":")}
	p.Start()
	return p
}

// Start starts the pooler and waits until it accepts connections.
func (p *Pooler) Start() {
	p.Process.Start()
	suite.Eventually(p.t, "PgBouncer", func() error {
		conn, err := net.Dial("tcp", p.Addr)
		if err != nil {
			return err
		}
		return conn.Close()
	})
}
