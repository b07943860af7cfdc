package audit

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/cluster"
	"penstock/cluster/peer"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/node/internal/testbed"
)

func newest(b *testbed.Bed) apitype.AuditRecord {
	return RecordOf(b.Machine.Audit(fsm.AuditQuery{Newest: true})[0], b.Machine.Calendar())
}

func TestAnActionIsOnRecordInFullBeforeItStarts(t *testing.T) {
	for _, actionName := range []string{ChannelPut, ConnectorCheck, "dlq.replay"} {
		b := testbed.New(t)
		action := Action{Actor: "ada", Name: actionName, Reason: "why", RequestID: "r1", Targets: []string{"a", "b"}}
		if actionName != "dlq.replay" {
			action.Targets, action.Changes = []string{"a"}, []string{"x" + strings.Repeat("é", 2*pieceBytes), "last"}
		}

		var want apitype.AuditRecord
		require.NoError(t, newTrail(b).Do(t.Context(), action, func(id [16]byte) (string, string) {
			want = apitype.AuditRecord{
				Seq:       1,
				ID:        hex.EncodeToString(id[:]),
				At:        apitype.Timestamp(b.Now().UnixNano()),
				Open:      true,
				Actor:     "ada",
				Action:    actionName,
				Reason:    "why",
				RequestID: "r1",
				IDs:       action.Targets,
				Changes:   action.Changes,
			}
			require.Equal(t, want, newest(b))
			return fsm.AuditFailure, "detail"
		}))

		want.Open, want.Result, want.Detail, want.ClosedAt = false, fsm.AuditFailure, "detail", apitype.Timestamp(b.Now().UnixNano())
		require.Equal(t, want, newest(b))
		require.False(t, slices.ContainsFunc(action.stored(), func(piece string) bool { return !utf8.ValidString(piece) }))
	}
}

func TestChangesAreKeptWholeOrRejected(t *testing.T) {
	for _, size := range []int{1, maxChangeBytes - 1} {
		b, action := testbed.New(t), Action{Actor: "ada", Name: ChannelPut, Targets: []string{"a"}, Changes: []string{strings.Repeat("x", size)}}
		require.NoError(t, action.CheckChanges())
		require.NoError(t, newTrail(b).Do(t.Context(), action, succeed))
		require.True(t, slices.Equal(action.Changes, newest(b).Changes))
	}
	require.Error(t, Action{Changes: []string{strings.Repeat("x", maxChangeBytes-1), ""}}.CheckChanges())
}

func TestNoActionStartsUnlessItsIntentIsKnownToBeCommitted(t *testing.T) {
	lost := &cluster.ProposeError{Outcome: cluster.Unknown}
	for name, prepare := range map[string]func(*testbed.Bed){
		"the response is lost": func(b *testbed.Bed) { b.AfterPropose = func([]byte) error { return lost } },
		"other nodes took the last capacity": func(b *testbed.Bed) {
			b.BeforePropose = func(context.Context, []byte) error {
				for i := range fsm.MaxOpenIntents {
					b.Commit(command.AuditIntent{ID: [16]byte{1, byte(i), byte(i >> 8)}, Actor: "a", Action: "b"})
				}
				return nil
			}
		},
	} {
		b := testbed.New(t)
		prepare(b)

		require.ErrorIs(t, newTrail(b).Do(t.Context(), Action{Actor: "ada", Name: "dlq.replay"}, func([16]byte) (string, string) {
			t.Error("the action has started")
			return fsm.AuditSuccess, ""
		}), ErrNoIntent, name)
	}
}

func TestAnOutcomeIsRecordedWithoutItsClientAndAfterAnOutage(t *testing.T) {
	for outage, want := range map[time.Duration]string{0: fsm.AuditSuccess, outcomeTimeout - time.Second: fsm.AuditSuccess, time.Hour: ""} {
		synctest.Test(t, func(t *testing.T) {
			b, end := testbed.New(t), time.Now().Add(outage)
			ctx, cancel := context.WithCancel(peer.WithGrant(t.Context(), []byte("revoked")))
			defer cancel()

			trail := newTrail(b)
			require.NoError(t, trail.Do(ctx, Action{Actor: "ada", Name: "dlq.replay"}, func(id [16]byte) (string, string) {
				cancel()
				b.BeforePropose = func(ctx context.Context, _ []byte) error {
					if time.Now().Before(end) || len(peer.GrantOf(ctx)) > 0 {
						return errors.New("refused")
					}
					return ctx.Err()
				}
				return succeed(id)
			}))
			require.Equal(t, want, newest(b).Result)

			trail.Reject(ctx, Action{Actor: "eve", Name: "dlq.replay"}, "forbidden")
			require.Equal(t, want != "", newest(b).Result == fsm.AuditRejected)
		})
	}
}

func TestAnActionThatPanicsIsRecordedAsUnknown(t *testing.T) {
	b := testbed.New(t)
	require.Panics(t, func() {
		_ = newTrail(b).Do(t.Context(), Action{Actor: "ada", Name: "dlq.replay"}, func([16]byte) (string, string) { panic("bug") })
	})
	require.Equal(t, fsm.AuditUnknown, newest(b).Result)
}

