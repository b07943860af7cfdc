//go:build linux

package runner

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/jepsen/check"
	"penstock/jepsen/destination"
	"penstock/jepsen/history"
	"penstock/jepsen/nemesis"
	"penstock/jepsen/oracle"
	"penstock/jepsen/workload"
)

// stored writes the evidence of a small run of one channel in which all went well.
func stored(t *testing.T, change func(dir string, o *Options)) string {
	dir := t.TempDir()
	o := Defaults()
	o.Workload, o.Nemesis, o.Kinds, o.MinAcks, o.Time = "offsets", []string{"kill"}, []string{"kill"}, 1, 20*time.Second
	change(dir, &o)
	require.NoError(t, writeJSON(filepath.Join(dir, "options.json"), o))
	require.NoError(t, writeJSON(filepath.Join(dir, "plan.json"), nemesis.Plan(o.Kinds, o.Time, o.Seed)))
	require.NoError(t, writeJSON(filepath.Join(dir, "final.json"), check.Final{Liveness: []check.Liveness{{Name: "leader", OK: true}}}))
	lines(t, filepath.Join(dir, "faults.jsonl"), history.Fault{Kind: "kill", Phase: history.Confirmed}, history.Fault{Kind: "kill", Phase: history.End, T: 9})
	state := map[string]string{workload.StateAt(3): "aa"}
	lines(t, filepath.Join(dir, "observations.jsonl"), history.Observation{Node: "n1", Up: true, State: "leader", Term: 2, Commit: 3, Hashes: state}, history.Observation{Node: "n2", Up: true, Hashes: state})
	lines(t, filepath.Join(dir, "destinations", "d1.jsonl"), destination.Attempt{Emitter: "offsets-hook", From: "n1", At: 1, Batch: "c", WebhookID: "w", Events: []string{"/jepsen/s1 s1/p0/1"}, Kept: true, Status: 200})
	seen := []history.Seen{{Source: "/jepsen/s1", ID: "s1/p0/1", Position: "3.0"}}
	lines(t, filepath.Join(dir, "history", "s1.jsonl"),
		history.Op{Type: history.Invoke, Client: "s1", Seq: 1, F: history.WriteOffset, Channel: workload.Offsets, Source: "s1", Partition: "p0", IDs: []string{"s1/p0/1"}, Offset: &history.Offset{Position: 1}},
		history.Op{T: 5, Type: history.OK, Client: "s1", Seq: 1, F: history.WriteOffset, Channel: workload.Offsets, Acks: []history.Ack{{ID: "s1/p0/1", Position: "3.0"}}})
	for _, n := range []string{"n1", "n2", "n3"} {
		lines(t, filepath.Join(dir, "history", "final-"+n+".jsonl"),
			history.Op{T: 6, Type: history.Invoke, Client: "f" + n, Seq: 1, F: history.FinalTail, Channel: workload.Offsets, Node: n},
			history.Op{T: 7, Type: history.OK, Client: "f" + n, Seq: 1, F: history.FinalTail, Channel: workload.Offsets, Node: n, Seen: seen},
			history.Op{T: 8, Type: history.Invoke, Client: "f" + n, Seq: 2, F: history.FinalOffset, Channel: workload.Offsets, Node: n, Source: "s1", Partition: "p0"},
			history.Op{T: 9, Type: history.OK, Client: "f" + n, Seq: 2, F: history.FinalOffset, Channel: workload.Offsets, Node: n, Offset: &history.Offset{Position: 1}})
		require.NoError(t, os.MkdirAll(filepath.Join(dir, "logs"), 0o755))
		require.NoError(t, writeJSON(filepath.Join(dir, "logs", n+".json"), oracle.Log{
			Node: n,
			Entries: []oracle.Entry{
				{Index: 1}, {
					Index: 2,
					Commands: []oracle.Command{
						{Put: &oracle.Put{Name: workload.Offsets, WindowNanos: 1, Emitters: []string{"offsets-hook"}}}, {Assign: &oracle.Assign{ChannelIndex: 2, EmitterIndex: 3, Node: "n1"}},
					},
				},
				{Index: 3, Commands: []oracle.Command{{Request: &oracle.Request{ChannelIndex: 2, SpecVersion: 1, Events: []oracle.Event{{Source: "/jepsen/s1", ID: "s1/p0/1"}}}}}},
			},
		}))
	}
	return dir
}

func lines[T any](t *testing.T, path string, records ...T) {
	w, err := history.Create[T](path)
	require.NoError(t, err)
	for _, r := range records {
		w.Append(r)
	}
	require.NoError(t, w.Close())
}

// except returns the checks that did not pass, without one. That one is always UNKNOWN, because the synthetic run has
// no ledgers.
func except(v check.Summary, name string) (left []check.Result) {
	for _, c := range v.Checks {
		if c.Name != name && c.Status != check.Pass && c.Status != check.LeftOut {
			left = append(left, c)
		}
	}
	return left
}

