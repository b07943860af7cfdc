package main

import (
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"syscall"

	"penstock/cluster/datadir"
	"penstock/internal/humanize"
)

// checkDataOwner keeps root from writing to another user's data directory, because the node could not open the new files.
// Other users are left to the file permissions, since they may have access through a group, as on Kubernetes.
func (a *app) checkDataOwner(dataDir string) error {
	if !a.isRoot {
		return nil
	}

	// The lock file shows who has run a node here, even if the volume itself belongs to someone else.
	path, uid, gid := nearestOwner(filepath.Join(dataDir, datadir.LockName))
	if uid == 0 {
		return nil
	}

	owner := fmt.Sprint(uid)
	switchUser := fmt.Sprintf("setpriv --reuid %d --regid %d --clear-groups", uid, gid)
	if u, err := user.LookupId(owner); err == nil {
		owner = u.Username
		switchUser = "runuser -u " + humanize.Shell(owner)
	}

	command := []string{switchUser, "--", humanize.Shell(os.Args[0])}
	for _, arg := range a.args {
		command = append(command, humanize.Shell(arg))
	}
	return fmt.Errorf("%s belongs to user %s, whose node could not open files written by root; nothing was changed, so run this instead:\n  %s",
		path, owner, strings.Join(command, " "))
}

// nearestOwner returns the owner of path or, if that is missing, of the closest directory above it. The default is root.
func nearestOwner(path string) (found string, uid, gid uint32) {
	if info, err := os.Stat(path); err == nil {
		stat := info.Sys().(*syscall.Stat_t)
		return path, stat.Uid, stat.Gid
	}

	if parent := filepath.Dir(path); parent != path {
		return nearestOwner(parent)
	}
	return path, 0, 0
}
