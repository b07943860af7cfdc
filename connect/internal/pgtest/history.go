package pgtest

import (
	"net"
	"os"
	"os/exec"
	"strconv"
	"syscall"

	"github.com/stretchr/testify/require"

	"penstock/connect/internal/suite"
)

// CopyDisk crashes the server, copies its disk and restarts it. The returned function crashes the server again and starts
// it from the copy, on the same timeline.
func (s *Server) CopyDisk() (revert func()) {
	dir := s.newDir()
	s.Stop()
	s.command("cp", "-a", s.dir+"/.", dir)
	s.Start()

	return func() {
		s.Stop()
		require.NoError(s.t, os.RemoveAll(s.dir))
		require.NoError(s.t, os.Rename(dir, s.dir))
		s.Start()
	}
}

// NewStandby starts a standby that uses the physical slot "standby".
func (s *Server) NewStandby() *Server {
	standby, dir := *s, s.newDir()
	s.command(s.bin+"/pg_basebackup", "-d", s.AdminURL("app"), "-D", dir, "-R", "-C", "-S", "standby", "-c", "fast", "--no-sync")
	s.command("sh", "-c", "echo hot_standby_feedback = on >>"+dir+"/postgresql.auto.conf")

	standby.Addr = suite.FreeAddr(s.t)
	standby.run(dir)
	return &standby
}

// Backup takes a base backup. restore crashes the server, and returns another that has recovered to the end of the
// backup. That one has a new timeline and no slots.
func (s *Server) Backup() (restore func() *Server) {
	restored, dir := *s, s.newDir()
	s.command(s.bin+"/pg_basebackup", "-d", s.AdminURL("app"), "-D", dir, "-c", "fast", "--no-sync")
	s.command("sh", "-c", "cd "+dir+` && touch recovery.signal && printf '%s\n' "restore_command = 'false'" `+
		`"recovery_target = 'immediate'" "recovery_target_action = 'promote'" >>postgresql.auto.conf`)

	return func() *Server {
		s.Stop()
		restored.run(dir)
		restored.WaitFor(`SELECT NOT pg_is_in_recovery()`)
		return &restored
	}
}

// Upgrade shuts the server down and upgrades it to version Newest with pg_upgrade. It returns the new server, which has the
// same address.
func (s *Server) Upgrade() *Server {
	upgraded, dir := *s, s.newDir()
	upgraded.Version = Newest
	upgraded.bin = suite.Installed(s.t, "postgresql-"+strconv.Itoa(Newest)) + "/bin"

	checksums := "--no-data-checksums"
	if s.SQL(`SHOW data_checksums`) == "on" {
		checksums = "--data-checksums"
	}

	// pg_upgrade requires a clean shutdown.
	s.Crash = syscall.SIGINT
	s.Stop()
	s.command(upgraded.bin+"/initdb", "-D", dir, "-U", "postgres", "-E", "UTF8", "--no-locale", "--no-sync", checksums)

	_, port, _ := net.SplitHostPort(s.Addr)
	const settings = "--wal_level=logical"
	s.command("env", "-C", s.newDir(), upgraded.bin+"/pg_upgrade", "-U", "postgres", "--no-sync",
		"-b", s.bin, "-d", s.dir, "-p", port, "-o", settings, "-D", dir, "-P", port, "-O", settings)

	s.command("cp", "-p", s.dir+"/pg_hba.conf", s.dir+"/server.crt", s.dir+"/server.key", dir)
	upgraded.run(dir)
	return &upgraded
}

func (s *Server) newDir() string {
	dir, err := os.MkdirTemp("", "pgtest")
	require.NoError(s.t, err)
	s.t.Cleanup(func() { _ = os.RemoveAll(dir) })
	require.NoError(s.t, os.Chown(dir, int(s.User.Uid), int(s.User.Gid)))
	return dir
}

// command runs a program as the server's user.
func (s *Server) command(name string, args ...string) {
	cmd := exec.Command(name, args...)
	cmd.Dir, cmd.SysProcAttr = "/", &syscall.SysProcAttr{Credential: s.User}
	out, err := cmd.CombinedOutput()
	require.NoError(s.t, err, "%s", out)
}
