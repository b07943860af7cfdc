package ingest

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/spec"
)

func TestSec03OnlyThePoisonOfAChannelAtItsShareIsRefused(t *testing.T) {
	s, bed, _ := newService(t)
	bed.Commit(command.Feature{Level: fsm.FeatureLevel})
	put := func(name string) fsm.ChannelInfo {
		return bed.Put(spec.Channel{
			Name: name, Semantics: spec.AtLeastOnce, Order: spec.OrderNone, Schemas: map[string]spec.RawJSON{"urn:v:1": spec.RawJSON(`{}`)},
			Emitters: []spec.Emitter{{Name: "out", Kind: spec.KindStdout, Stdout: &spec.Stdout{}}},
		})
	}
	evil, honest := put("evil"), put("honest")
	bed.Fail("evil", 875)
	poison := []event.Event{{ID: "p", Source: "/s", Type: "t", DataSchema: "urn:v:2"}}

	_, err := s.Accept(t.Context(), evil, nil, poison)
	require.Equal(t, ShareFull, ReasonOf(err))
	require.Regexp(t, "channel evil .* 875 of 1000.*discard.*dead_letter.max_open", err)
	_, err = s.EncodeRecords(t.Context(), nil, evil, poison)
	require.Equal(t, ShareFull, ReasonOf(err), "a source waits")
	_, err = s.Accept(t.Context(), evil, nil, oneEvent)
	require.NoError(t, err, "a valid event")
	_, err = s.Accept(t.Context(), honest, nil, poison)
	require.NoError(t, err, "another channel")
}

func TestF14ARequestCountsTheBufferThatItsEventsKeep(t *testing.T) {
	a := newAdmission()
	a.resize(10, 64<<20)
	r, _ := a.Enter("eve")
	defer r.Leave()
	buffer, err := r.Body(t.Context(), nil).Grow(nil, 1<<20)
	require.NoError(t, err)
	_, ok := r.Keep(t.Context(), []event.Event{{Data: buffer[:256<<10]}})
	require.True(t, ok)
	_, counted := a.Load()
	require.EqualValues(t, 1<<20, counted)
}
