//go:build linux

package runner

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"penstock/jepsen/check"
	"penstock/jepsen/destination"
	"penstock/jepsen/history"
	"penstock/jepsen/nemesis"
	"penstock/jepsen/oracle"
	"penstock/jepsen/workload"
)

// Load reads the evidence of a stored run, and lists missing parts in Holes.
func Load(dir string) (check.Input, error) {
	var in check.Input
	var o Options
	var windows []nemesis.Window
	at := func(name string) string { return filepath.Join(dir, name) }
	err := errors.Join(readJSON(at("options.json"), &o), readJSON(at("plan.json"), &windows), readJSON(at("final.json"), &in.Final))
	if err != nil {
		return in, fmt.Errorf("load run: %w", err)
	}

	in.Expect = expect(o, windows)
	for _, e := range workload.Emitters() {
		if contains(in.Expect.Channels, e.Channel) {
			in.Emitters = append(in.Emitters, check.EmitterInfo{
				Channel: e.Channel,
				Name:    e.Name,
				Kind:    e.Kind,
				Ordered: e.Ordered,
				GivesUp: e.GivesUp,
			})
		}
	}

	hole := func(err error) {
		if err != nil {
			in.Holes = append(in.Holes, err.Error())
		}
	}
	if in.Ops, err = history.ReadOps(at("history")); !errors.Is(err, os.ErrNotExist) || formed(in.Final) {
		hole(err) // a cluster that never formed has no histories
	}
	in.Faults, err = history.ReadWhole[history.Fault](at("faults.jsonl"))
	hole(err)
	in.Observations, err = history.ReadWhole[history.Observation](at("observations.jsonl"))
	hole(err)
	in.Attempts, err = readAttempts(at("destinations"))
	hole(err)
	in.Logs, err = readLogs(at("logs"))
	hole(err)

	in.TimedAttempts, in.Attempts = workload.SplitAttempts(in.Attempts, workload.TimedHook)
	in.Final.DeadRecords = slices.DeleteFunc(in.Final.DeadRecords, func(d check.DeadRecord) bool { return d.Emitter == workload.TimedHook })
	if i := slices.IndexFunc(in.Faults, func(f history.Fault) bool { return f.Wall != 0 }); i >= 0 {
		in.Began = in.Faults[i].Wall - in.Faults[i].T
	}
	in.Expect.Quiet = resolved(in.Final)
	return in, nil
}

// formed reports whether the run came as far as having clients.
func formed(f check.Final) bool {
	return len(f.Liveness) > 0 && !slices.ContainsFunc(f.Liveness, func(l check.Liveness) bool { return l.Name == formsName && !l.OK })
}

// formsName is the name of the first liveness check.
const formsName = "cluster forms"

// resolved reports whether the run waited until no delivery was pending.
func resolved(f check.Final) bool {
	for _, l := range f.Liveness {
		if l.Name == "deliveries resolved" {
			return l.OK
		}
	}
	return false
}

// expect derives what the checkers should require from a run's options and fault plan.
func expect(o Options, windows []nemesis.Window) check.Expect {
	e := check.Expect{
		MinAcks:      o.MinAcks,
		Kinds:        o.Kinds,
		MinFinalRead: max(1, o.Nodes),
		Reachable:    len(o.Endpoints) > 0,
		Channels:     (&run{o: o}).channels(),
		Trimmed:      outlives(o),
	}

	if o.Window > 0 {
		e.WindowNanos = int64(o.Window)
		e.TTLNanos = int64(o.ttl())
		e.BackoffNanos = int64(workload.TimedBackoff)
	}
	if e.Reachable {
		e.MinFinalRead = len(o.Endpoints)
	}
	if o.Bucket.On {
		e.Bucket = true
		e.MinFinalRead = 1
		e.Scenarios = len(o.Kinds)
	}

	busy := 0
	for _, w := range windows {
		e.Scenarios += len(w.Steps)
		if len(w.Steps) > 0 {
			busy++
		}
	}
	for _, k := range o.Kinds {
		if k == "chaos" || k == "external" {
			e.Scenarios++
		}
	}

	e.MinFaults = max(len(o.Kinds), busy/2, o.MinFault)
	return e
}

// outlives reports whether a run takes longer than its channels keep what is resolved, with a margin for all that
// comes after the faults.
func outlives(o Options) bool {
	keep, err := time.ParseDuration(o.Keep)
	return o.Keep != "" && (err != nil || keep < o.Time+30*time.Minute)
}

func contains(list []string, s string) bool {
	for _, x := range list {
		if x == s {
			return true
		}
	}
	return false
}

func readAttempts(dir string) ([]destination.Attempt, error) {
	files, err := filepath.Glob(filepath.Join(dir, "*.jsonl"))
	if err != nil {
		return nil, err
	}

	var all []destination.Attempt
	var errs []error
	for _, f := range files {
		attempts, err := history.Read[destination.Attempt](f)
		errs = append(errs, err)
		all = append(all, attempts...)
	}
	return all, errors.Join(errs...)
}

func readLogs(dir string) (map[string]*oracle.Log, error) {
	files, err := filepath.Glob(filepath.Join(dir, "*.json"))
	if err != nil {
		return nil, err
	}

	logs := map[string]*oracle.Log{}
	var errs []error
	for _, f := range files {
		var l oracle.Log
		if err := readJSON(f, &l); err != nil {
			errs = append(errs, err)
			continue
		}
		logs[strings.TrimSuffix(filepath.Base(f), ".json")] = &l
	}
	return logs, errors.Join(errs...)
}
