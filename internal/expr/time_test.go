package expr

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/internal/spec"
)

func TestDeliverAtGivesATimeOrFailsAndIsNeverShortened(t *testing.T) {
	committed := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	for _, c := range []struct{ expression, data, want, failure string }{
		{`timestamp(data.at) - duration("1h")`, `{"at":"2027-01-05T14:00:00Z"}`, "2027-01-05T13:00:00Z", ""},
		{`data.at`, `{"at":"2027-01-05T14:00:00+02:00"}`, "2027-01-05T12:00:00Z", ""},
		{`data.at`, `{"at":"2027-01-31T00:00:00Z"}`, "2027-01-31T00:00:00Z", ""},
		{`data.at`, `{"at":null}`, "0001-01-01T00:00:00Z", ""},
		{`has(data.at) ? data.at : null`, `{}`, "0001-01-01T00:00:00Z", ""},
		{`has(data.at) ? timestamp(data.at) : null`, `{}`, "0001-01-01T00:00:00Z", ""},
		{`data.at`, `{"at":"2027-01-31T00:00:01Z"}`, "", "more than 30 days ahead"},
		{`data.at`, `{"at":"9999-01-01T00:00:00Z"}`, "", "more than 30 days ahead"},
		{`data.at`, `{"at":"secret"}`, "", "not a time in RFC 3339"},
		{`data.at`, `{"at":1800000000}`, "", "want a timestamp"},
		{`data.at`, `{}`, "", "deliver_at: 1:"},
		{`duration("1h")`, `{}`, "", "does not compile"},
	} {
		in := NewInput(event.Event{DataKind: event.DataJSON, Data: []byte(c.data)}).CommittedAt(committed.UnixNano())
		out, err := NewTransform(spec.Transform{DeliverAt: c.expression}).Apply(in)

		if c.failure != "" {
			require.ErrorContains(t, err, c.failure, c)
			require.NotContains(t, err.Error(), "secret")
			continue
		}

		require.NoError(t, err, c)
		require.Equal(t, c.want, out.DeliverAt.UTC().Format(time.RFC3339), c)
	}
}