func TestRecheckJudgesAStoredRunAgain(t *testing.T) {
	dir := stored(t, func(string, *Options) {})
	v, err := Recheck(dir)
	require.NoError(t, err)
	require.Empty(t, except(v, "ledger"))
	page, err := os.ReadFile(filepath.Join(dir, "report.html"))
	require.NoError(t, err)
	require.Contains(t, string(page), "<svg")
	require.Contains(t, string(page), string(v.Status))
	require.NotContains(t, string(page), "ZgotmplZ")
}

func TestNoFaultsNoWritersNoScenarioAreInvalid(t *testing.T) {
	cases := []struct {
		name   string
		change func(dir string, o *Options)
		why    string
	}{
		{"faults disabled", func(_ string, o *Options) { o.Nemesis, o.Kinds = []string{"none"}, nil }, "no fault was planned"},
		{"writers stopped", func(_ string, o *Options) { o.MinAcks = 100 }, "1 events were acknowledged, want at least 100"},
		{"asked and never seen", func(_ string, o *Options) {
			o.Nemesis, o.Kinds = []string{"kill", "loss"}, []string{"kill", "loss"}
		}, "loss was asked for and never confirmed"},
		{"no workload", func(_ string, o *Options) { o.Workload = "none" }, "no channel had writers"},
		{"fewer kills than chaos mode owes", func(_ string, o *Options) { o.MinFault = 20 }, "1 faults were confirmed, want at least 20"},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			v, err := Recheck(stored(t, c.change))
			require.NoError(t, err)
			require.Equal(t, check.Invalid, v.Status)
			require.Contains(t, fmt.Sprint(v.Checks[len(v.Checks)-1].Violations), c.why)
		})
	}
}

// No check would notice source-offset writers that keep running after the others have stopped.
func TestStoppedWritersLeaveNoneBehind(t *testing.T) {
	require.Zero(t, offsetWriters(0))
	require.Equal(t, 2, offsetWriters(1))
	require.Equal(t, 2, offsetWriters(4))
	require.Equal(t, 4, offsetWriters(8))
}

func TestOptionsNameEverythingThatIsWrong(t *testing.T) {
	o := Defaults()
	o.Workload, o.FS, o.Nodes, o.Time, o.Binary = "x", "fat", 9, time.Second, "/nowhere"
	err := o.complete()
	for _, part := range []string{`workload is named "x"`, "fat", "9 nodes", "1s", "/nowhere"} {
		require.ErrorContains(t, err, part)
	}
}

func TestARunWhoseHistoryWasCutShortProvesNothing(t *testing.T) {
	dir := stored(t, func(string, *Options) {})
	path := filepath.Join(dir, "history", "s1.jsonl")
	b, err := os.ReadFile(path)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(path, b[:bytes.IndexByte(b, '\n')+1], 0o600))
	v, err := Recheck(dir)
	require.NoError(t, err)
	require.Equal(t, check.Unknown, v.Checks[0].Status)
	require.Contains(t, v.Checks[0].Why, "1 records of 2")

	dir = stored(t, func(string, *Options) {})
	require.NoError(t, os.RemoveAll(filepath.Join(dir, "history")))
	v, err = Recheck(dir)
	require.NoError(t, err)
	require.Equal(t, check.Unknown, v.Checks[0].Status, "a cluster that formed has histories")
}

func TestAClientThatCannotWriteItsHistoryIsAnError(t *testing.T) {
	var c clientGroup
	c.launch(func() error { return nil })
	c.launch(func() error { return os.ErrClosed })
	require.ErrorIs(t, c.wait(), os.ErrClosed)
}

// A node need not show resolved events after their retention ends. A shorter run must not get that excuse.
func TestOnlyALongRunOutlivesItsChannelsRetention(t *testing.T) {
	for _, c := range []struct {
		keep string
		time time.Duration
		want bool
	}{{"6h", time.Minute, false}, {"12h", time.Minute, false}, {"1h", time.Minute, false}, {"0s", time.Minute, true}, {"6h", 24 * time.Hour, true}} {
		require.Equal(t, c.want, expect(Options{Keep: c.keep, Time: c.time}, nil).Trimmed, "%s in %v", c.keep, c.time)
	}
}

func TestATimeTooShortForTheKindsIsRejectedBeforeTheRun(t *testing.T) {
	for seed := range uint64(20) {
		o := Defaults()
		o.Nemesis, o.Seed, o.Binary = []string{"all"}, seed, os.Args[0]
		rejected := o
		require.ErrorContains(t, rejected.complete(), "time 1m0s is too short")

		o.Time = o.EnoughTime()
		require.NoError(t, o.complete())
		left := o.Kinds
		for _, w := range nemesis.Plan(o.Kinds, o.Time, o.Seed) {
			for _, s := range w.Steps {
				left = without(left, s.Kind)
			}
		}
		require.Empty(t, left, "seed %d", seed)
	}
}
