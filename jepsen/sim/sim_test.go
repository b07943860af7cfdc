package main

import (
	"bytes"
	"encoding/json"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
	"penstock/jepsen/check"
	"penstock/jepsen/history"
	"penstock/jepsen/sim/limit"
	"penstock/wal/bucket"
)

func TestMain(m *testing.M) {
	if dir := os.Getenv(childVariable); dir != "" {
		playChild(dir)
	}
	m.Run()
}

func TestAPlanFollowsFromItsSeedAndSurvivesItsFile(t *testing.T) {
	drawn := map[string]bool{}
	for seed := range uint64(500) {
		var stored plan
		require.NoError(t, json.Unmarshal(made(json.Marshal(drawPlan(seed))), &stored))
		require.Equal(t, drawPlan(seed), stored)
		require.NoError(t, stored.validate())
		for _, s := range stored.Steps {
			drawn[s.Kind] = true
		}
	}
	require.Len(t, drawn, len(allKinds()), "some seed draws each kind of step")
}

func TestShrinkingKeepsOnlyTheStepsAndLimitsThatAFlakyFailureNeeds(t *testing.T) {
	p := plan{Flood: true, Channels: []channel{{Name: "a"}, {Name: "b"}}, Limits: limit.Values{}}
	for _, l := range limit.Table {
		p.Limits[l.Name] = l.Small[0]
	}
	for i := range 40 {
		p.Steps = append(p.Steps, step{Seed: uint64(i), Target: "b"})
	}
	needed, plays := []step{p.Steps[7], p.Steps[30]}, 0
	var failingSchedule uint64
	f := shrink(failure{plan: p, result: result{Broken: "set"}}, time.Now().Add(time.Hour), func(p plan) (failure, bool) {
		f := failure{plan: p, result: result{Broken: "another check"}}
		plays++
		hasSteps := slices.Contains(p.Steps, needed[0]) && slices.Contains(p.Steps, needed[1])
		if hasSteps && p.Limits["spillLane"] == 11 && plays%2 == 0 {
			f.Broken = "set"
			failingSchedule = p.Schedule
		}
		return f, true
	})

	want := plan{Schedule: failingSchedule, Limits: limit.Values{"spillLane": 11}, Channels: []channel{{Name: "b"}}, Steps: needed}
	require.Equal(t, want, f.plan)
	require.Contains(t, f.plan.String(), "smaller limits: spillLane 11\n")
}

func TestTheProductHasEachLogLineThatARunLooksFor(t *testing.T) {
	var product []byte
	for _, dir := range []string{"cluster", "dlq", "emit", "node", "wal"} {
		require.NoError(t, filepath.WalkDir(filepath.Join("..", "..", dir), func(path string, _ fs.DirEntry, err error) error {
			if strings.HasSuffix(path, ".go") && !strings.HasSuffix(path, "_test.go") {
				product = append(product, made(os.ReadFile(path))...)
			}
			return err
		}))
	}
	for part := range loggedStates {
		require.True(t, bytes.Contains(product, []byte(part)), part)
	}
	require.True(t, bytes.Contains(product, []byte(check.DifferenceLine)))
	require.True(t, bytes.Contains(product, []byte(forkLine)))
}

func small(steps ...step) plan {
	return plan{
		Seed:  1,
		Nodes: 3,
		Time:  10 * time.Second,
		Fsync: time.Millisecond,
		Scan:  time.Minute,
		Keep:  true,
		Steps: steps,
		Channels: []channel{{
			Name:         "a",
			Semantics:    "at-least-once",
			Order:        "key",
			Skip:         true,
			Rate:         4,
			Batch:        2,
			TroubleOneIn: 20,
			Emitters:     []emitter{{Name: "a1", Kind: "webhook", Batch: 1, Concurrency: 16, Budget: check.Days}},
		}},
	}
}

func passes(t *testing.T, p plan) result {
	f, err := playInChild(t.Context(), t.TempDir(), p)
	require.NoError(t, err)
	output, _ := os.ReadFile(filepath.Join(f.dir, "output.log"))
	require.Empty(t, f.Why, "%s", output)
	return f.result
}

func TestTheFeatureLevelRisesUnderLoadOnceEveryNodeHasRestartedWithoutItsPin(t *testing.T) {
	r := passes(t, small(
		step{At: time.Second, Kind: unpinName, Target: "all"},
		step{At: 2 * time.Second, Kind: "restart", Target: "n1"},
		step{At: 5 * time.Second, Kind: "restart", Target: "n2"},
		step{At: 8 * time.Second, Kind: "restart", Target: "n3"},
	))

	require.Contains(t, r.Reached, levelRaisedUnderLoad)
}

