package spec

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestADelayIsAtMostThirtyDaysAndDeliverAtNeedsSingleEventsWithoutOrder(t *testing.T) {
	for _, c := range []struct {
		order   Order
		emitter Emitter
		want    string
	}{
		{OrderKey, Emitter{Delay: Duration(MaxDelay), Batch: Batch{Events: 10}}, ""},
		{OrderNone, Emitter{DeliverAt: "data.at"}, ""},
		{OrderNone, Emitter{Delay: Duration(MaxDelay) + 1}, "emitters[e].delay"},
		{OrderKey, Emitter{DeliverAt: "data.at"}, "needs order: none"},
		{OrderNone, Emitter{DeliverAt: "data.at", Batch: Batch{Events: 2}}, "needs batch.events: 1"},
		{OrderNone, Emitter{DeliverAt: "data.at", Delay: 1}, "cannot be used with delay"},
	} {
		c.emitter.Name, c.emitter.Kind = "e", KindStdout
		channel := Channel{Name: "c", Semantics: AtLeastOnce, Order: c.order, Emitters: []Emitter{c.emitter}}
		channel.ApplyDefaults()

		if c.want == "" {
			require.NoError(t, channel.Validate())
		} else {
			require.ErrorContains(t, channel.Validate(), c.want)
		}
	}
}

func TestExpireAfterIsAtLeastASecondAndOutlastsAnOpenBatch(t *testing.T) {
	validate := func(expireAfter time.Duration, batch Batch) error {
		e := Emitter{Name: "e", Kind: KindStdout, ExpireAfter: Duration(expireAfter), Batch: batch}
		channel := Channel{Name: "c", Semantics: AtLeastOnce, Order: OrderNone, Emitters: []Emitter{e}}
		channel.ApplyDefaults()
		return channel.Validate()
	}
	lingering := Batch{Events: 10, Linger: Duration(5 * time.Second)}

	require.NoError(t, validate(time.Second, Batch{}))
	require.NoError(t, validate(6*time.Second, lingering))
	require.ErrorContains(t, validate(time.Millisecond, Batch{}), "emitters[e].expire_after")
	require.ErrorContains(t, validate(5*time.Second, lingering), "longer than batch.linger (5s)")
}

func TestADurationMayBeginWithDays(t *testing.T) {
	for text, want := range map[string]string{"7d": "168h", "1d12h": "36h", "0.5d": "12h"} {
		d, err := ParseDuration(text)
		require.NoError(t, err)
		require.Equal(t, want, d.String())
	}

	for _, text := range []string{"d", "-1d", "1d-1h", "1d5", "1h1d", "1day", "999999d"} {
		_, err := ParseDuration(text)
		require.Error(t, err, text)
	}
}
