package diagnose

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/history"
)

func TestAShopWithAFewWebhooksADayIsWarnedUntilOneIsAccepted(t *testing.T) {
	withThree(t, emit.Status{}, func(t *testing.T, c *three) {
		for range 3 {
			require.Empty(t, c.found(t))
			c.pass(8 * time.Hour)
			c.traffic(readInterval/6, false, forged, 0)
		}

		c.pass(48 * time.Hour)
		c.endPeriod(0)
		require.Equal(t, []string{changed}, c.found(t))

		c.Send("orders", "")
		require.Empty(t, c.found(t))
	})
}

func TestFailedHandshakesAreNoFindingWhileEventsArriveAndClaimNoLoss(t *testing.T) {
	handshake := &Rejection{Channel: "orders", Reason: reasonHandshake, Caller: "10.0.3.7"}
	withThree(t, emit.Status{}, func(t *testing.T, c *three) {
		c.traffic(time.Minute, true, handshake, steady)
		require.Empty(t, c.found(t))

		c.traffic(2*time.Minute, false, handshake, steady)
		require.Equal(t, []string{rejectsAll}, c.found(t))
		require.NotContains(t, c.status(t, false).Findings[0].Consequence, "not stored")
	})
}

func TestAcceptedRejectionsAreNoWarningUnlessNothingElseArrives(t *testing.T) {
	withThree(t, emit.Status{}, func(t *testing.T, c *three) {
		c.traffic(5*time.Minute, true, invalid, steady)
		require.Equal(t, []string{changed}, c.found(t))

		orders, _ := c.Machine.Channel("orders")
		orders.Spec.AcceptWarnings = []string{spec.WarningRejections}
		c.Put(orders.Spec)
		require.Empty(t, c.found(t))

		c.traffic(2*time.Minute, false, invalid, steady)
		require.Equal(t, []string{rejectsAll}, c.found(t))
	})
}

func TestRepeatedWorkIsAChangeOnlyIfItIsRoutine(t *testing.T) {
	const day = int(24 * time.Hour / readInterval)
	for name, test := range map[string]struct {
		period func(i int) history.Period
		want   bool
	}{
		"everything is done twice": {func(int) history.Period { return history.Period{Bad: 5, Good: 5} }, true},
		"it is done twice a few times a day": {func(i int) history.Period {
			if i%(day/4) != 0 {
				return history.Period{}
			}
			return history.Period{Bad: 1, Good: 1}
		}, true},
		"a daily deploy retries a burst for five minutes": {func(i int) history.Period {
			if i%day < 10 {
				return history.Period{Bad: 5000, Good: 100}
			}
			return history.Period{Bad: 2, Good: 100}
		}, false},
		"traffic falls at night and stops at the weekend": {func(i int) history.Period {
			switch {
			case i/day >= 5:
				return history.Period{}
			case i%day > day/3:
				return history.Period{Bad: 50, Good: 1000}
			case i%20 == 0:
				return history.Period{Bad: 1}
			}
			return history.Period{Good: 1}
		}, false},
	} {
		require.Equal(t, test.want, findsRepeats(history.Series{ChannelIndex: 1}, 7*day, test.period), name)
	}
}

// findsRepeats reports whether the periods are a finding at any time.
func findsRepeats(series history.Series, periods int, period func(i int) history.Period) bool {
	m := repeats{tracks: map[history.Series]history.Track{}}
	var total history.Period
	for i := range periods {
		total.Bad += period(i).Bad
		total.Good += period(i).Good
		m.review(time.Time{}, map[history.Series]history.Period{series: total}, func(history.Series) bool { return true })
		if len(m.changed()) > 0 {
			return true
		}
	}
	return false
}

func TestRepeatsOfAQuietEmitterAreAChangeButAnOutageIsNot(t *testing.T) {
	series := history.Series{ChannelIndex: 1, EmitterIndex: 1}

	// Each event is received again when its lease ends, which is in a later period.
	everyHour := [120]history.Period{0: {Good: 1}, 2: {Bad: 1}}
	require.True(t, findsRepeats(series, 24*len(everyHour), func(i int) history.Period { return everyHour[i%len(everyHour)] }))

	require.False(t, findsRepeats(series, 1000, func(i int) history.Period {
		if i/100 == 1 {
			return history.Period{Bad: 50}
		}
		return history.Period{Good: 10}
	}))
}

