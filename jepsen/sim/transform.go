package main

import (
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"penstock/jepsen/check"
)

// removable are the fields of a payload that a transform may leave out, sorted. A destination needs the others.
var removable = []string{"amount", "pad"}

// drawTransform returns a random transform, which is never the zero value.
func drawTransform(d dice) check.Transform {
	return check.Transform{LeavesOut: pick(d, removable, removable[:1], removable[1:]), Strict: d.oneIn(2)}
}

func expressionOf(t check.Transform) string {
	result := fmt.Sprintf(`data.without("/%s")`, strings.Join(t.LeavesOut, `", "/`))
	if t.Strict { // the comparison fails for every garbled event
		return fmt.Sprintf("data.amount >= 0 ? %s : null", result)
	}
	return result
}

// lacking returns the removable fields that the data of a payload does not have.
func lacking(data []byte) (fields []string) {
	var members map[string]json.RawMessage
	must(json.Unmarshal(data, &members))

	for _, name := range removable {
		if members[name] == nil {
			fields = append(fields, name)
		}
	}
	return fields
}

// mixesGarbled reports whether garbled events share the emitter's batches with others.
func mixesGarbled(c channel, e emitter) bool { return e.Kind != "file" && c.Garbled && e.Batch > 1 }

// transformable prefers the emitters whose batches can have an event for which a transform fails. The check of files
// demands the same bytes for each file, so those get no transform.
func transformable(p plan) []string {
	all := p.emitters(func(_ channel, e emitter) bool { return e.Kind != "file" })
	for range 4 {
		all = append(all, p.emitters(mixesGarbled)...)
	}
	return all
}

// retransform applies a transform that fails for garbled events, and later fixes or removes it. Without the fix, a batch
// that had its verdicts before could block its keys for ever.
func retransform(a *action) {
	c, _ := a.channel()
	if !a.begin("spec " + c.Name) {
		return
	}
	defer a.end("spec " + c.Name)

	broken, fixed := drawTransform(a.dice), drawTransform(a.dice)
	broken.Strict = true
	fixed.Strict = false
	if a.oneIn(3) {
		fixed = check.Transform{}
	}

	a.applySpec(func(c *channel, i int) { c.Emitters[i].Transform = broken })
	time.Sleep(a.For)
	a.applySpec(func(c *channel, i int) { c.Emitters[i].Transform = fixed })
}
