package history

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
)

func TestASampleVisitsOnlyChannelsWithWork(t *testing.T) {
	b, now := testbed.New(t), time.Unix(1_000_000, 0)
	for _, name := range []string{"busy", "idle"} {
		b.Put(spec.Channel{
			Name:      name,
			Semantics: spec.AtLeastOnce,
			Order:     spec.OrderNone,
			Emitters:  []spec.Emitter{{Name: "out", Kind: spec.KindStdout, Stdout: &spec.Stdout{}}},
		})
	}
	e := b.Own(b.Emitter("busy", "out"), "n1")
	var visited []Series
	s := &Sampler{
		Rings:   new(Rings),
		Machine: b.Machine,
		Now:     func() time.Time { return now },
		Current: func() bool { return true },
		Status: func(_ context.Context, of Series) (emit.Status, bool) {
			visited = append(visited, of)
			return emit.Status{}, false
		},
	}
	sampleThrice := func() Figures {
		for range 3 {
			visited = nil
			now = now.Add(Spans[0].Step)
			s.Sample(t.Context())
		}
		rows, _ := s.Rings.Recent(now)
		return rows[Series{}]
	}
	require.Zero(t, sampleThrice())
	require.Empty(t, visited)

	b.Send("busy", "a")
	require.Equal(t, Figures{Accepted: 1, Pending: 1}, sampleThrice())
	require.Equal(t, []Series{e.EmitterRef}, visited)

	b.Report(e, command.Outcome{First: 1, Last: 1, Kind: delivery.Delivered})
	require.Equal(t, Figures{Delivered: 1}, sampleThrice())
	require.Empty(t, visited)
}
