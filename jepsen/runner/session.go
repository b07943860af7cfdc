//go:build linux

package runner

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"time"

	"penstock/jepsen/control"
	"penstock/jepsen/history"
	"penstock/jepsen/workload"
)

// onCluster starts a cluster, runs f once it has formed, and removes it. Measurements and cases use it. They record no
// client histories, and do not run the checkers.
func onCluster(ctx context.Context, o Options, name string, f func(*run) error) (err error) {
	o.Nemesis = []string{"none"} // f makes its own faults
	if err := o.complete(); err != nil {
		return err
	}

	unlock, err := control.Lock()
	if err != nil {
		return fmt.Errorf("%w: %w", errVacuous, err)
	}
	defer unlock()

	r := &run{o: o, id: fmt.Sprintf("%04x", rand.Uint32()&0xffff), clock: history.NewClock(), bases: map[string]string{}}
	r.dir = filepath.Join(RunsDir(), name+"-"+time.Now().UTC().Format("20060102-150405")+"-"+r.id)
	if err := os.MkdirAll(r.dir, 0o755); err != nil {
		return err
	}

	if err := r.lay(ctx); err != nil {
		return fmt.Errorf("%w: %w", errVacuous, err)
	}
	defer func() { err = errors.Join(err, r.close(context.WithoutCancel(ctx))) }()

	if r.faults, err = history.Create[history.Fault](r.path("faults.jsonl")); err != nil {
		return err
	}
	out, err := history.Create[history.Observation](r.path("observations.jsonl"))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Close(), r.faults.Close()) }()

	r.obs = workload.NewObserver(r.clock, out)
	watch, stopWatching := context.WithCancel(ctx)
	var watchers sync.WaitGroup
	defer func() { stopWatching(); watchers.Wait() }()
	for _, c := range r.clients {
		watchers.Go(func() { r.obs.Follow(watch, c, observeInterval) })
	}

	if err := r.cluster.StartAll(); err != nil {
		return err
	}
	forming, cancel := context.WithTimeout(ctx, formTimeout)
	defer cancel()
	if err := workload.Apply(forming, r.admin, workload.Specs(func(e string) string { return r.bases[e] }, o.Keep)); err != nil {
		return fmt.Errorf("cluster forms: %w (logs in %s)", err, r.dir)
	}

	if err := f(r); err != nil {
		return err
	}
	if n := r.unexpected.Load(); n > 0 {
		return fmt.Errorf("%d times a node's process ended by itself, which nothing that was done to it explains (%s)", n, r.path("faults.jsonl"))
	}
	return nil
}
