//go:build linux

package main

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"penstock/jepsen/check"
	"penstock/jepsen/mutant"
	"penstock/jepsen/runner"
)

// hunt describes how to detect one planted bug.
type hunt struct {
	nemesis []string
	time    time.Duration
	tune    func(*runner.Options)
	by      []string // the bug is caught if one of these checks fails
}

// hunts returns, for each bug, the faults that should trigger it and the checks that should detect it.
func hunts() map[mutant.Name]hunt {
	return map[mutant.Name]hunt{
		"ack-before-fsync":        {[]string{"power-fresh"}, 30 * time.Second, busy, lost},
		"skip-dir-fsync":          {[]string{"power-name"}, 40 * time.Second, nil, append([]string{"files"}, lost...)}, // delivered files are names in a directory, too
		"truncate-at-bad-crc":     {[]string{"flip-pair"}, 60 * time.Second, nil, append([]string{"divergence"}, lost...)},
		"dedup-not-in-snapshot":   {[]string{"replace-all"}, 10 * time.Second, trimmed, []string{"positions", "ids", "state hashes", "set"}},
		"outcome-before-dlq-sync": {[]string{"dest-reject"}, 20 * time.Second, letters, []string{"dead letters", "deliveries", "ledger"}},
		"emit-old-epoch":          {[]string{"owner-cut"}, 25 * time.Second, busy, []string{"fencing"}},
		"label-at-floor":          {[]string{"replace-all"}, 10 * time.Second, standing, []string{"deliveries"}},
		"no-base-record":          {[]string{"replace-all"}, 10 * time.Second, standing, []string{"reactions"}},
		"wiped-node-keeps-id":     {[]string{"lost-disk"}, 10 * time.Second, nil, []string{"reactions"}},
		"vote-not-persisted":      {[]string{"kill-all", "kill"}, 30 * time.Second, nil, append([]string{"leaders and terms", "reactions"}, lost...)}, // a node does not start if its stored vote is older than its log
		"commit-before-own-fsync": {[]string{"power-unsynced"}, 60 * time.Second, unordered, lost},
		"wall-clock-leads":        {[]string{"clocks"}, 40 * time.Second, apart, []string{"cluster time", "dedup windows", "retry budgets"}},
		"follower-skips-entries":  {[]string{"restart"}, 25 * time.Second, nil, []string{"reactions"}},
		"ack-before-commit":       {[]string{"kill-all", "delay", "fsync-slow", "partition", "partition-oneway", "kill"}, 72 * time.Second, queues, []string{"queues"}}, // a slow commit widens the gap
		"leases-forgotten":        {[]string{"restart", "kill"}, 25 * time.Second, queues, []string{"queues"}},
		"group-out-of-order":      {[]string{"restart", "kill"}, 25 * time.Second, queues, []string{"queues"}},
		"group-opens-early":       {[]string{"restart", "kill"}, 25 * time.Second, queues, []string{"queues"}},
		"redrive-keeps-dedup-id":  {[]string{"restart", "kill"}, 25 * time.Second, queues, []string{"queues"}},
		"replay-reuses-copy-id":   {[]string{"restart", "kill"}, 25 * time.Second, queues, []string{"queues"}},
	}
}

// hunted returns the mutants that this harness should detect. It leaves out those that only the simulator can find, because
// no workload here changes a spec, delays a webhook, classifies its responses or filters for a file emitter, and no fault
// aims a deletion at a request or a crash at a handover or a promotion, damages a running node's checkpoint, cuts a log
// whose events are kept or puts back older disks.
func hunted() []mutant.Name {
	simulatorOnly := []mutant.Name{
		"transform-no-verdict", "delays-forgotten", "cancel-not-committed", "classify-ignored",
		"expiry-forgotten", "expiry-ignores-delay", "base-sent-as-entry", "snapshot-rows-unchecked", "outcomes-cut",
		"history-not-copied", "new-voter-rejected", "later-term-starves", "stored-type-judged", "range-ends-at-pending",
		"outdated-runner-fed", "outdated-runner-replays", "discards-forgotten", "steps-in-order",
		"no-park-from", "poison-overtaken", "conflict-dropped", "barrier-ignored", "history-not-preserved", "no-timelines",
	}
	return slices.DeleteFunc(mutant.All(), func(name mutant.Name) bool { return slices.Contains(simulatorOnly, name) })
}

// lost lists the checks that detect the loss of acknowledged events.
var lost = []string{"set", "positions", "logs"}

// setUp returns the options for the hunt's run. It does not enable the bug.
func (h hunt) setUp(o runner.Options) runner.Options {
	o.Nemesis = h.nemesis
	o.Time = h.time
	o.Out = ""
	if h.tune != nil {
		h.tune(&o)
	}

	// Limit the wait, because a planted bug may keep deliveries pending forever.
	o.Resolve = 45 * time.Second
	return o
}

