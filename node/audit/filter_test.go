package audit

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm"
)

func TestAnEventIsFoundByItsWholeIDHoweverLong(t *testing.T) {
	id := strings.Repeat("x", 200)
	record := &fsm.AuditRecord{Action: "dlq.replay", Targets: []string{"c/e", EventTarget(id)}}

	require.True(t, Filter{Target: EventPrefix + id}.Matches(record))
	require.False(t, Filter{Target: EventPrefix + "x"}.Matches(record))
}
