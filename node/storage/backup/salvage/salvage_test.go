package salvage

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/checkpoint"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/expr"
	"penstock/internal/spec"
	"penstock/node/storage/backup/archive"
	"penstock/node/storage/logread"
)

// history is the state and the log of a cluster with one channel, c.
type history struct {
	*Channel
	t *testing.T
}

func newHistory(t *testing.T, specJSON string) history {
	store, err := checkpoint.Open(filepath.Join(t.TempDir(), "state"), checkpoint.Config{})
	require.NoError(t, err)
	t.Cleanup(func() { _ = store.Close() })
	machine, err := fsm.Open(store, fsm.Config{})
	require.NoError(t, err)
	log, err := newSpool(t.TempDir())
	require.NoError(t, err)
	log.first = 1

	h := history{&Channel{machine: machine, log: log}, t}
	t.Cleanup(func() { _ = h.Close() })
	h.commit(command.ClusterInit{ClusterID: [16]byte{1}, Name: "test"})
	h.put(specJSON)
	return h
}

func (h history) entry(commands ...command.Command) archive.Entry {
	var encoded [][]byte
	for _, c := range commands {
		encoded = append(encoded, command.Encode(c))
	}
	last, _ := h.machine.Applied()
	return archive.Entry{Index: last + 1, Term: 1, Command: true, Data: command.AppendEntry(nil, int64(last+1), encoded)}
}

func (h history) commit(commands ...command.Command) {
	e := h.entry(commands...)
	require.NoError(h.t, h.log.add(e))
	_, err := h.machine.Apply(e.Index, e.Term, e.Data)
	require.NoError(h.t, err)
}

func (h history) put(specJSON string) {
	c, err := spec.ParseNamedJSON("c", []byte(specJSON))
	require.NoError(h.t, err)
	h.commit(command.ChannelPut{Spec: c.Canonical()})
}

// request returns one with an event of each type. The type is also the event's id.
func (h history) request(types ...string) command.Request {
	var events []event.Event
	for _, name := range types {
		events = append(events, event.Event{ID: name, Source: "/s", Type: name})
	}
	c, _ := h.machine.Channel("c")
	key, _ := h.machine.HashKey()
	body, err := event.EncodeRequest(nil, event.RequestHeader{ChannelIndex: c.Index, SpecVersion: c.Version}, key, events, nil, nil)
	require.NoError(h.t, err)
	return command.Request{Body: body}
}

// outcome gives the first emitter an owner, and returns that owner's report on one event.
func (h history) outcome(seq uint64, kind delivery.Kind) command.Outcomes {
	e := h.machine.Emitters()[0]
	h.commit(command.Assign{Items: []command.Assignment{{EmitterRef: e.EmitterRef, Node: "n1", IfEpoch: e.Epoch}}})
	return command.Outcomes{
		EmitterRef: e.EmitterRef,
		Epoch:      e.Epoch + 1,
		Node:       "n1",
		Outcomes:   []command.Outcome{{First: seq, Last: seq, Kind: kind, Attempts: 1}},
	}
}

// fates returns the deliveries as EMITTER/ID.
func (h history) fates() map[Fate][]string {
	require.NoError(h.t, h.choose("c"))
	all := map[Fate][]string{}
	require.NoError(h.t, h.Pending(h.t.Context(), func(d Delivery) error {
		all[d.Fate] = append(all[d.Fate], d.Emitter.Emitter+"/"+d.event.ID)
		return nil
	}))
	return all
}

func hook(name, more string) string {
	return fmt.Sprintf(`{"name": %q, "kind": "webhook", "webhook": {"url": "https://example.com"} %s}`, name, more)
}