func TestAClusterReplaysOneEventAndIsMonitoredDuringAPartition(t *testing.T) {
	r := passes(t, small(
		step{At: 3 * time.Second, Kind: "job-one-event", Target: "a1"},
		step{At: 5 * time.Second, For: 10 * time.Second, Kind: "partition", Target: "leader"},
		step{At: 5 * time.Second, For: 10 * time.Second, Kind: "monitor", Target: "a1"},
	))
	require.Subset(t, r.Steps, map[string]int{"job-one-event": 1, "monitor": 1})
}

func TestAnOperatorRecoversFromEachMistake(t *testing.T) {
	p := small()
	p.Nodes = 1
	want := map[string]int{}
	for _, k := range recoveries {
		p.Steps = append(p.Steps, step{Kind: k.name, Target: k.name, Seed: 1})
		want[k.name] = 1
	}

	r := passes(t, p)
	require.Subset(t, r.Steps, want)
	require.Subset(t, r.Passed, map[string]int{"recoveries": 1})
}

func TestAChangeIsInForceWhenItReturns(t *testing.T) {
	p := small(step{Kind: changesName, Target: changesName, Seed: 1})
	p.Nodes = 1

	r := passes(t, p)
	require.Subset(t, r.Steps, map[string]int{changesName: 1})
	require.Subset(t, r.Passed, map[string]int{"changes": 1})
}

func TestAnIncidentIsHandledByItsGroups(t *testing.T) {
	p := small(step{Kind: incidentName, Target: incidentName, Seed: 1})
	p.Nodes = 1

	require.Subset(t, passes(t, p).Steps, map[string]int{incidentName: 1})
}

func TestAQuietChannelOutlastsAFlood(t *testing.T) {
	p := small(step{Kind: quietName, Target: quietName, Seed: 1})
	p.Nodes, p.Tight = 1, true

	require.Subset(t, passes(t, p).Steps, map[string]int{quietName: 1})
}

func TestNewKeysAndANewEmitterWaitForTheBacklog(t *testing.T) {
	p := small(step{Kind: successionName, Target: successionName, Seed: 1})
	p.Nodes = 1

	require.Subset(t, passes(t, p).Steps, map[string]int{successionName: 1})
}

func TestNewEventsTakeEffectAfterAllDisksHaveGoneBack(t *testing.T) {
	// With this seed, the sink moves to another node in the lost future of three nodes.
	p := small(step{Kind: olderDisksName, Target: "all", Seed: 5})
	p.Time = time.Second

	for _, p.Nodes = range []int{1, 3} {
		r := passes(t, p)
		require.Subset(t, r.Steps, map[string]int{olderDisksName: 1})
		require.Subset(t, r.Passed, map[string]int{"rollbacks": 1})
	}
}

func TestNothingIsLostWhenOneDiskGoesBack(t *testing.T) {
	p := small(step{Kind: olderDiskName, Target: "leader", Seed: 1})
	p.Time = time.Second

	r := passes(t, p)
	require.Subset(t, r.Steps, map[string]int{olderDiskName: 1})
	require.Subset(t, r.Passed, map[string]int{"rollbacks": 1})
}

func TestAClusterKeepsItsBatchesWhileATransformBreaksAndIsFixed(t *testing.T) {
	systems.Only(t)
	p := small(
		step{At: 2 * time.Second, For: 5 * time.Second, Kind: "transform", Target: "a1"},
		step{At: 4 * time.Second, For: 4 * time.Second, Kind: "dest-no-response", Target: "a1"},
	)
	p.Channels[0].Order, p.Channels[0].Rate, p.Channels[0].Garbled = "none", 40, true
	p.Channels[0].Emitters[0].Batch = 50
	require.Subset(t, passes(t, p).Passed, map[string]int{"transforms": 1, "deliveries": 1, "ledger": 1})
}

// With the race detector, this also checks the simulator's own goroutines.
func TestAClusterLosesNothingInAPowerCut(t *testing.T) {
	p := small(step{At: 2 * time.Second, Kind: "power", Target: "all"}, step{At: 8 * time.Second, Kind: "replay", Target: "a1"})
	p.Channels[0].Source, p.Channels[0].Troubles = true, []history.Trouble{history.Rejected}
	p.Channels[0].Emitters = append(p.Channels[0].Emitters, emitter{Name: "a2", Kind: "plugin", Batch: 5, Concurrency: 4})
	r := passes(t, p)
	require.Positive(t, r.Events)
	require.Equal(t, 1, r.Steps["power"])
	require.Subset(t, r.Passed, map[string]int{"set": 1, "deliveries": 1, "ledger": 1, "logs": 1, "state hashes": 1})
}