// control names the control run, which has the same faults, options, binary and seed but no bug. A failure
// that also occurs there does not count as detection.
func (h hunt) control(o runner.Options) mutant.Name {
	o = h.setUp(o)
	return mutant.Name(fmt.Sprintf("control of %s %v %s %s %s %d %v seed %d", strings.Join(o.Nemesis, ","), o.Time, o.Workload, o.Segment, o.Keep, o.Trailing, o.Think, o.Seed))
}

// catches reports whether one of the checks expected to detect the bug has failed.
func (h hunt) catches(v check.Summary) bool {
	return v.Status == check.Fail && slices.ContainsFunc(failed(v), func(name string) bool { return slices.Contains(h.by, name) })
}

// queues adds senders and workers.
func queues(o *runner.Options) { o.Workload = "queues" }

// small makes segments and snapshots frequent.
func small(o *runner.Options) { o.Segment, o.Snapshot = "1MiB", "1MiB" }

// busy raises the write rate.
func busy(o *runner.Options) { o.Think = 10 * time.Millisecond }

// letters makes every event a dead letter. Their records must survive the power cut at the end.
func letters(o *runner.Options) { o.Workload, o.Think = "letters", 10*time.Millisecond }

// unordered uses only the channel without an order. Its emitter has no backlog, so the log is idle soon after the
// writers are.
func unordered(o *runner.Options) { o.Workload = "letters" }

// trimmed configures a small run that deletes the log as early as possible, so that a new node needs a snapshot.
func trimmed(o *runner.Options) {
	small(o)
	o.Keep = "0s"
	o.Trailing = 16
	o.Think = 10 * time.Millisecond
}

// standing configures a trimmed run whose floor does not move. Each new node then gets its snapshot exactly at the start of
// the previous node's log.
func standing(o *runner.Options) {
	trimmed(o)
	o.Workload = "orders"
}

// huntTimeout is the time limit for catching a planted bug.
const huntTimeout = 3 * time.Minute

// caught is the result of one hunt, or of a control.
type caught struct {
	Mutant mutant.Name  `json:"mutant"`
	Build  string       `json:"build"` // fingerprint of the server and the harness
	Caught bool         `json:"caught"`
	By     []string     `json:"by,omitempty"`
	Status check.Status `json:"status"`
	Took   string       `json:"took"`
	Seed   uint64       `json:"seed"`
	Dir    string       `json:"dir"`
}

func mutantsCommand() *cobra.Command {
	o := runner.Defaults()
	var shard, state string
	var only []string
	cmd := &cobra.Command{
		Use:   "mutants",
		Short: "plant each bug in turn and see which checker finds it; sharded, resumable",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			shardIndex, shardCount, err := parseShard(shard)
			if err != nil {
				return usageError{err}
			}

			if o.Binary == "" {
				if o.Binary, err = buildWithBugs(cmd); err != nil {
					return err
				}
			}

			done, err := loadState(state)
			if err != nil {
				return err
			}

			// A saved result is valid only for the server and the checkers that produced it.
			self, err := os.Executable()
			if err != nil {
				return err
			}
			id, err := fingerprint(o.Binary, self)
			if err != nil {
				return err
			}
			for name, c := range done {
				if c.Build != id {
					delete(done, name)
				}
			}

			wanted := func(i int, name mutant.Name) bool {
				return i%shardCount == shardIndex && (len(only) == 0 || inList(only, string(name)))
			}
			for i, name := range hunted() {
				if !wanted(i, name) || cmd.Context().Err() != nil {
					continue
				}

				seeded := resumed(o, done, name)
				for _, one := range []mutant.Name{hunts()[name].control(seeded), name} {
					if done[one].decided() {
						continue
					}

					c := runHunt(cmd, seeded, name, one != name)
					c.Build, c.Mutant = id, one
					if cmd.Context().Err() != nil {
						return cmd.Context().Err() // an interrupted hunt has no result
					}

					done[one] = c
					if err := saveState(state, done); err != nil {
						return err
					}
				}
			}

			return printMutants(cmd, o, done, wanted)
		},
	}

	runFlags(cmd, &o)
	cmd.Flags().StringVar(&shard, "shard", "0/1", "I/N: every N-th mutant, from the I-th on")
	cmd.Flags().StringVar(&state, "state", filepath.Join(runner.RunsDir(), "mutants.json"), "results so far; what stands in it is not run again")
	cmd.Flags().StringSliceVar(&only, "only", nil, "only these mutants")

	return cmd
}

