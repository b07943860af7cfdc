// Package suite is the fault suite that every connector passes, and the tools for other tests with real nodes.
//
// A connector's test starts its server, fills in a Source or a Sink, and calls Run. Numbered records then flow through
// three nodes while the faults of System.inject happen. Only tests import this package. It needs Linux.
package suite

import (
	"encoding/json"
	"slices"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
)

// System is a connector and its server.
type System struct {
	Connector string
	Config    Map
	// WrongCredentials replaces keys of Config. Denied is a part of the server's own response to them.
	WrongCredentials Map
	Denied           string
	// Stop crashes the server. Start returns when it serves the same data at the same address again.
	Stop, Start func()

	// LoseResponse blocks until the server has acted on a request and the response has been dropped. See Proxy.
	LoseResponse func()
	// Channel replaces keys of the channel's spec.
	Channel Map
}

// Source is the fault suite for a source. It verifies that the log has no gaps and no duplicates.
type Source struct {
	System
	// Ready, if set, waits until the source sees new records: for example, until its slot exists.
	Ready func()
	// Write stores one record for each number, durably. It is not called while the server is stopped.
	Write func(numbers []int) error
	// Number finds a record's number in an event's data. The default reads {"n": 1}.
	Number func(data []byte) int
	// WriteBad stores one record that cannot be an event.
	WriteBad func() error
	// Redelivers is set if the source relies on the channel's dedup. Otherwise its checkpoints alone must be exact.
	Redelivers bool
}

// Run runs the suite.
func (s Source) Run(t *testing.T) {
	c := StartCluster(t)
	channel := func(config Map) Map {
		// The ledger counts poison only at an emitter.
		counter := Map{"name": "out", "kind": "file", "start": "earliest", "accept_warnings": []string{"local-files"}}
		return Map{"sources": []Map{c.Source(s.Connector, config)}, "emitters": []Map{counter}}.With(s.Channel)
	}
	c.Apply(channel(s.Config))
	if s.Ready != nil {
		s.Ready()
	}

	load := startLoad(t, s.Write)
	stop, start := s.Stop, s.Start
	s.Stop = func() { load.pause(); stop() }
	s.Start = func() { start(); load.resume() }
	s.inject(c, channel, func() { c.WaitAccepted(load.next()) })

	written := load.pause()
	c.WaitAccepted(written)
	var numbers []string
	for _, data := range c.data() {
		numbers = append(numbers, strconv.Itoa(s.number(t, data)))
	}
	requireEachOnce(t, written, numbers)

	t.Log("fault: half of the records cannot be events")
	for i := range rejections {
		require.NoError(t, s.WriteBad())
		require.NoError(t, s.Write([]int{written + i}))
	}
	ledger := c.WaitFor("the poison", func(l Ledger) bool { return l.Accepted >= written+2*rejections && l.Emitters[0].Pending == 0 })
	require.Equal(t, rejections, ledger.Emitters[0].Poison)
	require.Equal(t, written+rejections, ledger.Emitters[0].Delivered)
	if !s.Redelivers {
		require.Zero(t, ledger.Duplicates, "the source read records again that its checkpoint covers")
	}
}

func (s Source) number(t *testing.T, data []byte) int {
	if s.Number != nil {
		return s.Number(data)
	}
	var record struct{ N int }
	require.NoError(t, json.Unmarshal(data, &record))
	return record.N
}

// rejections is the number of bad records, and of the good ones between them.
const rejections = 5

// Sink is the fault suite for a sink. It verifies that the destination receives exactly the events that were sent.
type Sink struct {
	System
	// Emitter replaces keys of the emitter's spec.
	Emitter Map
	// Exact is set if each event must arrive once. Otherwise it may arrive again, under the same id.
	Exact bool
	// IDs returns the id of each event at the destination, with duplicates. It must not use the connector's code.
	IDs func() []string
	// Rejected replaces keys of an Event, so that the destination cannot take it.
	Rejected Map
}

// Run runs the suite.
func (s Sink) Run(t *testing.T) {
	c := StartCluster(t)
	channel := func(config Map) Map {
		spec := Map{"emitters": []Map{c.Emitter(s.Connector, config).With(s.Emitter)}}
		if !s.Exact {
			spec["semantics"] = "at-least-once"
		}
		return spec.With(s.Channel)
	}
	c.Apply(channel(s.Config))

	load := startLoad(t, func(numbers []int) error {
		var events []Map
		for _, n := range numbers {
			events = append(events, Event(n))
		}
		return c.Send(events)
	})
	s.inject(c, channel, func() { c.WaitDelivered(load.next()) })
	written := load.pause()

	t.Log("fault: half of a batch is rejected")
	var mixed []Map
	for i := range rejections {
		mixed = append(mixed, Event(-1-i).With(s.Rejected), Event(written+i))
	}
	require.NoError(t, c.Send(mixed))
	ledger := c.WaitFor("all results", func(l Ledger) bool { return l.Accepted == written+2*rejections && l.Emitters[0].Pending == 0 })
	require.Equal(t, rejections, ledger.Emitters[0].Poison+ledger.Emitters[0].Dead)

	ids := s.IDs()
	if !s.Exact {
		slices.Sort(ids)
		ids = slices.Compact(ids)
	}
	requireEachOnce(t, written+rejections, ids)
}

// requireEachOnce requires exactly the numbers from 0 to n-1, in any order.
func requireEachOnce(t *testing.T, n int, numbers []string) {
	t.Helper()
	counts := map[string]int{}
	for _, number := range numbers {
		counts[number]++
	}
	for i := range n {
		require.Equal(t, 1, counts[strconv.Itoa(i)], "copies of record %d of %d", i, n)
	}
	require.Equal(t, n, len(numbers), "some records were never written")
	t.Logf("%d records, each once", n)
}