func TestARejectedCallerCannotMakeItsRecordLarge(t *testing.T) {
	b, action := testbed.New(t), largeAction("eve")
	action.Reason, action.Changes = strings.Repeat("r", 5000), []string{"change"}
	newTrail(b).Reject(t.Context(), action, "forbidden")
	require.Equal(t, slices.Repeat([]string{strings.Repeat("x", 128)}, MaxTargets), newest(b).IDs)
	require.Equal(t, largeAction("eve").Targets, action.Targets)
}

func TestOnlyTheActionsOfAnAdminMayUseTheAdminsReserve(t *testing.T) {
	for action, want := range map[string]bool{
		"channel.delete": true, "connector.check": true, "offsets.publish": true, "cluster.remove": true,
		"cluster.dedup": false, "dlq.replay": false, "emitter.pause": false, "source.skip": false, "job.start": false,
		"offsets.release": false,
	} {
		require.Equal(t, want, byAdmin(&fsm.AuditRecord{Action: action}), action)
		require.False(t, byAdmin(&fsm.AuditRecord{Action: action, Result: fsm.AuditRejected}), action)
	}
}

func TestARecordIsChargedOnceForItsWindowAndForAsLongAsItIsOpen(t *testing.T) {
	b := testbed.New(t)
	trail := newTrail(b)
	_, err := trail.commitIntent(t.Context(), Action{Actor: "ada", Name: "dlq.replay"}, "")
	require.NoError(t, err)
	require.NoError(t, trail.Do(t.Context(), Action{Actor: "ada", Name: "dlq.replay"}, succeed))
	closed := b.Machine.Audit(fsm.AuditQuery{Newest: true})[0].At

	for _, c := range []struct {
		age     time.Duration
		records int64
	}{{0, 2}, {day - 1, 2}, {day, 1}} {
		actions, _ := trail.quota.countLocked(&fsm.AuditRecord{Actor: "ada", At: closed + int64(c.age)}, day)
		require.Equal(t, c.records, actions.all.records, c.age)
		require.Equal(t, c.records, actions.own.records, c.age)
		require.EqualValues(t, 1, actions.own.open, c.age)
	}
}

// A kind of rejection is one actor with one action. A flood of one kind is thinned out, without suppressing the others.
func TestRejectionsOfOneKindHideNoneOfAnother(t *testing.T) {
	const sharedBurst = 100 // of the rate limit on all kinds together; see newRejections

	r := newRejections()
	now := time.Unix(1e9, 0) // any time will do
	recorded := func(actor, action string) bool {
		ok, _ := r.record(actor, action, now)
		return ok
	}

	// The first rejections of a kind are all recorded.
	for range rejectionBurst {
		require.True(t, recorded("eve", "delete"))
	}

	// After that the interval between records doubles, and each record counts the rejections skipped before it.
	for _, interval := range []time.Duration{minRejectionInterval, 2 * minRejectionInterval} {
		now = now.Add(interval - time.Nanosecond)
		require.False(t, recorded("eve", "delete"))

		now = now.Add(time.Nanosecond)
		ok, skipped := r.record("eve", "delete", now)
		require.True(t, ok)
		require.Equal(t, 1, skipped)
	}

	// Another action of the same actor is not affected.
	require.True(t, recorded("eve", "pause"))

	// A flood from many actors fills the table of kinds. It gets the shared burst, less the little that eve has just used.
	count := 0
	for actor := range maxRejectionKinds {
		if recorded(fmt.Sprint(actor), "delete") {
			count++
		}
	}
	require.InDelta(t, sharedBurst, count, 5, "all kinds share one rate")

	// Once those kinds have been quiet for long enough, the full table has space for a new one.
	now = now.Add(maxRejectionInterval)
	require.True(t, recorded("new", "delete"), "quiet kinds free their entries")
}

func TestTheLogLineOfAChangeHasNoPathOfAWebhook(t *testing.T) {
	b := testbed.New(t)
	var log strings.Builder
	trail := New(b, b.Machine, day, slog.New(slog.NewTextHandler(&log, nil)))

	change := `~ emitters[chat].webhook.url: "https://chat.example/hush" -> "https://chat.example/hush2"`
	action := Action{Actor: "ada", Name: ChannelPut, Targets: []string{"orders"}, Changes: []string{change}}
	require.NoError(t, trail.Do(t.Context(), action, succeed))

	require.Contains(t, log.String(), "chat.example")
	require.NotContains(t, log.String(), "hush")
}

func TestALongActionIsNoSuccessUntilItHasEndedAndLeavesNoIntentOpen(t *testing.T) {
	for takes, want := range map[time.Duration][]string{
		time.Second: {fsm.AuditSuccess},
		time.Hour:   {fsm.AuditUnknown, fsm.AuditSuccess},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := testbed.New(t)
			require.NoError(t, newTrail(b).DoLong(t.Context(), Action{Actor: "ada", Name: "cluster.backup"}, func() (string, string) {
				synctest.Sleep(takes)
				require.Equal(t, takes < longAction, newest(b).Open)
				require.NotEqual(t, fsm.AuditSuccess, newest(b).Result)
				return fsm.AuditSuccess, ""
			}))

			var results []string
			for _, r := range b.Machine.Audit(fsm.AuditQuery{}) {
				results = append(results, r.Result)
			}
			require.Equal(t, want, results)
		})
	}
}