func TestAFailureNamesItsSeedItsCheckAndItsSteps(t *testing.T) {
	dir, p := t.TempDir(), small(step{Kind: "snapshot", Target: "n1"})
	p.Nodes, p.Channels[0].Order = 1, "sideways"
	require.NoError(t, os.WriteFile(filepath.Join(dir, "plan.json"), made(json.Marshal(p)), 0o600))
	var out strings.Builder
	require.Equal(t, exitFail, simulate(t.Context(), []string{"-plan", filepath.Join(dir, "plan.json"), "-dir", dir}, &out))
	require.Contains(t, out.String(), `FAIL: seed 1 breaks "liveness"`)
	require.Contains(t, out.String(), "no steps")
	require.Regexp(t, `(?m)^rerun: make sim ARGS='-plan ".*plan.json" -shrink 0'$`, out.String())
	require.Contains(t, out.String(), "a failure may not repeat", "go test uses Go's own runtime")
	pages := made(filepath.Glob(filepath.Join(dir, "*", "report.html")))
	require.Len(t, pages, 2, "of the first failure and of the smallest")
}

func TestAFailureIsRerunByItsSeedUnlessItsPlanHasChanged(t *testing.T) {
	f := failure{plan: drawPlan(7), dir: "kept"}
	require.Contains(t, f.rerun(), "-seed 7")

	f.plan.Schedule++
	require.Contains(t, f.rerun(), `-plan "kept/plan.json"`)
}

func TestRunsOfOneSeedShareTheirScheduleUnlessToldToVary(t *testing.T) {
	schedules := func(o options) (all []uint64) {
		next := made(o.plans())
		for p, ok := next(); ok; p, ok = next() {
			all = append(all, p.Schedule)
		}
		return all
	}

	require.Equal(t, []uint64{0, 0, 0}, schedules(options{seed: 7, runs: 3}))
	require.Equal(t, []uint64{0, 1, 2}, schedules(options{seed: 7, runs: 3, vary: true}))
}

func TestRunsThatShareTheirScheduleMustTakeTheSameCourse(t *testing.T) {
	var s search
	require.NoError(t, s.checkRepeats(plan{Seed: 7}, "a"))
	require.NoError(t, s.checkRepeats(plan{Seed: 7, Schedule: 1}, "b"))
	require.NoError(t, s.checkRepeats(plan{Seed: 8}, "c"))
	require.NoError(t, s.checkRepeats(plan{Seed: 7}, "a"))

	require.ErrorContains(t, s.checkRepeats(plan{Seed: 7}, "b"), "seed 7")
}

func TestAClonesDeletionsAreOnlyExcusedUntilItSeesAnUploadOfTheCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, s := t.Context(), newStore()
		cluster := readerOf(s)
		for _, key := range []string{"a", "b", "c"} {
			made(cluster.Put(ctx, key, []byte(key), bucket.Any))
		}
		clone := bucketClient{s, &process{life: ctx, clone: &cloneView{atStart: s.frozen().objects, sharedUpTo: 20}}}
		listAndDelete := func(c bucketClient, key string) {
			_, _, err := c.List(ctx, "", "")
			require.NoError(t, err)
			require.NoError(t, c.Delete(ctx, key))
		}

		made(clone.Put(ctx, "the clone's", []byte("x"), bucket.Any))
		made(cluster.Put(ctx, "id/log/0010-0020-entries that both have", []byte("x"), bucket.Any))
		listAndDelete(clone, "a")
		listAndDelete(cluster, "b")
		made(cluster.Put(ctx, "id/log/0020-0021-the cluster's", []byte("x"), bucket.Any))
		listAndDelete(clone, "c")

		require.Equal(t, map[string][]byte{"a": []byte("a")}, s.prunedUnaware)
	})
}

func TestAMistakeInAPlanOrAFlagIsNeitherAPassNorAFailedSeed(t *testing.T) {
	good, path := string(made(json.Marshal(small(step{Kind: "kill", Target: "n1"})))), filepath.Join(t.TempDir(), "plan.json")
	for _, mistake := range [][2]string{
		{`"Steps"`, `"Step"`},
		{`"kill"`, `"kil"`},
		{`"n1"`, `"n9"`},
		{`"Nodes":3`, `"Nodes":0`},
		{`"Limits":null`, `"Limits":{"spillLanes":11}`},
		{`"Limits":null`, `"Limits":{"spillLane":10}`},
	} {
		right, wrong := mistake[0], mistake[1]
		require.NoError(t, os.WriteFile(path, []byte(strings.Replace(good, right, wrong, 1)), 0o600))
		var out strings.Builder
		require.Equal(t, exitBroken, simulate(t.Context(), []string{"-plan", path}, &out), wrong)
		require.Contains(t, out.String(), "read the plan")
	}
	for _, arg := range []string{"-runs=-1", "-for=0", "-workers=0"} {
		require.Equal(t, exitUsage, simulate(t.Context(), []string{arg}, new(strings.Builder)), arg)
	}
}

