package main

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"penstock/jepsen/check"
	"penstock/jepsen/history"
)

// channel is one channel of a plan, with the events that it gets.
type channel struct {
	Name             string
	Semantics, Order string
	Skip             bool // on_key_failure
	Emitters         []emitter

	Rate            float64 // events a second
	Batch           int     // the most events in one request
	Inbound, Source bool    // how events arrive, instead of or besides plain requests
	Library         bool    // one of its writers uses the Go producer
	// One event in TroubleOneIn has one of Troubles, and one in thirty is invalid or garbled.
	TroubleOneIn     int
	Troubles         []history.Trouble
	Invalid, Garbled bool
}

// emitter is one emitter of a channel. Its name begins with the channel's.
type emitter struct {
	Name, Kind         string
	Batch, Concurrency int
	Budget             check.Budget
	Joins, Limited     bool   // Limited gives it a rate
	Structured         bool   // webhook.mode
	FailsInBody        bool   // its destination always responds with 200, and reports failures in the body
	Label              string // names this version of a webhook's settings in a header and in the URL; not with FailsInBody
	Transform          check.Transform
	check.Timing
	selection
}

type selection struct {
	Types, Tenants []string
	Draining       bool
	Lenient        bool // the filter for Tenants works for garbled events too
}

const (
	invalidType    = "unknown"
	attemptTimeout = 2 * time.Second
	inboundSecret  = "PENSTOCK_SECRET_SIM"
)

var (
	types   = []string{"order.placed", "order.paid", "refund"}
	tenants = []string{"acme", "globex", "initech"}
)

func drawChannel(d dice, name string, troubled bool) channel {
	c := channel{
		Name:      name,
		Semantics: pick(d, "at-least-once", "at-least-once", "at-least-once", "exactly-once", "at-most-once"),
		Order:     pick(d, "none", "none", "key", "key", "total"),
		Skip:      d.oneIn(2),
		Rate:      pick[float64](d, 2, 4, 4, 10, 10, 40),
		Batch:     pick(d, 1, 4, 10),
		Inbound:   d.oneIn(8),
		Source:    d.oneIn(4),
		Invalid:   d.oneIn(3),
		Garbled:   d.oneIn(4),
	}

	c.TroubleOneIn = 20
	switch {
	case troubled && d.oneIn(2):
		// Choose settings under which retries pile up.
		c.Troubles = []history.Trouble{pick(d, history.Failing, history.Failing, history.Rejected)}
		c.TroubleOneIn = pick(d, 6, 20)
		c.Rate = pick[float64](d, 10, 40, 40)
		c.Order = pick(d, "none", "none", "key")
	case troubled || !d.oneIn(3):
		c.Troubles = some(d, 3, history.Rejected, history.Failing, history.Failing, history.Hanging, history.Limited, history.NoResponse, history.Unwritable)
	}
	if c.Rate > 10 {
		c.Batch, c.Inbound = 20, false // each request takes a block of the log
	}

	for i := range pick(d, 1, 1, 2, 2, 3) {
		c.Emitters = append(c.Emitters, c.drawEmitter(d, fmt.Sprint(name, i+1)))
	}

	// Make garbled events share batches with other events.
	if e := &c.Emitters[0]; c.Garbled && e.Kind == "webhook" && c.Rate >= 10 {
		e.Batch = 50
	}

	c.Library = !c.Inbound && d.oneIn(2)
	return c
}

func (c channel) drawEmitter(d dice, name string) emitter {
	e := emitter{
		Name:        name,
		Kind:        pick(d, "webhook", "webhook", "webhook", "webhook", "plugin", "plugin", "file"),
		Batch:       pick(d, 1, 1, 1, 5, 50),
		Concurrency: pick(d, 1, 4, 16, 16),
		Limited:     d.oneIn(12),
		Budget:      pick(d, check.FourAttempts, check.FourAttempts, check.Days, check.Days, check.Seconds),
		selection:   drawSelection(d),
	}
	if d.oneIn(3) { // most users keep the defaults
		e = emitter{Name: name, Kind: "webhook", Batch: 1, Concurrency: 16, Budget: check.Days}
	}

	e.Joins = e.Kind == "plugin" && d.oneIn(2)
	e.Structured = e.Kind == "webhook" && e.Concurrency == 4
	e.FailsInBody = e.Kind == "webhook" && d.oneIn(3)
	if c.Order == "total" {
		e.Concurrency = 1
	}
	if e.Kind == "file" {
		e.Batch = 50
		e.Budget = check.Days
		e.Limited = false
	} else if d.oneIn(4) {
		e.Transform = drawTransform(d)
	}
	return e
}

