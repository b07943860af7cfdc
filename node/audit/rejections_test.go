package audit

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/fsm"
	"penstock/internal/testkit/systems"
	"penstock/node/internal/testbed"
)

// A month of rejections on every action must use only a small part of the trail's 10,000 records.
func TestAFloodOfRejectionsDoesNotPushTheTrailOut(t *testing.T) {
	systems.Only(t)

	r, now, records, counted := newRejections(), time.Unix(1e9, 0), 0, 0
	const hours = 24 * 30
	for range hours * 60 * 6 { // every ten seconds of a month
		now = now.Add(10 * time.Second)
		for action := range 11 {
			leaves, without := r.record("viewer", fmt.Sprint(action), now)
			if leaves {
				records, counted = records+1, counted+1+without
			}
		}
	}

	require.Less(t, records, 10_000/3/2, "of a month, on each of three nodes")
	require.Greater(t, counted, 11*(hours-48)*60*6, "the records say how many there were")

	leaves, _ := r.record("operator", "1", now)
	require.True(t, leaves, "another actor's rejections are still recorded")

	leaves, without := r.record("viewer", "1", now.Add(25*time.Hour))
	require.True(t, leaves, "the count resets after a quiet day")
	require.Zero(t, without)

	for i := range 2 * maxRejectionKinds {
		r.record(fmt.Sprint(i), "1", now)
	}
	require.LessOrEqual(t, len(r.kinds), maxRejectionKinds)
}

func TestAFloodOfOneActionHidesNoRejectionOfAnother(t *testing.T) {
	r, now := newRejections(), time.Unix(1e9, 0)
	for range 2 * rejectionBurst {
		r.record("viewer", "emitter.pause", now)
	}
	recorded, skipped := r.record("viewer", "cluster.remove", now)
	require.True(t, recorded)
	require.Zero(t, skipped)
}

func TestOneRecordCountsManyRejections(t *testing.T) {
	w := testbed.New(t)
	s := newTrail(w)
	ctx := context.Background()
	require.NoError(t, s.Do(ctx, Action{Actor: "admin", Name: "cluster.remove"}, func([16]byte) (string, string) { return fsm.AuditSuccess, "" }))
	for range 200 {
		s.Reject(ctx, Action{Actor: "viewer", Name: "cluster.remove"}, "forbidden")
	}
	trail := w.Machine.Audit(fsm.AuditQuery{Limit: 1000})
	require.Len(t, trail, 1+rejectionBurst)
	require.Equal(t, "admin", trail[0].Actor)

	kind := s.rejections.kinds[rejectionKind{"viewer", "cluster.remove"}]
	kind.next = time.Now()
	s.Reject(ctx, Action{Actor: "viewer", Name: "cluster.remove"}, "forbidden")
	trail = w.Machine.Audit(fsm.AuditQuery{Limit: 1000})
	require.Equal(t, "forbidden (and 195 more of this actor and action on this node since the last record)", trail[len(trail)-1].Detail)
}
