//go:build linux

package runner

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"penstock/internal/vfs"
	"penstock/jepsen/collect"
	"penstock/jepsen/oracle"
)

// collect cuts the power of all nodes and reads their logs, delivered files and dead letters. No node
// restarts first, so anything that was not fsynced in time is missing here (I8).
func (r *run) collect(ctx context.Context) error {
	errs := []error{os.MkdirAll(r.path("logs"), 0o755)}
	if r.cluster != nil {
		r.say("cut the power and collect")
		errs = append(errs, r.cluster.CutAll(ctx))
		for _, n := range r.cluster.Nodes() {
			log := oracle.Read(vfs.OS, n.Host, filepath.Join(n.DataDir(), "wal"))
			errs = append(errs, writeJSON(r.path("logs", n.Host+".json"), log),
				collect.Files(&r.final, vfs.OS, n.Host, "files", filepath.Join(n.DataDir(), "out")), collect.DeadLetters(&r.final, vfs.OS, n.Host, n.DLQ.Mount))
		}
	}
	if r.pair != nil {
		errs = append(errs, r.collectBucket())
	}

	var err error
	r.final.Alarms, err = alarms(r.path("nodes"))
	return errors.Join(append(errs, err, writeJSON(r.path("final.json"), r.final))...)
}

// keepData copies the nodes' directories into the run's directory, as sparse files.
func (r *run) keepData() error {
	var errs []error
	for _, n := range r.cluster.Nodes() {
		errs = append(errs, copyTree(n.DataDir(), r.path("data", n.Host)), copyTree(n.DLQ.Mount, r.path("data", n.Host+"-dead-letters")))
	}
	return errors.Join(errs...)
}

func copyTree(from, to string) error {
	return filepath.WalkDir(from, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}

		rel, _ := filepath.Rel(from, path)
		target := filepath.Join(to, rel)
		if d.IsDir() {
			return os.MkdirAll(target, 0o755)
		}
		if !d.Type().IsRegular() {
			return nil
		}

		data, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		used := len(bytes.TrimRight(data, "\x00"))

		f, err := os.Create(target)
		if err != nil {
			return err
		}
		_, err = f.Write(data[:used])
		return errors.Join(err, f.Truncate(int64(len(data))), f.Close())
	})
}
