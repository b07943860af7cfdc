package api

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/internal/spec"
)

// The client's module cannot import the core, so it has its own position, offset, size and duration.
func TestAPITypeWritesAndReadsValuesLikeTheCore(t *testing.T) {
	same := func(text string, core, public any) {
		t.Helper()
		want, got := json.Unmarshal([]byte(text), core), json.Unmarshal([]byte(text), public)
		require.Equal(t, fmt.Sprint(core, want), fmt.Sprint(public, got), text)
	}

	for _, text := range []string{
		`0`, `"0"`, `7`, `"7"`, `-1`, `1e3`, `null`, `true`, `{}`, `[]`, `""`, `"B"`, `"-1B"`, `"1.5MiB"`, `"8 MiB"`, `"1KB"`, `"1mb"`,
		`"1500B"`, `"1024KiB"`, `"3kB"`, `"3MB"`, `"3GB"`, `"3TB"`, `"3GiB"`, `"3TiB"`, `"9999999999TiB"`, `"99999999999999999999B"`,
	} {
		same(text, new(spec.Size), new(apitype.Size))
	}

	for _, text := range []string{`"7"`, `"7.3"`, `"7."`, `".3"`, `""`, `"-7"`, `"7.4294967296"`, `"7.3.1"`} {
		same(text, new(event.Position), new(apitype.Position))
	}

	for _, d := range []time.Duration{0, time.Millisecond, 10 * time.Second, 90 * time.Second, 10 * time.Minute, time.Hour, 70 * time.Minute} {
		require.Equal(t, spec.Duration(d).String(), apitype.Duration(d).String())
		same(fmt.Sprintf("%q", apitype.Duration(d)), new(spec.Duration), new(apitype.Duration))
	}

	for _, o := range []event.SourceOffset{{}, {Position: 7, Record: 3, Closed: true}} {
		require.Equal(t, o.String(), apitype.SourceOffset(o).String())
	}
}
