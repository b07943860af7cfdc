package deadletter

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/calendar"
	"penstock/internal/delivery"
	"penstock/internal/limit/cores"
	"penstock/internal/spec"
	"penstock/internal/untrusted"
	"penstock/node/internal/testbed"
	"penstock/node/storage/logread"
)

// failing is a channel whose events all become dead letters.
type failing struct {
	*testbed.Bed
	catalog *Catalog
}

func newFailing(t testing.TB) failing {
	b := testbed.New(t)
	b.Put(spec.Channel{Name: "c", Semantics: spec.AtLeastOnce, Order: spec.OrderNone, Emitters: []spec.Emitter{{Name: "e", Kind: spec.KindStdout, Stdout: &spec.Stdout{}}}})
	b.Own(b.Emitter("c", "e"), "n1")
	return failing{b, NewCatalog(CatalogDeps{
		Machine:  b.Machine,
		Reader:   logread.New(b.Log, b.Machine, 1<<20),
		Cores:    cores.New(1),
		Attempts: func(context.Context, fsm.FailedDelivery) []Attempt { return nil },
	})}
}

// fail makes n dead letters, each with an outcome of its own.
func (f failing) fail(n int, eventType string, fingerprint delivery.Fingerprint) {
	e, events := f.Emitter("c", "e"), make([]event.Event, n)
	for i := range events {
		events[i] = event.Event{ID: "x", Source: "/s", Type: eventType, ServerID: true}
	}
	index, _ := f.Commit(f.RequestOf("c", events...))
	var outcomes []command.Outcome
	for i := range uint32(n) {
		seq := e.NextSeq + uint64(i)
		outcomes = append(outcomes, command.Outcome{
			First:       seq,
			Last:        seq,
			Kind:        delivery.Dead,
			Class:       delivery.ClassPermanent,
			Status:      422,
			Fingerprint: fingerprint,
			Positions:   []event.Position{{Index: index, Ordinal: i}},
		})
	}
	require.Equal(f.T, command.OK, f.Report(e, outcomes...))
}

func (f failing) selector(in apitype.Selector) Selector {
	s, err := ParseSelector(in, f.Now(), calendar.Calendar{})
	require.NoError(f.T, err)
	return s
}

func (f failing) groups() []apitype.Group { return f.groupsOf(Every("", "")) }

func (f failing) groupsOf(query Selector) (all []apitype.Group) {
	groups, err := f.catalog.Groups(f.T.Context(), query, f.Now())
	require.NoError(f.T, err)
	for _, g := range groups.All {
		all = append(all, g.For(true, query))
	}
	return all
}

func TestOneCauseIsOneGroupWhateverTheTypes(t *testing.T) {
	f := newFailing(t)
	f.fail(3, "order.paid", 1<<31)
	f.fail(2, "order.shipped", 1<<31)

	groups := f.groups()
	require.Len(t, groups, 1)
	require.EqualValues(t, 5, groups[0].Events)
	require.Empty(t, groups[0].Type)

	groups = f.groupsOf(f.selector(apitype.Selector{Type: "order.paid"}))
	require.Len(t, groups, 1)
	require.EqualValues(t, 3, groups[0].Events)
	require.Equal(t, "order.paid", groups[0].Type)
}

func TestALargeCauseHasItsGroupAfterThousandsOfRareOnes(t *testing.T) {
	const rare, common = maxCounted + 5, 50

	f := newFailing(t)
	for i := range delivery.Fingerprint(rare) {
		f.fail(1, "t", 1<<31|i)
	}
	f.fail(common, "t", 0)

	groups, err := f.catalog.Groups(t.Context(), Every("", ""), f.Now())
	require.NoError(t, err)
	require.Len(t, groups.All, maxShown+1)

	rest, largest := groups.All[0], groups.All[1]
	require.True(t, rest.Rest)
	require.EqualValues(t, rare+1-maxShown, rest.Events)
	require.EqualValues(t, rare+1-maxShown, rest.Causes)
	require.EqualValues(t, common, largest.Events)
}

func TestAGroupsExampleIsTheResponseThatItIsGroupedBy(t *testing.T) {
	f := newFailing(t)
	var attempts []Attempt
	for _, response := range []string{"cannot parse", "card declined", "no address"} {
		attempts = append(attempts, Attempt{At: f.Now(), Status: 422, Response: untrusted.Stored([]byte(response))})
	}
	f.catalog.deps.Attempts = func(context.Context, fsm.FailedDelivery) []Attempt { return attempts }

	d := fsm.FailedDelivery{EmitterRef: f.Emitter("c", "e").EmitterRef, Class: delivery.ClassPermanent, Status: 422}
	d.Fingerprint = delivery.FingerprintOf(f.Machine.IDKey(d.ChannelIndex), delivery.Attempt{Class: d.Class, Status: 422, Body: attempts[1].Response})
	require.Equal(t, "card declined", f.catalog.responseTo(t.Context(), &d).For(true))
}

