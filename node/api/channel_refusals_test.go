package api

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/fsm/command"
	"penstock/internal/spec"
)

func (s *surface) putUnordered(query, fields string) response {
	return s.call("PUT", "/v1/channels/orders"+query, `{"semantics":"at-least-once","order":"none"`+fields+`}`)
}

// storeUnchecked stores a spec as an earlier release would have.
func (s *surface) storeUnchecked(fields string) {
	c, err := spec.ParseNamedJSON("orders", []byte(`{"semantics":"at-least-once","order":"none"`+fields+`}`))
	require.NoError(s.t, err)
	s.Put(c)
}

func TestAClusterRefusesNewFilesInTheDataDirectory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		file := func(fields string) string { return `,"emitters":[{"name":"e","kind":"file"` + fields + `}]` }

		for _, fields := range []string{``, `,"file":{"directory":"archive"}`, `,"file":{"directory":"/srv/../data/archive"}`} {
			for _, query := range []string{"", "?dry_run=true"} {
				require.Contains(t, s.putUnordered(query, file(fields)).problem(400, "bad-request").Detail, "emitters[e].file.directory")
			}
		}
		s.putUnordered("?dry_run=true", file(`,"accept_warnings":["local-files"]`)).ok(nil)
		s.putUnordered("?dry_run=true", file(`,"file":{"directory":"/srv/archive"}`)).ok(nil)

		s.storeUnchecked(file(""))
		s.putUnordered("", file("")).ok(nil)
		s.putUnordered("", file(`,"concurrency":2`)).ok(nil)
		s.putUnordered("", file(`,"file":{"directory":"other"}`)).problem(400, "bad-request")
	})
}

func TestAStartThatWouldMissStoredEventsIsRefusedWithAReplay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		const keep = `,"retention":{"keep":"1h"}`
		starting := func(start string) string {
			return keep + `,"emitters":[{"name":"new","kind":"stdout","start":"` + start + `"}]`
		}

		s.putUnordered("", keep).ok(nil)
		s.putUnordered("?dry_run=true", starting("earliest")).ok(nil)
		s.Send("orders", "a")
		index := s.Applied()

		for _, start := range []string{"earliest", "1", fmt.Sprint(index)} {
			for _, query := range []string{"", "?dry_run=true"} {
				detail := s.putUnordered(query, starting(start)).problem(409, "conflict").Detail
				require.Contains(t, detail, fmt.Sprintf("`penstock replay orders/new --from-index %d`", index))
			}
		}
		s.putUnordered("?dry_run=true", starting(fmt.Sprint(index+1))).ok(nil)

		s.Advance(2 * time.Hour)
		require.NotContains(t, s.putUnordered("", starting("earliest")).ok(nil).body, "warnings", "retention.keep has passed")
	})
}

func TestAStartWithinAnotherEmittersBacklogGetsEveryEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Commit(command.Feature{Level: 2})
		s.putUnordered("", `,"emitters":[{"name":"old","kind":"stdout"}]`).ok(nil)
		s.Send("orders", "a", "b")

		applied := s.putUnordered("", `,"emitters":[{"name":"old","kind":"stdout"},{"name":"new","kind":"stdout","start":"earliest"}]`).ok(nil)
		require.NotContains(t, applied.body, "warnings")
		require.EqualValues(t, 2, s.Emitter("orders", "new").Pending)
	})
}

func TestAStartThatWouldMissEventsOnlyAfterTheCheckIsRefusedToo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Commit(command.Feature{Level: 2})
		s.putUnordered("", "").ok(nil)

		var index uint64
		s.BeforePropose = func(_ context.Context, cmd []byte) error {
			if kind, _, _ := command.Split(cmd); kind == command.KindChannelPut || kind == command.KindCheckedPut {
				index = s.Send("orders", "a").Index
			}
			return nil
		}

		refused := s.putUnordered("", `,"emitters":[{"name":"new","kind":"stdout","start":"earliest"}]`).problem(409, "conflict")
		require.Contains(t, refused.Detail, fmt.Sprintf("`penstock replay orders/new --from-index %d`", index))
		ch, _ := s.Machine.Channel("orders")
		require.Empty(t, ch.Spec.Emitters)
	})
}

