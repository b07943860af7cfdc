package diagnose

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/fsm/command"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
)

func TestAnUnfinishedRestoreIsCriticalOnceItStalls(t *testing.T) {
	b := testbed.New(t)
	c := spec.Channel{Name: "c", Semantics: spec.AtLeastOnce, Order: spec.OrderNone}
	c.ApplyDefaults()
	findings := func() []apitype.Finding {
		v := &view{deps: &Deps{Machine: b.Machine}, now: b.Now()}
		return v.restoreFindings()
	}
	requireFinding := func(severity, cause string) {
		t.Helper()
		all := findings()
		require.Len(t, all, 1)
		require.Equal(t, severity, all[0].Severity)
		require.Contains(t, all[0].Cause, cause)
		require.Contains(t, all[0].Command, "penstock channel restore c")
	}

	b.Commit(command.RestoreBegin{Spec: c.Canonical()})
	requireFinding(apitype.Warning, "reserved the name")
	b.Advance(restoreStalledAfter + time.Second)
	requireFinding(apitype.Critical, "reserved the name")

	id := [16]byte{1}
	b.Commit(command.RestoreBegin{Spec: c.Canonical(), ID: id, Total: 2})
	requireFinding(apitype.Warning, "copied 0 of 2")
	b.Advance(restoreStalledAfter + time.Second)
	b.Send("c", "new events are no progress")
	requireFinding(apitype.Critical, "copied 0 of 2")

	b.Commit(command.RestoreRequest{ID: id, Body: b.Request("c", "a").Body})
	requireFinding(apitype.Warning, "copied 1 of 2")
	b.Commit(command.RestoreRequest{ID: id, Offset: 1, Body: b.Request("c", "b").Body})
	require.Empty(t, findings())
}