func TestSalvageIncludesTheCommandsBeforeTheDeletionInItsEntry(t *testing.T) {
	h := newHistory(t, `{"emitters": [`+hook("e", "")+`]}`)
	h.commit(h.request("delivered", "pending"))
	delivered := h.outcome(1, delivery.Delivered)
	intent := command.AuditIntent{ID: [16]byte{7}, Actor: "ada", Action: "channel.delete"}
	last := h.entry(intent, delivered, h.request("acknowledged"), command.ChannelDelete{Name: "c", Discard: true}, h.request("rejected"))
	entry, err := command.DecodeEntry(last.Data)
	require.NoError(t, err)

	require.False(t, (&Deletion{Channel: "other", Intent: intent.ID}).In(last, entry))
	require.False(t, (&Deletion{Channel: "c", Intent: [16]byte{8}}).In(last, entry), "a deletion before the wanted one")
	deletion := &Deletion{Channel: "c", Intent: intent.ID}
	require.True(t, deletion.In(last, entry))
	require.NoError(t, h.advanceTo(deletion))
	require.Equal(t, map[Fate][]string{Restored: {"e/pending", "e/acknowledged"}}, h.fates())
}

func TestSalvageAppliesTheFilterUnderWhichAnUndecidedEventWasAccepted(t *testing.T) {
	h := newHistory(t, `{"emitters": [`+hook("some", `, "types": ["a"]`)+`,`+hook("all", "")+`]}`)
	h.commit(h.request("a", "b"))
	h.put(`{"emitters": [` + hook("some", `, "types": ["b", "c"]`) + `,` + hook("all", "") + `]}`)
	h.commit(h.request("c", "d"))

	require.Equal(t, map[Fate][]string{Restored: {"some/a", "all/a", "all/b", "some/c", "all/c", "all/d"}}, h.fates())
}

func TestSalvageNeverRestoresAPlaceholder(t *testing.T) {
	h := newHistory(t, `{"emitters": [`+hook("e", "")+`]}`)
	c, _ := h.machine.Channel("c")
	var placeholder event.Joiner
	placeholder.AddErased()

	// The state has the event, but the log has only its placeholder.
	applied := h.entry(h.request("a"))
	require.NoError(t, h.log.add(h.entry(command.Request{Body: placeholder.Encode(c.Index)})))
	_, err := h.machine.Apply(applied.Index, applied.Term, applied.Data)
	require.NoError(t, err)

	require.NoError(t, h.choose("c"))
	err = h.Pending(t.Context(), func(Delivery) error { return nil })
	require.ErrorAs(t, err, new(*logread.ErasedError))
}

func TestSalvageSkipsAnAtMostOnceDeliveryThatHadItsAttempt(t *testing.T) {
	h := newHistory(t, `{"semantics": "at-most-once", "emitters": [`+hook("e", "")+`]}`)
	h.commit(h.request("tried", "untried"))
	h.commit(h.outcome(1, delivery.Attempted))

	require.Equal(t, map[Fate][]string{Attempted: {"e/tried"}, Restored: {"e/untried"}}, h.fates())
}

func TestSalvageKeepsADrainingEmitterForItsPendingDeliveries(t *testing.T) {
	h := newHistory(t, `{"emitters": [`+hook("e", "")+`]}`)
	h.commit(h.request("before"))
	h.put(`{"emitters": [` + hook("e", `, "draining": true`) + `]}`)
	h.commit(h.request("after"))
	require.Equal(t, map[Fate][]string{Restored: {"e/before"}}, h.fates())

	restored, undrained := h.RestoredSpec()
	require.Equal(t, []string{"e"}, undrained)
	require.False(t, restored.Emitters[0].Draining)
	require.NoError(t, expr.Validate(&restored))
}

func TestSalvageMakesOneCopyOfAnEventForAllItsEmitters(t *testing.T) {
	h := newHistory(t, `{"emitters": [`+hook("some", `, "types": ["a"]`)+`,`+hook("all", "")+`]}`)
	h.commit(h.request("a", "b"))
	require.NoError(t, h.choose("c"))

	var addressees [][]string
	require.NoError(t, h.Copies(t.Context(), func(e apitype.RestoredEvent) error {
		addressees = append(addressees, e.Emitters)
		return nil
	}))
	require.Equal(t, [][]string{{"some", "all"}, {"all"}}, addressees)
}