// buildWithBugs builds a server that contains all planted bugs, and returns its path.
func buildWithBugs(cmd *cobra.Command) (string, error) {
	files, err := mutant.Apply(".")
	if err != nil {
		return "", err
	}

	dir, err := os.MkdirTemp("", "penstock-overlay-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(dir)

	overlay, err := mutant.WriteOverlay(dir, files)
	if err != nil {
		return "", fmt.Errorf("write the overlay: %w", err)
	}
	return build(cmd, "penstock-mutants", "-overlay", overlay)
}

func inList(list []string, s string) bool {
	for _, x := range list {
		if x == s {
			return true
		}
	}
	return false
}

func parseShard(s string) (index, count int, err error) {
	a, b, _ := strings.Cut(s, "/")
	index, errA := strconv.Atoi(a)
	count, errB := strconv.Atoi(b)
	if errA != nil || errB != nil || count < 1 || index < 0 || index >= count {
		return 0, 0, fmt.Errorf("shard %q: want I/N with 0 <= I < N", s)
	}
	return index, count, nil
}

// runHunt runs the hunt for one mutant, or its control without the bug. The bug counts as caught only if one of the
// expected checks fails. INVALID and UNKNOWN do not count.
func runHunt(cmd *cobra.Command, o runner.Options, name mutant.Name, control bool) caught {
	h := hunts()[name]
	o = h.setUp(o)
	o.Name = "control of " + string(name)
	if !control {
		o.Name = "mutant " + string(name)
		o.Env = append([]string{mutant.Variable + "=" + string(name)}, o.Env...)
	}

	start := time.Now()
	dir, v, err := runner.Run(cmd.Context(), o)
	c := caught{
		Mutant: name,
		Status: v.Status,
		Took:   time.Since(start).Round(time.Second).String(),
		Seed:   o.Seed,
		Dir:    dir,
	}
	if err != nil && v.Status != check.Fail {
		c.Status, c.By = check.Invalid, []string{"harness: " + err.Error()}
		return c
	}

	c.By = failed(v)
	c.Caught = h.catches(v) && !control && time.Since(start) <= huntTimeout
	fmt.Fprintf(cmd.OutOrStdout(), "%-26s caught %-5v %-8s %5s  by %s\n", o.Name, c.Caught, c.Status, c.Took, strings.Join(c.By, ", "))
	return c
}

// fingerprint returns a short hash of the files' contents.
func fingerprint(paths ...string) (string, error) {
	h := sha256.New()
	for _, path := range paths {
		f, err := os.Open(path)
		if err != nil {
			return "", err
		}

		_, err = io.Copy(h, f)
		f.Close()
		if err != nil {
			return "", err
		}
	}

	return hex.EncodeToString(h.Sum(nil)[:8]), nil
}

// resumed returns a hunt's options. A hunt from an earlier invocation keeps its seed, which its control
// needs.
func resumed(o runner.Options, done map[mutant.Name]caught, name mutant.Name) runner.Options {
	if c, have := done[name]; have {
		o.Seed = c.Seed
	}
	return o
}

// decided reports whether the run had a usable status. Otherwise it must be repeated.
func (c caught) decided() bool { return c.Status == check.Fail || c.Status == check.Pass }

// decided returns the results that have a usable status.
func decided(done map[mutant.Name]caught) map[mutant.Name]caught {
	kept := map[mutant.Name]caught{}
	for name, c := range done {
		if c.decided() {
			kept[name] = c
		}
	}
	return kept
}

func loadState(path string) (map[mutant.Name]caught, error) {
	done := map[mutant.Name]caught{}
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return done, nil
	}
	if err != nil {
		return nil, err
	}

	return done, json.Unmarshal(b, &done)
}

// saveState replaces the file atomically, so an interrupted run leaves the old one.
func saveState(path string, done map[mutant.Name]caught) error {
	b, err := json.MarshalIndent(decided(done), "", "  ")
	if err != nil {
		return err
	}

	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	if err := os.WriteFile(path+".tmp", b, 0o644); err != nil {
		return err
	}
	return os.Rename(path+".tmp", path)
}

// counts reports whether the hunt caught its bug, and the same run without the bug passed.
func counts(done map[mutant.Name]caught, name, control mutant.Name) bool {
	return done[name].Caught && done[control].Status == check.Pass
}

func printMutants(cmd *cobra.Command, o runner.Options, done map[mutant.Name]caught, wanted func(int, mutant.Name) bool) error {
	missed := 0
	for i, name := range hunted() {
		if !wanted(i, name) {
			continue
		}

		c, control := done[name], hunts()[name].control(resumed(o, done, name))
		if !counts(done, name, control) {
			missed++
		}

		if without := done[control]; without.Status != check.Pass {
			fmt.Fprintf(cmd.OutOrStdout(), "%s: %s by %s\n", control, without.Status, strings.Join(without.By, ", "))
		}
		fmt.Fprintf(cmd.OutOrStdout(), "%-26s caught %-5v %-8s %5s  seed %d  by %s\n", name, c.Caught, c.Status, c.Took, c.Seed, strings.Join(c.By, ", "))
	}

	if missed > 0 {
		return fmt.Errorf("%d planted bugs were not caught, or the same run without the bug did not pass", missed)
	}
	return nil
}
