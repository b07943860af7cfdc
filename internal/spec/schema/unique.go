package schema

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"math/big"
	"slices"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"github.com/santhosh-tekuri/jsonschema/v6/kind"
)

// uniqueItems replaces the library's keyword. A producer can make the library's hashes collide, and the
// library then compares every pair of items without calling the meter.
type uniqueItems struct{ meter *meter }

func (u uniqueItems) Validate(ctx *jsonschema.ValidatorContext, value any) {
	items, _ := value.([]any)
	seen := map[string]int{}
	for i, item := range items {
		h := sha256.New()
		u.write(h, item)
		sum := string(h.Sum(nil))
		if first, ok := seen[sum]; ok {
			ctx.AddError(&kind.UniqueItems{Duplicates: [2]int{first, i}})
			return
		}
		seen[sum] = i
	}
}

// write gives two values the same bytes if and only if they are equal in JSON Schema, where 1 equals 1.0.
func (u uniqueItems) write(w io.Writer, value any) {
	u.meter.spend(1)
	switch v := value.(type) {
	case []any:
		fmt.Fprintf(w, "[%d,", len(v))
		for _, item := range v {
			u.write(w, item)
		}
	case map[string]any:
		fmt.Fprintf(w, "{%d,", len(v))
		for _, name := range slices.Sorted(maps.Keys(v)) {
			u.write(w, name)
			u.write(w, v[name])
		}
	case json.Number:
		n, _ := new(big.Rat).SetString(string(v)) // DecodeJSON has checked it
		fmt.Fprintf(w, "%v,", n)
	default:
		fmt.Fprintf(w, "%#v,", v)
	}
}