func TestACopyNamesTheEmittersThatHadDiscardedItsEvent(t *testing.T) {
	h := newHistory(t, `{"emitters": [`+hook("purged", "")+`,`+hook("kept", "")+`]}`)
	h.commit(command.Feature{Level: fsm.FeatureLevel}, h.request("a"))
	h.commit(command.Purge{EmitterRef: h.machine.Emitters()[0].EmitterRef, Last: 1}, h.request("b"))
	require.NoError(t, h.choose("c"))

	discarded := map[string][2]bool{}
	require.NoError(t, h.Copies(t.Context(), func(c apitype.RestoredEvent) error {
		e, err := event.DecodeRecord(c.Event)
		discarded[e.ID] = [2]bool{e.DiscardedBeforeRestore("purged"), e.DiscardedBeforeRestore("kept")}
		return err
	}))
	require.Equal(t, map[string][2]bool{"a": {true, false}, "b": {}}, discarded)
}

func TestSalvageRestoresAnEventWhoseFilterFailsIfItHoldsItsKey(t *testing.T) {
	failing := hook("e", `, "filter": "1 / (size(event.id) - 1) > 0"`)

	for name, c := range map[string]struct {
		channel string
		want    map[Fate][]string
	}{
		"park": {`"order": "total"`, map[Fate][]string{Restored: {"e/a", "e/long"}}},
		"skip": {`"order": "total", "on_key_failure": "skip"`, map[Fate][]string{Poison: {"e/a"}, Restored: {"e/long"}}},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHistory(t, `{`+c.channel+`, "emitters": [`+failing+`]}`)
			h.commit(command.Feature{Level: fsm.FeatureLevel}, h.request("a", "long"))
			require.Equal(t, c.want, h.fates())

			require.NoError(t, h.Copies(t.Context(), func(c apitype.RestoredEvent) error {
				e, err := event.DecodeRecord(c.Event)
				require.Equal(t, e.ID == "a", e.AwaitsFilter("e"))
				return err
			}))
		})
	}
}

func TestSalvageRestoresAnEventFromATotalOrderWhoseFilterFailsAfterTheChangeToKeys(t *testing.T) {
	failing := hook("e", `, "filter": "1 / (size(event.id) - 1) > 0"`)
	h := newHistory(t, `{"order": "total", "emitters": [`+failing+`]}`)
	h.commit(command.Feature{Level: fsm.FeatureLevel}, h.request("a", "long"))
	h.put(`{"order": "key", "key_from": ["/id"], "emitters": [` + failing + `]}`)

	require.Equal(t, map[Fate][]string{Restored: {"e/a", "e/long"}}, h.fates())
}

func TestSalvageKeepsTheOrderOfABacklogThatSpansAChange(t *testing.T) {
	const byID, bySource = `"order": "key", "key_from": ["/id"]`, `"order": "key", "key_from": ["/source"]`
	queue := `{"name": "q", "kind": "queue", "queue": {"name": "q.fifo"}}`

	salvageAfter := func(t *testing.T, change string) history {
		h := newHistory(t, `{`+byID+`, "emitters": [`+hook("old", "")+`,`+queue+`]}`)
		h.commit(command.Feature{Level: fsm.FeatureLevel}, h.request("before"))
		h.put(change)
		require.NoError(t, h.choose("c"))
		return h
	}

	t.Run("new keys", func(t *testing.T) {
		h := salvageAfter(t, `{`+bySource+`, "emitters": [`+hook("old", "")+`,`+queue+`]}`)
		restored, _ := h.RestoredSpec()
		parsed, err := spec.ParseNamedJSON("c", restored.Canonical())
		require.NoError(t, err)
		require.Equal(t, spec.OrderTotal, parsed.Order)
		require.Empty(t, h.Successors())
	})

	t.Run("renamed", func(t *testing.T) {
		h := salvageAfter(t, `{`+byID+`, "emitters": [`+hook("old", `, "draining": true`)+`,`+hook("new", "")+`,`+queue+`]}`)
		restored, _ := h.RestoredSpec()
		require.Equal(t, spec.OrderKey, restored.Order)
		require.Equal(t, []string{"new"}, h.ToPause())
	})
}
