// Package pgtest runs PostgreSQL for a test. Only tests import it.
package pgtest

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/connect/internal/suite"
)

// Password belongs to the role app, which owns the database app and may replicate. The role is not a superuser.
const Password = "correct horse"

// Server is one PostgreSQL cluster. Stop is an immediate shutdown, after which the server recovers as from a crash.
type Server struct {
	*suite.Process
	Addr    string
	Version int
	// Cert and Key are the server's certificate, and the client certificate of the role certified.
	Cert, Key string

	t   testing.TB
	bin string
	dir string
}

const hba = `local all postgres trust
host all postgres all trust
host replication postgres all trust
hostssl all certified all cert
host all all all scram-sha-256
`

// The oldest and the newest version of PostgreSQL that the tests use.
const (
	Oldest = 15
	Newest = 18
)

// OnEachVersion runs test twice, with a new server of the oldest and of the newest version.
func OnEachVersion(t *testing.T, test func(*testing.T, *Server)) {
	for _, version := range []int{Oldest, Newest} {
		t.Run(strconv.Itoa(version), func(t *testing.T) { test(t, NewOfVersion(t, version)) })
	}
}

// New creates and starts a server of the oldest version.
func New(t testing.TB) *Server { return NewOfVersion(t, Oldest) }

// NewOfVersion creates and starts a server of the version Oldest or Newest.
func NewOfVersion(t testing.TB, version int) *Server {
	s := &Server{
		t:       t,
		bin:     suite.Installed(t, "postgresql-"+strconv.Itoa(version)) + "/bin",
		Addr:    suite.FreeAddr(t),
		Version: version,
	}
	s.Cert, s.Key = suite.Certificate(t, "certified")

	owner := owner(t)
	dir, err := os.MkdirTemp("", "pgtest") // only root can enter root's t.TempDir
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	require.NoError(t, os.Chown(dir, int(owner.Uid), -1))

	initdb := exec.Command(s.bin+"/initdb", "-D", dir, "-U", "postgres", "-E", "UTF8", "--no-locale", "--no-sync")
	initdb.Dir, initdb.SysProcAttr = "/", &syscall.SysProcAttr{Credential: owner}
	out, err := initdb.CombinedOutput()
	require.NoError(t, err, "%s", out)

	for name, text := range map[string]string{"pg_hba.conf": hba, "server.crt": s.Cert, "server.key": s.Key} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
		require.NoError(t, os.Chown(filepath.Join(dir, name), int(owner.Uid), -1))
	}

	s.run(dir)
	_, err = s.psql("postgres", "CREATE USER certified; CREATE USER app REPLICATION PASSWORD '"+Password+"'; CREATE DATABASE app OWNER app")
	require.NoError(t, err)
	return s
}

// run starts the server on a data directory.
func (s *Server) run(dir string) {
	host, port, _ := net.SplitHostPort(s.Addr)
	s.Process = suite.NewProcess(s.t, s.bin+"/postgres", "-D", dir, "-h", host, "-p", port, "-k", "",
		"--wal_level=logical", "--max_replication_slots=20", "--ssl=on", "--ssl_ca_file=server.crt")

	s.dir = dir
	s.User = owner(s.t)
	s.Crash = syscall.SIGQUIT
	s.Start()
}

// owner returns the user of the server, which will not run as root.
func owner(t testing.TB) *syscall.Credential {
	uid, gid := os.Getuid(), os.Getgid()
	if uid == 0 {
		u, err := user.Lookup("postgres")
		require.NoError(t, err)
		uid, _ = strconv.Atoi(u.Uid)
		gid, _ = strconv.Atoi(u.Gid)
	}
	return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid), NoSetGroups: true}
}

// Start starts the server and waits until it accepts connections.
func (s *Server) Start() {
	s.Process.Start()
	suite.Eventually(s.t, "PostgreSQL", func() error {
		_, err := s.psql("postgres", "SELECT")
		return err
	})
}

// URL returns the URL for connecting to a server or proxy as the role app. It disables TLS so that a proxy can read the
// requests.
func URL(addr string) string { return "postgres://app@" + addr + "/app?sslmode=disable" }

// Config returns the connection's part of a connector's configuration.
func Config(addr string) suite.Map {
	return suite.Map{"url": URL(addr), "password": suite.Secret(Password)}
}

// AdminURL returns the URL for connecting as the superuser, who needs no password.
func (s *Server) AdminURL(database string) string {
	return "postgres://postgres@" + s.Addr + "/" + database + "?sslmode=disable"
}

// SQL runs a script as the role app, and returns one line for each row. It uses psql, which shares no code with pgx.
func (s *Server) SQL(script string) string {
	s.t.Helper()
	out, err := s.psql("app", "SET ROLE app; "+script)
	require.NoError(s.t, err)
	return out
}

// WaitFor waits until a query returns true.
func (s *Server) WaitFor(query string) {
	s.t.Helper()
	suite.Eventually(s.t, query, func() error {
		if out := s.SQL(query); out != "t" {
			return fmt.Errorf("it returns %q", out)
		}
		return nil
	})
}

func (s *Server) psql(database, script string) (string, error) {
	cmd := exec.Command(s.bin+"/psql", "-XqAt", "-v", "ON_ERROR_STOP=1", s.AdminURL(database))
	cmd.Stdin = strings.NewReader(script)
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("psql: %w: %s", err, out)
	}
	return strings.TrimSpace(string(out)), nil
}

// For returns the same server for a subtest.
func (s *Server) For(t testing.TB) *Server {
	sub := *s
	sub.t = t
	return &sub
}