func drawSelection(d dice) (s selection) {
	if d.oneIn(5) {
		s.Types = types[d.IntN(2):][:2]
	}
	if d.oneIn(3) {
		s.Tenants = tenants[d.IntN(2):][:1+d.IntN(2)]
	}
	return s
}

// drawTrait confines troubles to a few keys, so that the checks can verify that the other keys are unaffected.
func (c channel) drawTrait(writer string) func(*rand.Rand) history.Trait {
	return func(r *rand.Rand) history.Trait {
		d := dice{r}
		t := history.Trait{
			Key:     fmt.Sprint(writer, ".", d.IntN(8)),
			Type:    pick(d, types...),
			Tenant:  pick(d, tenants...),
			Invalid: c.Invalid && d.oneIn(30),
			Garbled: c.Garbled && d.oneIn(30),
		}

		if t.Invalid {
			t.Type = invalidType
		}
		if len(c.Troubles) > 0 && d.oneIn(c.TroubleOneIn) {
			t.Key = fmt.Sprint(writer, ".troubled", d.IntN(20))
			t.Trouble = pick(d, c.Troubles...)
		} else if len(c.Troubles) > 0 && d.oneIn(20) {
			t.Key = fmt.Sprint(writer, ".troubled", d.IntN(20))
		}
		return t
	}
}

// every returns the time in which the channel gets n events.
func (c channel) every(n float64) time.Duration {
	return time.Duration(n / c.Rate * float64(time.Second))
}

func (c channel) parks() bool { return c.Order != "none" && !c.Skip }

func (c channel) String() string {
	text := fmt.Sprintf("channel %s: %s, order %s%s, %g events/s in up to %d, troubles %v%s\n", c.Name, c.Semantics, c.Order, flags(" with skip", c.Skip),
		c.Rate, c.Batch, c.Troubles, flags(", inbound", c.Inbound, ", source", c.Source, ", library", c.Library, ", invalid", c.Invalid, ", garbled", c.Garbled))
	for _, e := range c.Emitters {
		text += fmt.Sprintf("  %s: %s, batch %d, concurrency %d, retries for %s, types %v, tenants %v, transform %v%s\n", e.Name, e.Kind, e.Batch, e.Concurrency,
			[]string{"four attempts", "days", "seconds"}[e.Budget], e.Types, e.Tenants, e.Transform, flags(", joins", e.Joins, ", rate", e.Limited, ", structured", e.Structured,
				", fails in the body", e.FailsInBody,
				fmt.Sprintf(", timing %+v", e.Timing), e.Delays() || e.ExpireAfter > 0))
	}
	return text
}

type object = map[string]any

func (c channel) spec(p plan) []byte {
	s := object{
		"name":       c.Name,
		"semantics":  c.Semantics,
		"order":      c.Order,
		"types":      types,
		"on_invalid": "poison",
		"dedup":      object{"window": "168h"},
		"retention":  object{"keep": p.keep().String()},
	}

	if c.Order != "none" && c.Skip {
		s["on_key_failure"] = "skip"
	}
	if c.Inbound {
		s["source"] = "/jepsen/" + c.Name + ".inbound"
		s["inbound"] = object{
			"scheme":  "hmac",
			"secrets": []string{"${env:" + inboundSecret + "}"},
			"hmac":    object{"header": "X-Signature"},
			"id":      object{"header": "X-Id"},
			"key":     object{"header": "X-Key"}, // with a field, no emitter could gain a transform
		}
		s["type_from"] = "/type"
	}
	if c.Source {
		s["sources"] = []object{{"name": c.Name + "-source", "plugin": object{"name": "sim"}}}
	}

	var emitters []object
	for _, e := range c.Emitters {
		emitters = append(emitters, e.spec())
	}
	s["emitters"] = emitters
	b, _ := json.Marshal(s) // its types cannot fail
	return b
}

func (p plan) keep() time.Duration {
	if p.Keep {
		return time.Hour
	}
	return 0
}