func TestANewTypeThatLooksLikeASlipIsRefused(t *testing.T) {
	for _, list := range []string{`,"types":[%s]%s`, `,"emitters":[{"name":"e","kind":"stdout","types":[%s]%s}]`} {
		synctest.Test(t, func(t *testing.T) {
			s := newSurface(t)
			s.Commit(command.Feature{Level: 2})

			require.Contains(t, s.putUnordered("", fmt.Sprintf(list, `"a","b, c"`, "")).problem(400, "bad-request").Detail, "types[1]")
			s.putUnordered("", fmt.Sprintf(list, `"b, c"`, `,"accept_warnings":["odd-types"]`)).ok(nil)
			s.putUnordered("", fmt.Sprintf(list, `"b, c","Push Hook"`, "")).ok(nil)
			s.putUnordered("", fmt.Sprintf(list, `"b, c","d "`, "")).problem(400, "bad-request")
		})
	}
}

func TestAChannelsTypesTakePrefixesFromLevel2(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		require.Contains(t, s.putUnordered("", `,"types":["order.*"]`).problem(409, "conflict").Detail, "feature level 2")

		s.Commit(command.Feature{Level: 2})
		s.putUnordered("", `,"types":["order.*"]`).ok(nil)
		s.call("POST", ordersPath, "{}", jsonType, "Penstock-Type: order.line.added").ok(nil)
		s.call("POST", ordersPath, "{}", jsonType, "Penstock-Type: order").problem(400, "bad-event")
		s.call("POST", ordersPath, "{}", jsonType, "Penstock-Type: orders.paid").problem(400, "bad-event")
	})
}

func TestTheTrialNamesTheEventsThatNewTypesLeaveOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		emitter := func(name, types string) string {
			return `{"name":"` + name + `","kind":"stdout","types":[` + types + `]}`
		}
		warnings := func(fields string, emitters ...string) string {
			var preview apitype.ChannelPreview
			s.putUnordered("?dry_run=true", fields+`,"emitters":[`+strings.Join(emitters, ",")+`]`).ok(&preview)
			require.False(t, preview.TrialFailed)
			return strings.Join(preview.Warnings, "\n")
		}

		old := emitter("api", `"order.*"`)
		s.putUnordered("", `,"emitters":[`+old+`]`).ok(nil)
		for _, eventType := range []string{"order.placed", "order.paid", "order.paid", "ping"} {
			s.call("POST", ordersPath, "{}", jsonType, "Penstock-Type: "+eventType).ok(nil)
		}

		require.Equal(t, `emitter api: its new types would leave out 2 of the last 4 events, which are "order.paid" (2); no recent event matches order.payed`,
			warnings("", emitter("api", `"order.placed","order.payed"`)))
		require.Empty(t, warnings("", emitter("api", `"order.placed","order.paid"`)))
		require.Contains(t, warnings(`,"types":["order.placed","order.paid"]`, old), `would not accept 1 of the last 4 events, which are "ping" (1)`)

		require.Contains(t, warnings("", old, emitter("new", `"order.placed","order.payed"`)), "no recent event matches order.payed")
		require.Empty(t, warnings("", old, emitter("new", `"order.placed"`)))
	})
}

func TestAStartAtTheFirstPendingEventIsAccepted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		const old = `{"name":"old","kind":"stdout"}`
		s.putUnordered("", "").ok(nil)
		s.Send("orders", "earlier")
		s.putUnordered("", `,"emitters":[`+old+`]`).ok(nil)
		pending := s.Send("orders", "pending").Index

		starting := func(start any) string {
			return fmt.Sprintf(`,"emitters":[%s,{"name":"new","kind":"stdout","start":"%v"}]`, old, start)
		}
		s.putUnordered("", starting("earliest")).problem(409, "conflict")
		s.putUnordered("", starting(pending)).ok(nil)
		require.EqualValues(t, 1, s.Emitter("orders", "new").Pending)
	})
}

func TestNodesOnOneDiskTakeFilesInTheDataDirectory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.rewire(func(d *Deps) { d.OneDisk = true })
		s.putUnordered("", `,"emitters":[{"name":"e","kind":"file"}]`).ok(nil)
	})
}
