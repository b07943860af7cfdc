package expr

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/internal/spec"
)

func TestATrialNamesAFieldThatNoEventHas(t *testing.T) {
	for expression, want := range map[string]string{
		`data.cent > 1`:                           "data.cent",
		`data.cents > 1 || data.ordr.id == 1`:     "data.ordr",
		`data.cents < 0 && data.order["a-b"]`:     `data.order["a-b"]`,
		`data.items.length > 0`:                   "data.items.length",
		`has(data.cent)`:                          "data.cent",
		`event.headers.tier == "2"`:               "event.headers.tier",
		`event.extensions.tenant == "a"`:          "event.extensions.tenant",
		`data.order.id == 7`:                      "",
		`data.items.exists(i, i.sku == "x")`:      "",
		`data.items[0].sku == "x"`:                "",
		`!has(data.kind) || data.kind != "test"`:  "",
		`event.type == "t" && data[event.id] > 1`: "",
	} {
		trial, err := NewTrial(spec.Selection{Filter: expression})
		require.NoError(t, err, expression)
		for _, data := range []string{`{"cents":5,"items":[{"sku":"a"}]}`, `{"order":{"id":1}}`} {
			trial.Add(NewInput(event.Event{Type: "t", DataContentType: "application/json", DataKind: event.DataJSON, Data: []byte(data)}))
		}

		require.Equal(t, want, trial.MissingField(), expression)
	}
}
