//go:build linux

package receivers

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// database is a private PostgreSQL server. Receivers reach it through a proxy, which can kill them at any
// message. So the code under test needs no hooks.
type database struct {
	bin, dir, url string

	mu        sync.Mutex
	countdown int // messages until kill is called
	kill      func()
}

func startDatabase(t *testing.T) *database {
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb")
	require.NotEmpty(t, found, "PostgreSQL is missing: run make receiver-deps")
	dir, err := os.MkdirTemp("/tmp", "penstock-pg-") // short enough for a socket, and open to another user
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	d := &database{bin: filepath.Dir(found[0]), dir: dir}

	attr := &syscall.SysProcAttr{}
	if os.Getuid() == 0 { // PostgreSQL will not run as root
		const nobody = 65534
		attr.Credential = &syscall.Credential{Uid: nobody, Gid: nobody}
		require.NoError(t, os.Chown(dir, nobody, nobody))
	}
	initdb := d.command("initdb", "--no-sync", "--no-locale", "-E", "UTF8", "-A", "trust", "-U", "postgres")
	server := d.command("postgres", "-F", "-k", dir, "-h", "")
	initdb.SysProcAttr, server.SysProcAttr = attr, attr
	output(t, initdb)
	require.NoError(t, server.Start())
	t.Cleanup(func() { _ = server.Process.Signal(syscall.SIGINT); _ = server.Wait() })
	require.Eventually(t, func() bool { return d.command("pg_isready").Run() == nil }, time.Minute, 100*time.Millisecond)

	schema, err := os.ReadFile("schema.sql")
	require.NoError(t, err)
	d.query(t, string(schema))

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	d.url = fmt.Sprintf("postgres://postgres@%s/postgres?sslmode=disable", listener.Addr())
	go d.proxy(listener)
	return d
}

func (d *database) command(name string, args ...string) *exec.Cmd {
	cmd := exec.Command(filepath.Join(d.bin, name), args...)
	cmd.Dir, cmd.Env = d.dir, []string{"PGDATA=" + d.dir, "PGHOST=" + d.dir, "PGUSER=postgres"}
	return cmd
}

func output(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return strings.TrimSpace(string(out))
}

func (d *database) query(t *testing.T, sql string) string {
	t.Helper()
	return output(t, d.command("psql", "-XAt", "-c", sql))
}

// paid returns the sum of the payments for an event.
func (d *database) paid(t *testing.T, id string) string {
	t.Helper()
	return d.query(t, "SELECT coalesce(sum(cents), 0) FROM payments WHERE event_id = '"+id+"'")
}

// killAt calls kill instead of passing on the n-th message from now, in either direction.
func (d *database) killAt(n int, kill func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.countdown, d.kill = n, kill
}

func (d *database) passes() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.countdown--; d.countdown == 0 {
		d.kill()
	}
	return d.countdown != 0
}

func (d *database) proxy(listener net.Listener) {
	for {
		client, err := listener.Accept()
		if err != nil {
			return
		}
		server, err := net.Dial("unix", filepath.Join(d.dir, ".s.PGSQL.5432"))
		if err != nil {
			_ = client.Close()
			continue
		}
		go d.forward(server, client, true)
		go d.forward(client, server, false)
	}
}

// forward copies whole messages of the PostgreSQL protocol. It counts those that run a statement (Query,
// Execute) and those that report its result (CommandComplete), so the count does not depend on timing.
func (d *database) forward(to, from net.Conn, fromClient bool) {
	defer to.Close()
	counted, headerSize := "C", 5
	if fromClient {
		counted, headerSize = "QE", 4 // the startup message has no type byte
	}
	for ; ; headerSize = 5 {
		header := make([]byte, headerSize)
		if _, err := io.ReadFull(from, header); err != nil {
			return
		}
		if strings.IndexByte(counted, header[0]) >= 0 && !d.passes() {
			return
		}
		rest := io.LimitReader(from, int64(binary.BigEndian.Uint32(header[headerSize-4:]))-4)
		if _, err := io.Copy(to, io.MultiReader(bytes.NewReader(header), rest)); err != nil {
			return
		}
	}
}