func TestRareCausesAreOneGroupAndTheCountsAddUp(t *testing.T) {
	const rare, common = maxShown + 10, 50

	f := newFailing(t)
	for i := range delivery.Fingerprint(rare) {
		f.fail(1, "rare", 1<<31|i)
	}
	f.Advance(10 * time.Minute)
	f.fail(common, "common", 0)

	groups, sum := f.groups(), uint64(0)
	for _, g := range groups {
		sum += g.Events
	}
	require.EqualValues(t, rare+common, sum)
	require.Len(t, groups, maxShown+1)

	require.Equal(t, "010201a6", groups[0].Fingerprint)
	require.Equal(t, uint32(common), groups[0].LastHour[hourSteps-1])

	// The common cause takes one of the groups that are shown, which leaves 11 rare causes without one.
	require.Equal(t, "other causes", groups[1].Reason)
	require.Empty(t, groups[1].Fingerprint)
	require.Nil(t, groups[1].Selector, "no selector can leave out the other groups")
	require.Equal(t, uint64(11), groups[1].Events)
	require.Zero(t, groups[1].LastHour[hourSteps-1])
}

func TestAGroupsSelectorChoosesWhatTheQueryCountedForIt(t *testing.T) {
	for name, query := range map[string]apitype.Selector{
		"all":         {},
		"age":         {Since: "30m"},
		"prefix":      {Type: "order.*"},
		"fingerprint": {Fingerprint: "80000001"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFailing(t)
			fail := func(n int, eventType string, cause delivery.Fingerprint) {
				f.fail(n, eventType, 1<<31|cause)
				f.Advance(time.Second)
			}

			fail(5, "order.paid", 1)
			f.Advance(time.Hour)
			fail(5, "order.paid", 1)
			fail(4, "order.*", 1)
			fail(3, "order."+strings.Repeat("x", maxType), 1)
			for i := range delivery.Fingerprint(maxShown + 5) {
				fail(1, "order.rare", 2+i)
				fail(1, "refund.rare", 2+i)
				fail(1, "order.paid", 1)
			}

			groups := f.groupsOf(f.selector(query))
			require.NotEmpty(t, groups)
			fail(1, "order.paid", 1)
			f.Advance(time.Hour)

			for _, g := range groups {
				if g.Fingerprint == "" {
					continue
				}
				plan, err := f.catalog.PlanDiscard(t.Context(), f.selector(*g.Selector))
				require.NoError(t, err)
				require.Equal(t, g.Events, plan.Counts.Selected, "%+v", g.Selector)
			}
		})
	}
}

func TestPagesInBothOrdersShowEachSelectedLetterOnce(t *testing.T) {
	f := newFailing(t)
	for range 4 {
		f.fail(3, "order.paid", 0)
		f.fail(2, "refund", 0)
	}

	for _, newest := range []bool{false, true} {
		want := []uint64{4, 5, 9, 10, 14, 15, 19, 20}
		if newest {
			want = []uint64{20, 19, 15, 14, 10, 9, 5, 4}
		}

		for limit := 1; limit < 10; limit++ {
			var got []uint64
			for q, more := (PageQuery{Selector: f.selector(apitype.Selector{Type: "refund"}), Limit: limit, Newest: newest}), true; more; {
				page, follows, err := f.catalog.Page(t.Context(), q)
				require.NoError(t, err)
				require.NotEmpty(t, page)
				for _, d := range page {
					require.True(t, f.Machine.FindLetter(d.ID).Open)
					got, q.After = append(got, d.Seq), fsm.LetterCursor{ChannelIndex: d.ChannelIndex, EmitterIndex: d.EmitterIndex, Seq: d.Seq}
				}
				more = follows
			}
			require.Equal(t, want, got, "pages of %d", limit)
		}
	}
}

func TestATypeBeyondTheCatalogsLimitCanStillBeSelected(t *testing.T) {
	f := newFailing(t)
	for i := range maxTypes {
		f.fail(1, fmt.Sprint("type", i), 0)
	}
	f.fail(2, "late", 0)
	require.EqualValues(t, 2, f.groupsOf(f.selector(apitype.Selector{Type: "late"}))[0].Events)
	doomed, err := f.catalog.PlanDiscard(t.Context(), f.selector(apitype.Selector{Type: "late"}))
	require.NoError(t, err)
	require.EqualValues(t, 2, doomed.Counts.Selected)
}

func TestASelectorNamesItsBadField(t *testing.T) {
	for field, in := range map[string]apitype.Selector{
		"state": {State: "lost"}, "type": {Type: "*.paid"}, "error": {Error: "42"}, "fingerprint": {Fingerprint: "00000000"},
		"since": {Since: "-1s"}, "until": {Until: "9999-01-01T00:00:00Z"},
	} {
		_, err := ParseSelector(in, time.Now(), calendar.Calendar{})
		require.ErrorContains(t, err, field+" ")
	}
}

func BenchmarkGroupsOf200000DeadLetters(b *testing.B) {
	f := newFailing(b)
	for i := range delivery.Fingerprint(200) {
		f.fail(1000, "order.paid", 1<<31|i%3)
	}
	f.groups()
	for b.Loop() {
		_, err := f.catalog.Groups(b.Context(), Every("", ""), f.Now())
		require.NoError(b, err)
	}
}
