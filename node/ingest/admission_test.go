package ingest

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
)

func TestTwentyCallersTogetherLockNoSmallRequestOut(t *testing.T) {
	a := newAdmission()
	a.resize(4096, 64<<20)
	for _, caller := range strings.Split("abcdefghijklmnopqrst", "") {
		for held, ok := a.Enter(caller); ok; held, ok = a.Enter(caller) {
			for held.bytes < 4<<20 && held.Resize(held.bytes+4<<10) {
			}
		}
	}
	held, ok := a.Enter("honest")
	require.True(t, ok)
	require.True(t, held.Resize(64<<10))
}

func TestAdmissionForgetsACallerAfterItsLastRequest(t *testing.T) {
	a := newAdmission()
	a.resize(100, 1<<20)
	first, _ := a.Enter("caller")
	second, _ := a.Enter("caller")
	require.True(t, first.Resize(100))
	first.Leave()
	second.Leave()
	require.Empty(t, a.mu.usages)
}

func TestARequestEntersOnlyWithinTheLimitItsQuotaAndTheReserve(t *testing.T) {
	// Of 64 requests, one caller may run 7/8, which is 56. The last two are reserved for callers that run none yet.
	for _, c := range []struct {
		others, own int
		enters      bool
	}{{63, 0, true}, {64, 0, false}, {0, 55, true}, {0, 56, false}, {60, 1, true}, {61, 1, false}} {
		a := newAdmission()
		a.resize(64, 0)

		for i := range c.own + c.others {
			caller := "own"
			if i >= c.own {
				caller = strings.Repeat("x", i+1)
			}
			_, ok := a.Enter(caller)
			require.True(t, ok)
		}

		_, ok := a.Enter("own")
		require.Equal(t, c.enters, ok, "%+v", c)
	}
}

func TestABodyGrowsOnlyWithinTheLimitItsQuotaAndTheReserve(t *testing.T) {
	const limit, reserve = 32 << 20, 1 << 20
	for _, c := range []struct{ others, own, most int64 }{
		{limit - 10, 0, 10},
		{limit - reserve, 0, smallBody},
		{1, 0, limit - reserve - 1},
		{0, 1, limit/8*7 - 1},
		{limit - reserve, 1, smallBody - 1},
	} {
		a := newAdmission()
		a.resize(100, limit)
		others, _ := a.Enter("other")
		own, _ := a.Enter("own")
		r, _ := a.Enter("own")
		require.True(t, others.Resize(c.others))
		require.True(t, own.Resize(c.own))
		require.False(t, r.Resize(c.most+1), "%+v", c)
		require.True(t, r.Resize(c.most), "%+v", c)

		r.Leave()
		r, _ = a.Enter("own")
		require.True(t, r.Resize(c.most), "a request that has left takes no capacity: %+v", c)
		a.resize(100, 1)
		require.True(t, r.Resize(c.most), "a lower limit lets a body stay and shrink")
		require.True(t, r.Resize(c.most-1), "a lower limit lets a body stay and shrink")
	}
}

func TestEventsOfAPaddedBodyDoNotPointIntoTheBufferThatIsGivenBack(t *testing.T) {
	a := newAdmission()
	a.resize(10, 64<<20)
	r, _ := a.Enter("eve")
	defer r.Leave()

	buffer, err := r.Body(t.Context(), nil).Grow(nil, 1<<20)
	require.NoError(t, err)
	buffer = append(buffer, "ab"...)
	events := []event.Event{{Data: buffer[:1]}, {Data: buffer[1:]}}

	charged, ok := r.keep(t.Context(), events)
	require.True(t, ok)

	copy(buffer, "xx") // as the next request would
	require.Equal(t, "ab", string(events[0].Data)+string(events[1].Data))

	require.Greater(t, charged, int64(1<<20/8), "the padding counts for the quota")
	_, counted := a.Load()
	require.Equal(t, bytesOf(events), counted)
}

func TestACallerIsChargedForEveryByteThatItSent(t *testing.T) {
	a := newAdmission()
	a.resize(10, 1<<20)
	r, _ := a.Enter("eve")
	defer r.Leave()
	_, err := io.ReadAll(r.Body(t.Context(), strings.NewReader(strings.Repeat(" ", 5000))))
	require.NoError(t, err)
	charged, _ := r.keep(t.Context(), nil)
	require.EqualValues(t, 5000, charged)
}

func TestAParserGetsNoBufferBeyondTheLimit(t *testing.T) {
	a := newAdmission()
	a.resize(10, 1000)
	other, _ := a.Enter("other")
	require.True(t, other.Resize(400))
	r, _ := a.Enter("own")
	require.False(t, a.Crowded())

	body := r.Body(t.Context(), nil)
	buffer, err := body.Grow(nil, 300)
	require.NoError(t, err)
	buffer, err = body.Grow(buffer, 600)
	require.NoError(t, err, "the old buffer no longer counts")

	_, err = body.Grow(buffer, 601)
	require.ErrorIs(t, err, ErrNoCapacity)
	require.True(t, a.Crowded())
}

func TestShortLinesNeedCapacityBeforeTheyBecomeEvents(t *testing.T) {
	a := newAdmission()
	a.resize(100, 1<<20)
	other, _ := a.Enter("other")
	require.True(t, other.Resize(1))

	parse := func(lines int) (Reservation, error) {
		r, _ := a.Enter("shipper")
		body := r.Body(t.Context(), strings.NewReader(strings.Repeat("x\n", lines)))
		_, err := event.ParseHTTP(http.Header{"Content-Type": {"text/plain"}}, body, event.Limits{}, event.Defaults{Source: "/s", Type: "t"}, NewID)
		return r, err
	}

	r, err := parse(event.DefaultEvents)
	require.ErrorIs(t, err, ErrNoCapacity)
	r.Leave()

	r, err = parse(2000)
	require.NoError(t, err)
	require.Greater(t, r.bytes, int64(100<<10))
	require.EqualValues(t, 4000, r.bodyBytes())
}