func TestFailuresThatAreNotRetriedAreNotCalledRepeats(t *testing.T) {
	for class, want := range map[delivery.Class]int{
		delivery.ClassTransient:   1,
		delivery.ClassPermanent:   0,
		delivery.ClassPoison:      0,
		delivery.ClassRateLimited: 0,
	} {
		status := emit.Status{LastFailure: &delivery.Attempt{At: time.Unix(1, 0), Class: class, Reason: "failed"}}
		withThree(t, status, func(t *testing.T, c *three) {
			var track history.Track
			for range wasteRule.Periods {
				track.Add(wasteRule, c.Now(), history.Period{Bad: 1, Good: 1})
			}
			c.reports["n2"].Repeated = []repeated{{Series: c.Emitter("orders", "crm").EmitterRef, Track: track}}

			require.Len(t, c.status(t, false).Findings, want, class.String())
		})
	}
}

func TestARareSenderWithARevokedTokenIsNoticedOnABusyChannel(t *testing.T) {
	withThree(t, emit.Status{}, func(t *testing.T, c *three) {
		for range 3 {
			c.service.NoteRejection(Rejection{Channel: "orders", Reason: ReasonRevoked, Caller: "cron at 10.0.3.7"})
			c.traffic(10*time.Minute, true, nil, steady)
		}
		require.Equal(t, []string{changed}, c.found(t))

		c.traffic(15*time.Minute, true, nil, steady)
		require.Empty(t, c.found(t))
	})
}

func TestADailyProbeDoesNotHideTheTotalFailureOfAQuietChannel(t *testing.T) {
	withThree(t, emit.Status{}, func(t *testing.T, c *three) {
		day := func(accepts bool, r *Rejection) {
			c.service.NoteRejection(*forged)
			for range 6 {
				c.pass(4 * time.Hour)
				c.traffic(5*time.Second, accepts, r, 0)
				c.endPeriod(0)
			}
		}

		for range 14 {
			day(true, nil)
		}
		require.Empty(t, c.found(t))

		for range 3 {
			day(false, forged)
		}
		require.Equal(t, []string{changed}, c.found(t))
	})
}

func TestAcceptedRejectionsDoNotHideTheTotalFailureOfAQuietChannel(t *testing.T) {
	withThree(t, emit.Status{}, func(t *testing.T, c *three) {
		orders, _ := c.Machine.Channel("orders")
		orders.Spec.AcceptWarnings = []string{spec.WarningRejections}
		c.Put(orders.Spec)

		c.traffic(5*time.Minute, false, forged, 0)
		require.Equal(t, []string{changed}, c.found(t))
	})
}

func TestOneRejectionAmongManyThousandEventsIsNoChange(t *testing.T) {
	var track history.Track
	for range 100 {
		track.Add(lossRule, time.Time{}, history.Period{Bad: 1, Good: 100_000})
	}
	require.Zero(t, track.Run)
}

func TestStatusCountsRejectionsThatAreNoFindingForAnHour(t *testing.T) {
	withThree(t, emit.Status{}, func(t *testing.T, c *three) {
		for range 5 {
			c.service.NoteRejection(Rejection{Channel: "orders", Reason: "too-large", Authenticated: true})
			c.service.NoteRejection(*forged)
			c.service.NoteRejection(*forged)
		}

		require.Empty(t, c.found(t))

		c.pass(50 * time.Minute)
		status, err := c.service.Status(t.Context(), "", 1, func(string) bool { return false })
		require.NoError(t, err)
		require.Equal(t, "too-large", status.Rejections[0].Reason, "producers come first")
		require.EqualValues(t, 5, status.Rejections[0].Requests)
		require.Equal(t, 1, status.MoreRejections)

		c.pass(11 * time.Minute)
		require.Empty(t, c.status(t, false).Rejections)
	})
}
