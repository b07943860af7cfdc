package postgres

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// textFormat fixes the text form of values, whatever a server's defaults are. The stream and the snapshot write values
// under these settings, and the apply sink reads them under the same.
var textFormat = map[string]string{
	"DateStyle":          "ISO",
	"IntervalStyle":      "iso_8601",
	"TimeZone":           "UTC",
	"extra_float_digits": "3",
	"bytea_output":       "hex",
	"lc_monetary":        "C",
}

// setTextFormat is a statement that applies textFormat until the end of its transaction. Being a query, it takes the
// transaction's snapshot.
var setTextFormat = func() string {
	var calls []string
	for _, name := range slices.Sorted(maps.Keys(textFormat)) {
		calls = append(calls, fmt.Sprintf("set_config('%s', '%s', true)", name, textFormat[name]))
	}
	return "SELECT " + strings.Join(calls, ", ")
}()
