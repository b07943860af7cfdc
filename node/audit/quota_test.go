package audit

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/testkit/systems"
	"penstock/internal/vfs"
	"penstock/node/internal/testbed"
)

const day = 24 * time.Hour

func newTrail(b *testbed.Bed) *Trail { return New(b, b.Machine, day, slog.New(slog.DiscardHandler)) }

func succeed([16]byte) (result, detail string) { return fsm.AuditSuccess, "" }

// largeAction takes about 100 KB of the trail.
func largeAction(actor string) Action {
	return Action{Actor: actor, Name: "dlq.replay", Targets: slices.Repeat([]string{strings.Repeat("x", 1000)}, 100)}
}

// flood runs the action on each node in turn until the quota rejects it, and returns how often it succeeded.
func flood(t *testing.T, action Action, nodes ...*Trail) int {
	for n := range 500 {
		if err := nodes[n%len(nodes)].Do(t.Context(), action, succeed); err != nil {
			require.ErrorIs(t, err, ErrQuota)
			return n
		}
	}
	require.Fail(t, "the flood was not stopped")
	return 0
}

func TestNoNumberOfActorsOrNodesPushesOutARecentRecord(t *testing.T) {
	b := testbed.New(t)
	n1, n2 := newTrail(b), newTrail(b)
	require.NoError(t, n1.Do(t.Context(), Action{Actor: "eve", Name: "dlq.replay", Reason: "evil deed"}, succeed))
	require.Greater(t, flood(t, largeAction("eve"), n1, n2), 60)
	last := b.Machine.Audit(fsm.AuditQuery{Newest: true})[0]
	require.Equal(t, fsm.AuditRejected, last.Result, "the rejection is on record")
	require.Zero(t, flood(t, largeAction("eve"), newTrail(b)), "a restart does not reset the quota")
	require.NoError(t, n1.Do(t.Context(), Action{Actor: "eve", Name: "cluster.remove"}, succeed), "the admins' reserve")
	require.Positive(t, flood(t, largeAction("ada"), n1), "another actor")
	for i := range 30 {
		flood(t, largeAction(fmt.Sprint(i)), n1, n2)
	}
	require.Equal(t, "evil deed", b.Machine.Audit(fsm.AuditQuery{})[0].Reason)

	b.Advance(day)
	require.Greater(t, flood(t, largeAction("eve"), n1), 60, "the window has passed")
	n1.SetWindow(0)
	require.NoError(t, n1.Do(t.Context(), largeAction("eve"), succeed))
}

// write commits n small records, as if each had passed the quota.
func write(b *testbed.Bed, n int, actor, action, result string) {
	var all []command.Command
	for range n {
		id := [16]byte(uuid.New())
		all = append(all, command.AuditIntent{ID: id, Actor: actor, Action: action}, command.AuditOutcome{ID: id, Result: result})
	}
	b.Commit(all...)
}

func TestNoNumberOfOperatorsLocksTheAdminsOut(t *testing.T) {
	b := testbed.New(t)
	trail := newTrail(b)
	for _, actor := range []string{"eve", "mallory"} {
		for _, actionName := range []string{"dlq.replay", "emitter.pause", "source.pause", "job.pause", "cluster.dedup"} {
			action := largeAction(actor)
			action.Name = actionName
			require.Equal(t, actionName == "dlq.replay", flood(t, action, trail) > 0, "a caller has one account, %s", actionName)
		}
	}
	require.NoError(t, trail.Do(t.Context(), Action{Actor: "ada", Name: "emitter.pause"}, succeed), "a third operator")

	write(b, int(common.records), "a crowd", "emitter.pause", fsm.AuditSuccess)
	require.ErrorIs(t, trail.Do(t.Context(), Action{Actor: "new", Name: "cluster.dedup"}, succeed), ErrQuota)
	write(b, int(adminReserve.records*80/100), "root", "channel.put", fsm.AuditSuccess)
	require.NoError(t, trail.Do(t.Context(), Action{Actor: "root", Name: "channel.put"}, succeed))
	write(b, int(adminReserve.records*8/100), "root", "channel.put", fsm.AuditSuccess)
	require.ErrorIs(t, trail.Do(t.Context(), Action{Actor: "root", Name: "channel.put"}, succeed), ErrQuota)
	require.NoError(t, trail.Do(t.Context(), Action{Actor: "root2", Name: "cluster.remove"}, succeed), "admins share their reserve")
}

func TestRejectionsTakeOnlyAQuarterOfTheCapacity(t *testing.T) {
	b := testbed.New(t)
	trail := newTrail(b)
	write(b, int(common.records/4), "producer", "channel.put", fsm.AuditRejected)
	_, err := trail.commitIntent(t.Context(), Action{Actor: "billing", Name: "channel.put"}, fsm.AuditRejected)
	require.ErrorIs(t, err, ErrQuota, "all rejections have one account")

	write(b, int(common.records*36/100), "ada", "emitter.pause", fsm.AuditSuccess)
	require.NoError(t, trail.Do(t.Context(), Action{Actor: "ada", Name: "emitter.pause"}, succeed))
}

