package cluster

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLeaseLapsesAndComesBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newOwnerLease(time.Now)
		require.False(t, l.Valid())
		<-l.Lost()
		require.True(t, l.extend(time.Now().Add(2*time.Second)))
		lost := l.Lost()
		time.Sleep(time.Second)
		require.False(t, l.extend(time.Now().Add(2*time.Second)), "renewed, not gained")
		time.Sleep(1900 * time.Millisecond)
		require.True(t, l.Valid())
		select {
		case <-lost:
			require.Fail(t, "lost while renewed")
		default:
		}
		time.Sleep(200 * time.Millisecond)
		require.False(t, l.Valid())
		<-lost
		require.False(t, l.extend(time.Now()), "an answer that came too late renews nothing")
		require.True(t, l.extend(time.Now().Add(time.Second)))
		require.NotEqual(t, lost, l.Lost())
		l.drop()
		<-l.Lost()
	})
}

func TestALateAnswerNeverShortensALease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newOwnerLease(time.Now)
		l.extend(time.Now().Add(2 * time.Second))
		l.extend(time.Now().Add(time.Second))
		time.Sleep(2*time.Second - 1)
		require.True(t, l.Valid())
		time.Sleep(1)
		require.False(t, l.Valid())
	})
}

func TestALeaderRenewsALapsedLeaseOnlyShortlyAfterALook(t *testing.T) {
	g, now := newGrants(), time.Unix(100, 0)
	require.True(t, g.comesBack("n2", now), "no emitter moves before the first look")
	g.look(now)
	require.False(t, g.comesBack("n2", now))
	require.False(t, g.comesBack("n2", now), "asking twice is no look")
	g.look(now)
	now = now.Add(clearedFor)
	require.False(t, g.comesBack("n2", now), "too late")
	g.look(now)
	require.True(t, g.comesBack("n2", now.Add(clearedFor-1)))
	require.False(t, g.comesBack("n2", now), "a look clears a node once")
}

func TestADemotedNodeGetsALeaseOnlyTwoLooksAfterItsLastOneEnded(t *testing.T) {
	g, now := newGrants(), time.Unix(100, 0)
	end := now.Add(time.Second)
	g.grant("demoted", true, now, time.Second)
	g.grant("voter", true, now, time.Second)
	g.grant("learner", false, now, time.Second)
	voters := map[string]bool{"voter": true}
	require.Equal(t, []string{"demoted"}, g.outlasts(voters, end.Add(-1)))
	require.Empty(t, g.outlasts(voters, end))
	require.True(t, g.withoutVote("learner", now))
	for range 3 {
		require.False(t, g.withoutVote("demoted", end.Add(-1)))
		g.look(now)
	}
	for range 2 {
		require.False(t, g.withoutVote("demoted", end))
		g.look(end)
	}
	require.True(t, g.withoutVote("demoted", end))
}