func TestAFailureInsideA200IsRetriedOrBecomesADeadLetter(t *testing.T) {
	systems.Only(t)
	p := small(step{At: 2 * time.Second, For: 3 * time.Second, Kind: "dest-limit", Target: "a1"})
	p.Nodes = 1
	p.Channels[0].Rate = 10
	p.Channels[0].TroubleOneIn = 5
	p.Channels[0].Troubles = []history.Trouble{history.Rejected, history.Failing, history.Unwritable}
	p.Channels[0].Emitters[0].FailsInBody = true

	r := passes(t, p)
	require.Contains(t, r.Reached, failedInBody)
	require.Subset(t, r.Passed, map[string]int{"deliveries": 1, "ledger": 1})
}

func TestARestoreKeepsThePromisesOfQueuesAndReminders(t *testing.T) {
	systems.Only(t)
	p := small(step{At: 5 * time.Second, Kind: "restore", Target: "all"})
	p.Time = 40 * time.Second
	p.Queues = true
	p.Reminders = true

	unreached := []string{
		"a cluster with queues was restored",
		"a delayed event was cancelled",
		"a delayed event was sent on request",
		"a cancelled event was replayed",
		"an event that was sent on request was replayed",
		"delayed poison was replayed",
	}

	// An emitter runs one job at a time, so the replays compete, and a run can miss one kind. Every run must pass.
	const maxRuns = 12
	for p.Seed = 1; p.Seed <= maxRuns && len(unreached) > 0; p.Seed++ {
		r := passes(t, p)
		require.Subset(t, r.Passed, map[string]int{"queues": 1, "reminders": 1})
		unreached = slices.DeleteFunc(unreached, func(state string) bool { return slices.Contains(r.Reached, state) })
	}
	require.Empty(t, unreached)
}

func TestAnEventThatExpiresInALongRunIsNotLost(t *testing.T) {
	systems.Only(t)
	p := small()
	p.Nodes, p.Time, p.Channels[0].Rate = 1, 2*p.keep(), 0.2
	require.Subset(t, passes(t, p).Passed, map[string]int{"set": 1, "deliveries": 1, "ledger": 1})
}

// The emitter has the default retry settings. It may not give up an event, so the checkers demand each at the destination.
func TestADestinationGetsEverythingAfterALongOutage(t *testing.T) {
	systems.Only(t)
	outage := 4 * time.Minute
	if os.Getenv("PENSTOCK_FULL") == "1" {
		outage = 72 * time.Hour
	}
	p := small(step{For: outage, Kind: "outage", Target: "a1"})
	for i, kind := range slices.Repeat([]string{"transfer", "restart", "kill", "power"}, 3) {
		target := []string{"n1", "n2", "n3"}[i%3]
		p.Steps = append(p.Steps, step{At: outage * time.Duration(i+1) / 13, For: time.Second, Kind: kind, Target: target, Seed: uint64(i)})
	}
	p.Time, p.Channels[0].Rate = outage, min(1, 2000/outage.Seconds())
	r := passes(t, p)
	t.Logf("%d events, %v of virtual time, steps %v", r.Events, r.Virtual, r.Steps)
	require.Greater(t, r.Events, int64(100))
	require.Greater(t, r.Virtual, outage)
	require.Equal(t, 3, r.Steps["kill"])
}

func TestAnEmitterThatCannotKeepUpOnABucketHasNoDeadline(t *testing.T) {
	c, e := channel{Semantics: "at-most-once", Rate: 10}, emitter{Kind: "webhook", Batch: 1, Concurrency: 1}
	require.Zero(t, c.contract(plan{Bucket: true}, e).Prompt)
	require.NotZero(t, c.contract(plan{}, e).Prompt)

	// A fast writer outruns an emitter that can commit only four outcomes at a time.
	c, e = channel{Semantics: "at-least-once", Rate: 40}, emitter{Kind: "webhook", Batch: 1, Concurrency: 16}
	small := map[string]int64{"defaultOutcomeBatch": 4}
	require.Zero(t, c.contract(plan{Bucket: true, Limits: small}, e).Prompt)
	require.NotZero(t, c.contract(plan{Bucket: true}, e).Prompt)
	require.NotZero(t, c.contract(plan{Limits: small}, e).Prompt)
}