func TestUnfinishedActionsOfOperatorsLeaveCapacityForAnAdmin(t *testing.T) {
	b := testbed.New(t)
	trail := newTrail(b)
	for i := range 6 * maxUnfinished {
		_, _ = trail.commitIntent(t.Context(), Action{Actor: fmt.Sprint(i / maxUnfinished), Name: "dlq.replay"}, "")
	}
	require.NoError(t, trail.Do(t.Context(), Action{Actor: "root", Name: "channel.put"}, succeed))
	require.NoError(t, trail.Do(t.Context(), Action{Actor: "ada", Name: "dlq.replay"}, succeed))
}

func TestRejectionsOfManyActorsShareOneAccount(t *testing.T) {
	b := testbed.New(t)
	for i := range common.records / 4 {
		id := [16]byte{1, byte(i), byte(i >> 8)}
		b.Commit(command.AuditIntent{ID: id, Actor: fmt.Sprint(i)}, command.AuditOutcome{ID: id, Result: fsm.AuditRejected})
	}
	before, trail := b.Applied(), newTrail(b)
	trail.Reject(t.Context(), Action{Actor: "new", Name: "dlq.replay"}, "forbidden")
	require.Equal(t, before, b.Applied())
	require.NoError(t, trail.Do(t.Context(), Action{Actor: "new", Name: "dlq.replay"}, succeed))
}

// A client with a very short ?timeout= leaves intents behind that may or may not be committed.
func TestIntentsWithAnUnknownResultAreCharged(t *testing.T) {
	for outcome, want := range map[cluster.Outcome]error{cluster.Unknown: ErrQuota, cluster.NotCommitted: nil} {
		b := testbed.New(t)
		trail, action := newTrail(b), Action{Actor: "eve", Name: "emitter.pause"}
		b.BeforePropose = func(context.Context, []byte) error { return &cluster.ProposeError{Outcome: outcome} }
		for range maxUnfinished {
			require.ErrorIs(t, trail.Do(t.Context(), action, succeed), ErrNoIntent)
		}
		b.BeforePropose = nil
		require.ErrorIs(t, trail.Do(t.Context(), action, succeed), want)
		b.Advance(pendingTTL)
		require.NoError(t, trail.Do(t.Context(), action, succeed))
	}
}

func TestRotatedFilesAreDeletedByAgeOnly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &Mirror{FS: vfs.OS, Path: filepath.Join(t.TempDir(), "audit.jsonl")}
		require.NoError(t, m.append([]byte("evil deed\n")))
		require.NoError(t, os.WriteFile(m.Path+".gz", nil, 0o600))

		rotateAfter := func(d time.Duration) []string {
			time.Sleep(d)
			require.NoError(t, os.Truncate(m.Path, mirrorBytes+1))
			require.NoError(t, m.append([]byte("\n")))
			files, err := filepath.Glob(m.Path + ".2*")
			require.NoError(t, err)
			return files
		}

		for n := range 5 {
			require.Len(t, rotateAfter(time.Second), n+1)
		}

		require.Len(t, rotateAfter(mirrorKeep+time.Second), 1)
		require.FileExists(t, m.Path+".gz", "other programs' files stay")
	})
}

func TestRoutineActionsAreNeverRejectedAndLockNobodyOut(t *testing.T) {
	b := testbed.New(t)
	trail := newTrail(b)
	require.NoError(t, trail.Do(t.Context(), Action{Actor: "app", Name: "channel.delete", Reason: "evil deed"}, succeed))

	routine := largeAction("app")
	routine.Name = "channel.delete"
	routine.Routine = true

	done := 0
	for range 1000 { // more than the trail holds
		require.NoError(t, trail.Do(t.Context(), routine, func([16]byte) (string, string) {
			done++
			return fsm.AuditSuccess, ""
		}))
	}
	require.Equal(t, 1000, done)

	require.Contains(t, b.Machine.Audit(fsm.AuditQuery{Newest: true})[0].Detail, "routine")
	require.Equal(t, "evil deed", b.Machine.Audit(fsm.AuditQuery{})[0].Reason)
	require.Greater(t, flood(t, largeAction("app"), trail), 60, "the caller's other actions")
}

func TestOneAdminCanCreateAndDeleteAllChannelsInADayWithARecordOfEach(t *testing.T) {
	systems.Only(t)
	if systems.Race() { // it would take two minutes, and starts no goroutine
		systems.RunsWith(t, "test-systems")
	}

	b := testbed.New(t)
	trail := newTrail(b)
	const channels = 10_000                        // the limit of a cluster
	changes := []string{strings.Repeat("x", 1000)} // the spec

	for _, action := range []Action{{Name: ChannelPut, Changes: changes}, {Name: ChannelDelete}} {
		action.Actor = "root"
		action.Targets = []string{"orders"}
		for range channels {
			require.NoError(t, trail.Do(t.Context(), action, succeed))
		}
	}

	records, _, _ := b.Machine.AuditSize()
	require.Equal(t, 2*channels, records)
}

func TestACallerAtItsQuotaCanStillDeleteAChannel(t *testing.T) {
	b := testbed.New(t)
	trail := newTrail(b)
	write(b, int(common.records*7/8+adminReserve.records), "root", ChannelPut, fsm.AuditSuccess)
	require.ErrorIs(t, trail.Do(t.Context(), Action{Actor: "root", Name: ChannelPut}, succeed), ErrQuota)
	require.NoError(t, trail.Do(t.Context(), Action{Actor: "root", Name: ChannelDelete}, succeed))
	require.Equal(t, ChannelDelete, b.Machine.Audit(fsm.AuditQuery{Newest: true})[0].Action)
}
