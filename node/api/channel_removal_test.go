package api

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

const (
	oneEmitter = `{"semantics":"at-least-once","order":"none","emitters":[{"name":"e","kind":"webhook","webhook":{"url":"https://x.example/"}}]}`
	noEmitters = `{"semantics":"at-least-once","order":"none"}`
)

func withSource(name string) spec.Channel {
	c := spec.Channel{Name: "orders", Semantics: spec.AtLeastOnce, Order: spec.OrderNone}
	c.Sources = []spec.Source{{Name: name, Plugin: spec.Plugin{Name: "postgres"}}}
	c.ApplyDefaults()
	return c
}

func TestRemovingASourceWarnsAndNamesIt(t *testing.T) {
	const path, warning = "/v1/channels/orders", "removes source shop"
	s := newSurface(t)
	s.Put(withSource("shop"))

	preview := s.call("PUT", path+"?dry_run=1", noEmitters).ok(nil).body
	require.Contains(t, preview, `"path":"sources[shop]"`)
	require.Contains(t, preview, warning)
	require.Contains(t, preview, "replication slot")
	require.NotContains(t, preview, "new name")

	applied := s.call("PUT", path, noEmitters).ok(nil).body
	require.Contains(t, applied, warning)
	require.Contains(t, applied, `"removed_sources":["shop"]`)

	s.Put(withSource("store"))
	require.Contains(t, s.call("DELETE", path, "").ok(nil).body, `"removed_sources":["store"]`)
}

func TestRenamingASourceWarnsThatItStartsOver(t *testing.T) {
	shop, store := withSource("shop"), withSource("store")

	require.Empty(t, sourceRemovalWarnings(&shop, &shop))
	require.Regexp(t, "removes source shop.*new name", sourceRemovalWarnings(&shop, &store)[0])
}

func TestARemovalReportsWhatItDiscardedAtItsCommit(t *testing.T) {
	const path = "/v1/channels/orders"
	for method, body := range map[string]string{"PUT": noEmitters, "DELETE": ""} {
		s := newSurface(t)
		s.call("PUT", path, oneEmitter).ok(nil)
		s.call("POST", ordersPath, "{}", jsonType).ok(nil)

		require.Contains(t, s.call("PUT", path+"?dry_run=1", noEmitters).ok(nil).body, "set draining: true")
		require.Contains(t, s.call("PUT", path+"?dry_run=1&discard=1", noEmitters).ok(nil).body, "emitter e has 1 pending")

		// Another event arrives and a replay starts after the node has read the channel.
		s.BeforePropose = func(context.Context, []byte) error {
			s.BeforePropose = nil
			s.call("POST", ordersPath, "{}", jsonType).ok(nil)

			e := s.Machine.Emitters()[0]
			start := command.JobStart{ID: [16]byte{1}, EmitterRef: e.EmitterRef, Target: e.EmitterIndex, FromLog: true}
			s.Commit(command.AuditIntent{ID: start.ID}, start)
			return nil
		}

		result := s.call(method, path+"?discard=1", body).ok(nil).body
		require.Contains(t, result, `"discarded":2`, method)
		require.Contains(t, result, `"aborted_jobs":1`, method)
	}
}

func TestARemovalIsRefusedWhileAJobNeedsTheEmitter(t *testing.T) {
	const path = "/v1/channels/orders"
	for method, body := range map[string]string{"PUT": noEmitters, "DELETE": ""} {
		s := newSurface(t)
		s.call("PUT", path, oneEmitter).ok(nil)
		s.call("POST", ordersPath, "{}", jsonType).ok(nil)

		// The job replays an event that was delivered, so nothing else prevents the removal.
		e := s.Own(s.Emitter("orders", "e"), "n1")
		s.Report(e, command.Outcome{First: 1, Last: 1, Kind: delivery.Delivered})
		start := command.JobStart{ID: [16]byte{1}, EmitterRef: e.EmitterRef, Target: e.EmitterIndex, FromLog: true}
		s.Commit(command.AuditIntent{ID: start.ID}, start)

		refusal := s.call(method, path, body).problem(409, "has-deliveries")
		require.Regexp(t, "^emitter e is in use by job", refusal.Detail, method)

		s.Commit(command.JobControl{ID: start.ID, State: command.JobCancelled})
		s.call(method, path, body).ok(nil)
	}
}
