package suite

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// channelName is the one channel of a Cluster.
const channelName = "test"

// Map is a part of a spec or a configuration.
type Map map[string]any

// With returns a copy of m in which the keys of more are replaced.
func (m Map) With(more Map) Map {
	out := maps.Clone(m)
	maps.Copy(out, more)
	return out
}

// Secret is a value in a connector's configuration. A Cluster writes it to a file and passes a reference.
type Secret string

// JSON encodes v.
func JSON(t testing.TB, v any) []byte {
	b, err := json.Marshal(v)
	require.NoError(t, err)
	return b
}

// withReferences returns a copy of config in which each Secret is replaced by a reference to a file.
func (c *Cluster) withReferences(config Map) Map {
	out := maps.Clone(config)
	for key, value := range config {
		switch value := value.(type) {
		case Secret:
			out[key] = "${file:" + c.file(string(value)) + "}"
		case Map:
			out[key] = c.withReferences(value)
		}
	}
	return out
}

// Source returns the spec of a source named "in".
func (c *Cluster) Source(connector string, config Map) Map {
	return Map{"name": "in", "plugin": Map{"name": connector, "config": c.withReferences(config)}}
}

// Emitter returns the spec of an emitter named "out", which retries quickly.
func (c *Cluster) Emitter(connector string, config Map) Map {
	return Map{
		"name":   "out",
		"kind":   "plugin",
		"start":  "earliest",
		"plugin": Map{"name": connector, "config": c.withReferences(config)},
		"batch":  Map{"events": 1000, "linger": "100ms"},
		"retry":  Map{"backoff": Map{"min": "50ms", "max": "500ms"}},
	}
}

func (c *Cluster) specFile(channel Map) string {
	defaults := Map{"name": channelName, "semantics": "exactly-once", "order": "none", "dedup": Map{"window": "1h"}}
	return c.file(string(JSON(c.t, Map{"channels": []Map{defaults.With(channel)}})))
}

// Apply creates or changes the channel. By default it is exactly-once, without order.
func (c *Cluster) Apply(channel Map) {
	file := c.specFile(channel)
	Eventually(c.t, "the channel", func() error {
		if out, err := c.Run("channel", "apply", "-f", file, "--remove-emitters", "--remove-sources"); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
}

// Event returns the CloudEvent with the id n and the data {"n": n}.
func Event(n int) Map {
	return Map{"specversion": "1.0", "id": strconv.Itoa(n), "source": "/test", "type": "test", "data": Map{"n": n}}
}

// Send retries one request until it is committed. It is safe for concurrent use.
func (c *Cluster) Send(events []Map) error {
	body, err := json.Marshal(events)
	if err != nil {
		return err
	}
	return c.Post(body)
}

// Post is Send for a JSON array of events.
func (c *Cluster) Post(body []byte) error {
	for deadline := time.Now().Add(waitTimeout); ; time.Sleep(50 * time.Millisecond) {
		_, err := c.request(http.MethodPost, "/v1/channels/"+channelName+"/events", body)
		if err == nil || time.Now().After(deadline) {
			return err
		}
	}
}

// Ledger has the channel's counts.
type Ledger struct {
	Accepted, Duplicates int
	Emitters             []struct{ Delivered, Dead, Poison, Pending int }
}

// WaitFor returns the first ledger for which done is true.
func (c *Cluster) WaitFor(what string, done func(Ledger) bool) (l Ledger) {
	c.t.Helper()
	Eventually(c.t, what, func() error {
		c.get("/v1/channels/"+channelName+"/ledger", &l)
		if !done(l) {
			return fmt.Errorf("the ledger is %+v", l)
		}
		return nil
	})
	return l
}

// WaitAccepted waits until the channel has at least n events.
func (c *Cluster) WaitAccepted(n int) Ledger {
	c.t.Helper()
	return c.WaitFor(fmt.Sprint(n, " accepted events"), func(l Ledger) bool { return l.Accepted >= n })
}

// WaitDelivered waits until the first emitter has delivered at least n events.
func (c *Cluster) WaitDelivered(n int) Ledger {
	c.t.Helper()
	return c.WaitFor(fmt.Sprint(n, " deliveries"), func(l Ledger) bool { return len(l.Emitters) > 0 && l.Emitters[0].Delivered >= n })
}

// data returns the data of each event in the log.
func (c *Cluster) data() (all []json.RawMessage) {
	out, err := c.Run("tail", channelName, "-o", "json")
	require.NoError(c.t, err, out)

	for line := range strings.Lines(out) {
		var e struct{ Data json.RawMessage }
		require.NoError(c.t, json.Unmarshal([]byte(line), &e), line)
		all = append(all, e.Data)
	}
	return all
}
