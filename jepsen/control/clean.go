//go:build linux

package control

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sort"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// WorkRoot returns where runs keep images and mounts.
func WorkRoot() string { return filepath.Join(os.TempDir(), "penstock-jepsen-work") }

// Lock ensures that only one harness runs on this machine. The lock is also released when the process exits.
func Lock() (unlock func(), err error) {
	if err := os.MkdirAll(WorkRoot(), 0o755); err != nil {
		return nil, err
	}

	f, err := os.OpenFile(filepath.Join(WorkRoot(), "lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		f.Close()
		return nil, fmt.Errorf("another jepsen run is active on this machine (%s is locked)", f.Name())
	}

	return func() { f.Close() }, nil
}

// Leftovers names the resources of earlier runs that are still there.
func Leftovers(ctx context.Context) ([]string, error) {
	left, err := namespaces(ctx)
	if err != nil {
		return nil, err
	}
	for i := range left {
		left[i] = "namespace " + left[i]
	}

	mounts, err := mountsBelow(WorkRoot())
	if err != nil {
		return nil, err
	}
	for _, m := range mounts {
		left = append(left, "mount "+m)
	}

	loops, err := loops(ctx)
	if err != nil {
		return nil, err
	}
	for _, l := range loops {
		left = append(left, "loop device "+l.name)
	}

	return left, nil
}

// Clean removes and returns the leftovers of earlier runs: processes in the harness's namespaces, mounts,
// loop devices, namespaces and images.
func Clean(ctx context.Context) ([]string, error) {
	var removed []string
	var errs []error
	record := func(what string, err error) {
		if err != nil {
			errs = append(errs, err)
			return
		}
		removed = append(removed, what)
	}

	spaces, err := namespaces(ctx)
	if err != nil {
		return nil, err
	}
	for _, ns := range spaces {
		killInside(ctx, ns, record)
	}

	mounts, err := mountsBelow(WorkRoot())
	errs = append(errs, err)
	for _, m := range mounts {
		_, err := tool(ctx, "umount", m)
		record("mount "+m, err)
	}

	devices, err := loops(ctx)
	errs = append(errs, err)
	for _, l := range devices {
		_, err := tool(ctx, "losetup", "--detach", l.name)
		record("loop device "+l.name, err)
		if err == nil && l.elsewhere() {
			record("image "+l.image, l.removeImage())
		}
	}

	for _, ns := range spaces {
		_, err := tool(ctx, "ip", "netns", "del", ns)
		record("namespace "+ns, err)
	}

	entries, err := os.ReadDir(WorkRoot())
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		errs = append(errs, err)
	}
	for _, e := range entries {
		if e.IsDir() && errors.Join(errs...) == nil { // with a mount still there, nothing below the root is safe to remove
			path := filepath.Join(WorkRoot(), e.Name())
			record("directory "+path, os.RemoveAll(path))
		}
	}

	return removed, errors.Join(errs...)
}

// killInside ends the processes of one of our namespaces, each by its id.
func killInside(ctx context.Context, namespace string, record func(string, error)) {
	out, err := tool(ctx, "ip", "netns", "pids", namespace)
	if err != nil {
		return
	}

	for _, field := range strings.Fields(out) {
		pid, err := strconv.Atoi(field)
		if err != nil || pid == os.Getpid() {
			continue
		}
		record(fmt.Sprintf("process %d of %s", pid, namespace), syscall.Kill(pid, syscall.SIGKILL))
	}
}

// mountsBelow lists mount points below dir, the deepest first.
func mountsBelow(dir string) ([]string, error) {
	info, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return nil, err
	}

	var found []string
	for _, line := range strings.Split(string(info), "\n") {
		fields := strings.Fields(line)
		if len(fields) > 4 && strings.HasPrefix(fields[4], dir+"/") {
			found = append(found, fields[4])
		}
	}

	sort.Sort(sort.Reverse(sort.StringSlice(found)))
	return found, nil
}

// loop is one loop device and the image behind it.
type loop struct{ name, image string }

// imagesDir is below the directory that --images names.
const imagesDir = "penstock-jepsen-images"

// ImagesOf returns the directory below dir for a run's volume images.
func ImagesOf(dir, run string) string { return filepath.Join(dir, imagesDir, run) }

// elsewhere reports whether the image is in a directory from ImagesOf. Such an image can only be found through its loop
// device.
func (l loop) elsewhere() bool {
	return filepath.Base(filepath.Dir(filepath.Dir(l.image))) == imagesDir
}

func (l loop) removeImage() error {
	if err := os.Remove(l.image); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	_ = os.Remove(filepath.Dir(l.image)) // succeeds only after the last image
	return nil
}

// loops lists loop devices whose image is one of ours.
func loops(ctx context.Context) ([]loop, error) {
	out, err := tool(ctx, "losetup", "--json", "--list")
	if err != nil {
		return nil, err
	}
	if strings.TrimSpace(out) == "" {
		return nil, nil
	}

	var list struct {
		Loops []struct {
			Name string `json:"name"`
			Back string `json:"back-file"`
			Gone bool   `json:"autoclear"` // already detached, but still mounted in some namespace
		} `json:"loopdevices"`
	}
	if err := json.Unmarshal([]byte(out), &list); err != nil {
		return nil, fmt.Errorf("losetup --json: %w", err)
	}

	var found []loop
	for _, l := range list.Loops {
		one := loop{l.Name, strings.TrimSuffix(l.Back, " (deleted)")}
		if !l.Gone && (strings.HasPrefix(one.image, WorkRoot()+"/") || one.elsewhere()) {
			found = append(found, one)
		}
	}
	return found, nil
}
