//go:build linux

package main

import (
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"penstock/jepsen/nemesis"
	"penstock/jepsen/runner"
)

// scenario is one run of a suite.
type scenario struct {
	name    string
	nemesis []string
	time    time.Duration
	nodes   int
	fs      string
	tune    func(*runner.Options)
	report  string // if set, the name of the case to run instead
}

// The suite runs shortened cases. `jepsen case` runs them at full length.
const (
	caseRounds = 6
	caseHold   = 30 * time.Second
)

// scenarios returns the runs of a suite. The long suite runs each kind of fault alone, and then mixes them on both file
// systems. The short suite has one run per group.
func scenarios(short bool, each, mixed time.Duration) []scenario {
	if short {
		return []scenario{
			{"crash", []string{"kill", "kill-all", "pause", "restart", "power", "power-all", "power-fresh"}, 60 * time.Second, 3, "ext4", slow, ""},
			{"network", []string{"partition", "partition-oneway", "loss", "delay", "reset"}, 50 * time.Second, 3, "ext4", slow, ""},
			{"disk", []string{"fsync-slow", "fsync-fail", "dest-fail"}, 40 * time.Second, 3, "xfs", slow, ""},
			{"clocks", []string{"clocks"}, 40 * time.Second, 3, "ext4", func(o *runner.Options) { slow(o); apart(o) }, ""},
			{"queues", []string{"kill", "partition", "power"}, 25 * time.Second, 3, "ext4", func(o *runner.Options) { slow(o); queues(o) }, ""},
			onBucket("bucket", 24*time.Second, slow),
			{"degraded", []string{"slow-election", "blackhole"}, 16 * time.Second, 3, "ext4", slow, ""},
		}
	}

	var list []scenario
	for _, f := range nemesis.Kinds() {
		if f.Clocks {
			continue // the run would be too short for a dedup window to end
		}
		if f.Degrades {
			continue // these share one run, in which each acts alone
		}

		s := scenario{name: f.Name, nemesis: []string{f.Name}, time: each, nodes: 3, fs: "ext4"}
		if f.Name == "partition-bridge" {
			s.nodes = 5
		}
		if f.Damage || f.Alone {
			s.time = max(each, 30*time.Second)
		}
		if f.Name == "replace-all" {
			s.tune = trimmed
		}
		if f.Idle {
			s.tune = unordered
		}

		list = append(list, s)
	}

	list = append(list,
		scenario{
			name:    "clocks",
			nemesis: []string{"clocks"},
			time:    200 * time.Second,
			nodes:   3,
			fs:      "ext4",
			tune:    func(o *runner.Options) { apart(o); o.Window = time.Minute },
		},
		scenario{
			name:    "clocks, slow start",
			nemesis: []string{"clocks"},
			time:    40 * time.Second,
			nodes:   3,
			fs:      "ext4",
			tune:    slowStart,
		},
		scenario{
			name:    "queues",
			nemesis: []string{"kill", "restart", "partition", "power", "power-all"},
			time:    90 * time.Second,
			nodes:   3,
			fs:      "ext4",
			tune:    queues,
		},
		scenario{
			name:    "queues, clocks",
			nemesis: []string{"clocks"},
			time:    40 * time.Second,
			nodes:   3,
			fs:      "ext4",
			tune:    func(o *runner.Options) { apart(o); queues(o) },
		},
		scenario{name: "mixed on ext4", nemesis: []string{"mixed"}, time: mixed, nodes: 3, fs: "ext4"},
		scenario{name: "mixed on xfs, 5 nodes", nemesis: []string{"mixed"}, time: mixed, nodes: 5, fs: "xfs"})

	for _, c := range runner.Cases() {
		list = append(list, scenario{name: "case " + c.Name, time: each, nodes: 3, fs: "ext4", report: c.Name})
	}

	return append(list,
		onBucket("bucket", 3*time.Minute, func(*runner.Options) {}), // long enough for an outage of a minute
		onBucket("bucket with a cut log", 24*time.Second, trimmed),
		onBucket("bucket with kept disks", 24*time.Second, func(o *runner.Options) { trimmed(o); o.Bucket.KeepDisks = true }),
		scenario{name: "degraded", nemesis: []string{"degraded"}, time: 40 * time.Second, nodes: 3, fs: "ext4"})
}