func (e emitter) spec() object {
	s := object{
		"name":        e.Name,
		"kind":        e.Kind,
		"concurrency": e.Concurrency,
		"draining":    e.Draining,
		"batch":       object{"events": e.Batch, "linger": e.linger().String()},
	}

	switch e.Kind {
	case "webhook":
		s["webhook"] = e.webhookSpec()
	case "plugin":
		s["plugin"] = object{"name": "sim", "timeout": attemptTimeout.String(), "config": object{"joins": e.Joins}}
	case "file":
		s["file"] = object{"directory": filesDir + "/" + e.Name}
	}

	backoff := object{"min": "200ms", "max": e.backoffMax().String()}
	switch e.Budget {
	case check.FourAttempts:
		s["retry"] = object{"ttl": "1h", "max_attempts": 4, "backoff": backoff}
	case check.Seconds:
		s["retry"] = object{"ttl": check.ShortTTL.String(), "backoff": backoff}
	}

	if e.Limited {
		s["rate"] = "50/s"
	}
	if e.Transform.LeavesOut != nil {
		s["transform"] = expressionOf(e.Transform)
	}
	addTiming(s, e.Timing)
	if e.Types != nil {
		s["types"] = e.Types
	}
	if e.Tenants != nil && e.Lenient {
		s["filter"] = fmt.Sprintf(`data.tenant in ["%s"]`, strings.Join(e.Tenants, `", "`))
	} else if e.Tenants != nil { // the condition comes first, so that the filter fails for every garbled event
		s["filter"] = fmt.Sprintf(`data.amount > 0 ? data.tenant in ["%s"] : false`, strings.Join(e.Tenants, `", "`))
	}
	return s
}

// These expressions give the same classes, one from the status and the other from the code in the body.
const (
	classifyByStatus = `response.status == 422 ? "poison" : null`
	classifyByBody   = `response.body.ok ? "success" :
		{400: "permanent", 422: "poison", 429: "rate-limited"}[?response.body.code].orValue("transient")`
)

func (e emitter) webhookSpec() object {
	addr := destinationAddr
	if strings.HasPrefix(e.Name, progressChannel) {
		addr = progressAddr
	}

	url := "http://" + addr + "/d/" + e.Name
	webhook := object{"url": url, "timeout": attemptTimeout.String(), "classify": classifyByStatus}
	if e.FailsInBody {
		webhook["url"] = url + "?" + failsInBodyParameter
		webhook["classify"] = classifyByBody
	}
	if e.Label != "" {
		webhook["url"] = url + "?" + labelName + "=" + e.Label
		webhook["headers"] = object{labelName: e.Label}
	}
	if e.Structured {
		webhook["mode"] = "structured"
	}
	return webhook
}

func (e emitter) linger() time.Duration {
	if e.Batch == 1 {
		return 0
	}
	return 300 * time.Millisecond
}

func (e emitter) backoffMax() time.Duration {
	if e.Budget == check.Days {
		return 5 * time.Minute // the default
	}
	return 4 * time.Second
}

// contract returns what the checkers may expect of an emitter, except for its selections.
func (c channel) contract(p plan, e emitter) check.EmitterInfo {
	info := check.EmitterInfo{
		Channel:     c.Name,
		Name:        e.Name,
		Kind:        e.Kind,
		Ordered:     c.Order != "none",
		Total:       c.Order == "total",
		AtMostOnce:  c.Semantics == "at-most-once",
		Budget:      e.Budget,
		Joins:       e.Joins,
		BatchEvents: e.Batch,
		Concurrency: e.Concurrency,
		BackoffMax:  e.backoffMax(),
		Timing:      e.Timing,
	}

	info.GivesUp = !c.parks() && !info.AtMostOnce
	info.HoldsFailures = c.holdsFailures()
	info.FailsUnsent = c.holdsFailures() && c.Garbled
	if !p.Tight && e.Kind != "file" && !e.Delays() && e.ExpireAfter == 0 && c.keepsUp(p, e) && c.isolates(p, e) {
		info.Prompt = 5 * time.Second
	}
	return info
}

// keepsUp reports whether an emitter is clearly faster than its writers. An at-most-once emitter commits before each
// attempt, and a bucket takes only ten commits in a row each second.
func (c channel) keepsUp(p plan, e emitter) bool {
	announces := c.Semantics == "at-most-once"
	switch {
	case e.Limited:
		return false
	case announces && p.Bucket:
		return c.Rate <= 2
	case p.Bucket && p.Limits["defaultOutcomeBatch"] > 0:
		// Those ten commits then hold only forty outcomes.
		return c.Rate <= 10
	}
	return c.Rate <= 10 || (e.Concurrency > 1 && !announces)
}

// isolates applies the table "When failures delay other events" in docs/reference/retries.md.
func (c channel) isolates(p plan, e emitter) bool {
	// A garbled event can have any key.
	if c.Garbled && c.holdsFailures() {
		return false
	}
	if len(c.Troubles) == 0 {
		return true
	}

	// The backlog of stuck keys can fill a shrunken spill, and the emitter is then out of capacity.
	if p.Limits["spillKeys"] > 0 || p.Limits["spillBatches"] > 0 {
		return false
	}

	hangs := slices.Contains(c.Troubles, history.Hanging)
	return e.Batch == 1 && c.Order != "total" && (!hangs || (e.Concurrency == 16 && e.Kind == "webhook"))
}
