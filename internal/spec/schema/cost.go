package schema

import (
	"fmt"
	"net/url"
	"strconv"
	"strings"
)

// schemasCost is the memory that all schemas of one spec may take together. The other costs are upper estimates in bytes,
// and each is charged before the work is done. The costs of patterns are in package pattern.
const (
	schemasCost = 32 << 20

	subschemaCost = 2048
	tableRowCost  = 8 // per distinct $ref and subschema; it stands for time rather than memory
	valueCost     = 64
	pathCost      = 4 // per byte of a value's path, which the library copies into every subschema
)

var errSchemasCost = fmt.Errorf("all schemas of the channel together need more than %dMiB of memory; use fewer or simpler patterns, subschemas and references, or shorter keys",
	schemasCost>>20)

// Budget is the memory that is left for the schemas of one channel. It is not safe for concurrent use.
type Budget struct{ left int }

// NewBudget returns a channel's full budget.
func NewBudget() *Budget { return &Budget{schemasCost} }

// Exceeded reports whether a schema has overdrawn the budget, after which no other fits.
func (b *Budget) Exceeded() bool { return b.left < 0 }

// spend charges a cost in bytes, and reports whether it fits.
func (b *Budget) spend(cost int) bool {
	b.left -= cost
	return !b.Exceeded()
}

// schemaCharge charges one decoded schema, without its patterns.
//
// The library handles the target of a $ref as a schema of its own, unless it has already met it under a keyword. It then
// checks the target against the metaschema again, and copies its table of all subschemas. To be independent of the
// keywords of each draft, every value counts as such a target if its key is the last part of any $ref.
type schemaCharge struct {
	*Budget
	refs       map[string]bool
	targetKeys map[string]bool
	subschemas int
}

// spendSchema charges for a decoded schema, and reports whether it fits.
func (b *Budget) spendSchema(doc any) bool {
	c := &schemaCharge{Budget: b, refs: map[string]bool{}, targetKeys: map[string]bool{}}
	c.findRefs(doc)
	c.spendValue(doc, 0, 1)
	return b.spend(tableRowCost * len(c.refs) * c.subschemas)
}

func (c *schemaCharge) findRefs(doc any) {
	switch v := doc.(type) {
	case []any:
		for _, x := range v {
			c.findRefs(x)
		}
	case map[string]any:
		for key, x := range v {
			c.findRefs(x)
			if ref, ok := x.(string); ok && (key == "$ref" || key == "$dynamicRef" || key == "$recursiveRef") {
				c.addRef(ref)
			}
		}
	}
}

// pointerEscapes are those of a JSON Pointer (RFC 6901).
var pointerEscapes = strings.NewReplacer("~1", "/", "~0", "~")

func (c *schemaCharge) addRef(ref string) {
	c.refs[ref] = true
	_, fragment, _ := strings.Cut(ref, "#")
	pointer, _ := url.PathUnescape(fragment) // the library rejects a bad escape
	key := pointerEscapes.Replace(pointer[strings.LastIndex(pointer, "/")+1:])
	c.targetKeys[key] = true
	if index, err := strconv.Atoi(key); err == nil { // 01 is an index too
		c.targetKeys[strconv.Itoa(index)] = true
	}
}

// spendValue charges for doc and everything nested in it. path is the length of doc's path, and visits is how often the
// library may check it.
func (c *schemaCharge) spendValue(doc any, path, visits int) {
	spendChild := func(key string, x any, step int) {
		if c.targetKeys[key] {
			c.spendValue(x, path+step, visits+1)
		} else {
			c.spendValue(x, path+step, visits)
		}
	}

	switch v := doc.(type) {
	case []any:
		for i, x := range v {
			spendChild(strconv.Itoa(i), x, len("/000"))
		}
	case map[string]any:
		// An id adds to the path, because every reference below it is resolved against it.
		for _, key := range [...]string{"$id", "id"} {
			id, _ := v[key].(string)
			path += len(id)
		}
		for key, x := range v {
			spendChild(key, x, 1+len(key))
		}
	case bool:
	default:
		c.spend(visits * (valueCost + pathCost*path))
		return
	}

	c.subschemas++
	c.spend(visits * (subschemaCost + pathCost*path))
}
