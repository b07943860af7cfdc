package workload

import (
	"context"
	"fmt"
	"net/http"
	"time"

	"penstock/jepsen/client"
)

// The channels of a run.
const (
	// Orders is ordered by key and never gives up, so every event must arrive.
	Orders = "orders"
	// Letters gives up quickly, so rejected events become dead letters.
	Letters = "letters"
	// Offsets carries source offsets.
	Offsets = "offsets"
	// Load receives the full-speed writes of measurements. Other runs do not have it.
	Load = "load"
)

// Emitter is one destination as the harness knows it.
type Emitter struct {
	Channel, Name string
	Kind          string // webhook or file
	Ordered       bool   // per key
	GivesUp       bool   // after four attempts, or at once when it is rejected for good
}

// Emitters lists every emitter of the channels.
func Emitters() []Emitter {
	return []Emitter{
		{Orders, "hook", "webhook", true, false},
		{Orders, "batch", "webhook", true, false},
		{Orders, "files", "file", false, false}, // one file per batch: order is in the batch ids, not in arrival
		{Letters, "strict", "webhook", false, true},
		{Offsets, "offsets-hook", "webhook", false, false},
	}
}

const (
	patient = `{"ttl":"2h","max_attempts":0,"backoff":{"min":"50ms","max":"1s","jitter":0.2}}`
	strict  = `{"ttl":"1h","max_attempts":4,"backoff":{"min":"50ms","max":"500ms","jitter":0.2}}`
	one     = `{"events":1,"linger":"0s"}`
	many    = `{"events":50,"bytes":"256KiB","linger":"200ms"}`
	files   = `{"name":"files","kind":"file","start":"earliest","batch":{"events":200,"bytes":"1MiB","linger":"500ms"},
		"retry":` + patient + `,"file":{"directory":"out"},"accept_warnings":["local-files"]}`
)

// Specs returns each channel's spec as JSON. base returns an emitter's webhook URL; keep is the retention.
func Specs(base func(emitter string) string, keep string) map[string]string {
	return map[string]string{
		Orders:  channel(Orders, "key", "30m", keep, hook(base, "hook", one, patient)+","+hook(base, "batch", many, patient)+","+files),
		Letters: channel(Letters, "none", "30m", keep, hook(base, "strict", one, strict)),
		Offsets: channel(Offsets, "none", "30m", keep, hook(base, "offsets-hook", many, patient)),
	}
}

// LoadSpec returns the spec of Load. Its dedup window is one minute, because ten minutes at full speed would
// exceed the limit on ids. Delivered events are not kept.
func LoadSpec() map[string]string {
	return map[string]string{Load: channel(Load, "none", "1m", "0s", files)}
}

func hook(base func(emitter string) string, name, batch, retry string) string {
	return fmt.Sprintf(`{"name":%q,"kind":"webhook","start":"earliest","idempotent_by":"event-id","batch":%s,"retry":%s,
		"webhook":{"url":"%s/d/%s","timeout":"3s"}}`, name, batch, retry, base(name), name)
}

func channel(name, order, window, keep, emitters string) string {
	return fmt.Sprintf(`{"name":%q,"semantics":"at-least-once","order":%q,"on_key_failure":"park",
		"dedup":{"window":%q,"max_keys":10000000,"on_full":"reject"},"retention":{"keep":%q},"emitters":[%s]}`, name, order, window, keep, emitters)
}

// Apply creates the channels through any node, and retries until all exist or ctx ends.
func Apply(ctx context.Context, clients []*client.Client, specs map[string]string) error {
	for name, spec := range specs {
		for try := 0; ; try++ {
			c := clients[try%len(clients)]
			a := c.Do(ctx, http.MethodPut, "/v1/channels/"+name, nil, "application/json", []byte(spec))
			if a.Outcome == client.Done {
				break
			}
			if a.Status == http.StatusBadRequest || a.Status == http.StatusForbidden || ctx.Err() != nil {
				return fmt.Errorf("put channel %s at %s: %s", name, c.Node, a.Error())
			}

			select {
			case <-ctx.Done():
			case <-time.After(200 * time.Millisecond):
			}
		}
	}
	return nil
}