// onBucket plays every fault of a bucket at least once, which takes about a minute.
func onBucket(name string, least time.Duration, tune func(*runner.Options)) scenario {
	return scenario{
		name:    name,
		nemesis: []string{"mixed"},
		time:    least,
		nodes:   2,
		fs:      "ext4",
		tune: func(o *runner.Options) {
			o.Bucket.On = true
			tune(o)
		},
	}
}

// slow adapts a run to CI machines. The safety checks stay the same, but recovery may take four times as long, so that only
// a hang exceeds a limit. Ten events per second are enough for a valid run.
func slow(o *runner.Options) {
	if o.Patience == 0 {
		o.Patience = 4
	}
	o.MinAcks = 10 * int(o.Time.Seconds())
}

// apart starts the nodes with different wall clocks, and sets a dedup window that ends several times during the run.
func apart(o *runner.Options) {
	o.Clocks, o.Window = []time.Duration{20 * time.Second, 0, -10 * time.Minute}, 20*time.Second
}

// slowStart delays new connections, so that the first leader hears from the other nodes late.
func slowStart(o *runner.Options) {
	o.SlowStart, o.Window = 450*time.Millisecond, 20*time.Second
}

func suiteCommand() *cobra.Command {
	o := runner.Defaults()
	var short bool
	var each, mixed time.Duration
	var open, only []string
	var again bool
	var shard string

	cmd := &cobra.Command{
		Use:   "suite",
		Short: "each nemesis alone, then mixed, then the cases: about 36 minutes; --short: about 8",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := ensureBinary(cmd, &o); err != nil {
				return err
			}

			known, err := parseOpen(open)
			if err != nil {
				return usageError{err}
			}
			shardIndex, shardCount, err := parseShard(shard)
			if err != nil {
				return usageError{err}
			}

			root := o.Out
			if root == "" {
				root = filepath.Join(runner.RunsDir(), "suite-"+time.Now().UTC().Format("20060102-150405"))
			}

			var done []outcome
			for i, s := range scenarios(short, each, mixed) {
				if cmd.Context().Err() != nil {
					return cmd.Context().Err()
				}
				if i%shardCount != shardIndex || (len(only) > 0 && !slices.Contains(only, s.name)) {
					continue
				}

				one := o
				one.Name = s.name
				one.Nemesis = s.nemesis
				one.Time = s.time
				one.Nodes = s.nodes
				one.FS = s.fs
				one.Seed = o.Seed + uint64(i)
				one.Out = filepath.Join(root, strings.NewReplacer(" ", "-", ",", "").Replace(s.name))
				if s.tune != nil {
					s.tune(&one)
				}

				out := s.play(cmd, one)
				if again && out.Vacuous {
					printOutcome(cmd, out)
					out.Replayed = true
					done = append(done, out)
					one.Seed, one.Out = one.Seed+1000, one.Out+"-again"
					out = s.play(cmd, one)
					out.Again = true
				}

				out.Rerun = rerunCommand(cmd.Flags(), s.name, one.Seed-uint64(i))
				out.Open = known.covers(s.name, out)
				done = append(done, out)
				printOutcome(cmd, out)
			}

			return summarize(cmd, filepath.Join(root, "summary.json"), done)
		},
	}

	runFlags(cmd, &o)
	cmd.Flags().BoolVar(&short, "short", false, "the eight-minute form")
	cmd.Flags().DurationVar(&each, "each", 16*time.Second, "time with faults of each nemesis alone")
	cmd.Flags().DurationVar(&mixed, "mixed", 100*time.Second, "time with faults of each mix")
	cmd.Flags().StringSliceVar(&open, "open", nil, "scenarios that are known to be open, with the checks that may fail: bitflip=liveness+logs; listed, but not counted")
	cmd.Flags().BoolVar(&again, "again", true, "play a scenario that did too little, and nothing else, once more with another seed; both are listed. A FAIL or an error of the harness is never played again")
	cmd.Flags().StringVar(&shard, "shard", "0/1", "I/N: run every N-th scenario, starting with number I")
	cmd.Flags().StringSliceVar(&only, "only", nil, "only these scenarios")

	return cmd
}
