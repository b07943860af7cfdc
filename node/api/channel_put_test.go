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
)

func (s *surface) putByKey(fields string, headers ...string) response {
	return s.call("PUT", "/v1/channels/orders", `{"semantics":"at-least-once","order":"key"`+fields+`}`, headers...)
}

func TestAFileEmitterInATemporaryDirectoryGetsAWarning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		apply := func(dir, fields string) string {
			return s.putByKey(`,"emitters":[{"name":"e","kind":"file","file":{"directory":"` + dir + `"}` + fields + `}]`).ok(nil).body
		}

		require.Contains(t, apply("/tmp", ""), "temporary directory")
		require.Contains(t, apply("/var/tmp/archive", ""), "temporary directory")
		require.NotContains(t, apply("/tmpl/archive", ""), "temporary directory")
		require.NotContains(t, apply("/tmp", `,"accept_warnings":["local-files"]`), "temporary directory")
	})
}

func TestANewChannelRejectsEventsWithoutAKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		require.NotContains(t, s.putByKey("").ok(nil).body, "warnings")
		require.Contains(t, s.putByKey("").ok(nil).body, `"changed":false`)
		require.Equal(t, "key", s.call("POST", ordersPath, "{}", jsonType).problem(400, "bad-event").Field)
		s.call("POST", ordersPath, "{}", jsonType, "Penstock-Key: a").ok(nil)
		s.call("POST", ordersPath, "{}", jsonType, "ce-partitionkey: b").ok(nil)

		s.putByKey(`,"key_from":["/k"],"on_missing_key":"unordered"`).ok(nil)
		s.call("POST", ordersPath, "{\"k\":\"c\"}\n{}", "Content-Type: application/x-ndjson").ok(nil)
		var keys []string
		for _, e := range s.storedEvents() {
			keys = append(keys, e.OrderKey())
		}
		require.Equal(t, []string{"a", "b", "c", ""}, keys)

		s.putByKey("").ok(nil)
		s.call("POST", ordersPath, "{}", jsonType).problem(400, "bad-event")
	})
}

func TestIfNoneMatchLetsOnlyOneCallerCreateAChannel(t *testing.T) {
	const ifAbsent = "If-None-Match: *"
	s := newSurface(t)
	require.Equal(t, 201, s.putByKey("", ifAbsent).code)
	s.putByKey(`,"type":"b"`, ifAbsent).problem(412, "precondition-failed")

	s.call("DELETE", "/v1/channels/orders", "").ok(nil)
	s.BeforePropose = func(context.Context, []byte) error { s.Put(orders()); return nil } // after the node's own check
	s.putByKey(`,"type":"b"`, ifAbsent).problem(412, "precondition-failed")
}

func TestIfMatchPreventsALostUpdate(t *testing.T) {
	s := newSurface(t)
	s.putByKey("", "If-Match: *").problem(412, "precondition-failed")
	created := s.putByKey("")
	require.Equal(t, 201, created.code)
	first := created.header.Get("ETag")
	require.Equal(t, first, s.get("/v1/channels/orders").header.Get("ETag"))
	changed := s.putByKey(`,"type":"a"`, `If-Match: "999", `+first)
	require.Equal(t, 200, changed.code)
	s.putByKey(`,"type":"b"`, "If-Match: "+first).problem(412, "precondition-failed")
	s.call("DELETE", "/v1/channels/orders", "", "If-Match: "+first).problem(412, "precondition-failed")

	s.BeforePropose = func(context.Context, []byte) error { s.Put(orders()); return nil } // after the node's own check
	s.putByKey(`,"type":"b"`, "If-Match: "+changed.header.Get("ETag")).problem(412, "precondition-failed")
	s.BeforePropose = nil

	s.call("DELETE", "/v1/channels/orders", "").ok(nil)
	require.NotEqual(t, first, s.putByKey("").header.Get("ETag"))
}

func TestIfMatchAcceptsATagThatACompressingProxyHasChanged(t *testing.T) {
	s := newSurface(t)
	bareTag := func(r response) string { return strings.Trim(r.header.Get("ETag"), `"`) }
	deleted := bareTag(s.putByKey(""))
	s.call("DELETE", "/v1/channels/orders", "").ok(nil)
	current := bareTag(s.putByKey(""))

	for i, form := range []string{`"%s-gzip"`, `"%s-zstd"`, `"%s-br"`, `"%s--gzip"`, `W/"%s"`, `W/"%s-gzip-zstd"`, `"1-1-br", W/"%s"`} {
		put := func(tag string) response {
			return s.putByKey(fmt.Sprintf(`,"type":"t%d"`, i), "If-Match: "+fmt.Sprintf(form, tag))
		}
		for _, other := range []string{deleted, current + "0", current + "-1", "1" + current} {
			put(other).problem(412, "precondition-failed")
		}

		previous := current
		current = bareTag(put(current).ok(nil))
		put(previous).problem(412, "precondition-failed")
	}

	s.call("DELETE", "/v1/channels/orders", "", `If-Match: W/"`+current+`-gzip"`).ok(nil)
}

func TestANewEmitterThatIsAlreadyDrainingGetsAWarning(t *testing.T) {
	s := newSurface(t)
	const emitters = `,"emitters":[{"name":"old","kind":"stdout","draining":true},{"name":"copy","kind":"stdout","draining":true}]`
	s.putByKey(`,"emitters":[{"name":"old","kind":"stdout"}]`).ok(nil)

	var applied apitype.Applied
	s.putByKey(emitters).ok(&applied)
	require.Len(t, applied.Warnings, 1)
	require.Contains(t, applied.Warnings[0], "new emitter copy has draining: true")

	// A file may keep listing an emitter that is gone.
	require.NotContains(t, s.putByKey(`,"type":"a"`+emitters).ok(nil).body, "warnings")
}

func TestADryRunShowsValuesAndUnreadableSecrets(t *testing.T) {
	s := newSurface(t)
	t.Setenv("TEST_SET", "whsec_MDEyMzQ1Njc4OWFiY2RlZg")
	var got struct{ Warnings []string }
	body := s.call("PUT", "/v1/channels/c?dry_run=true", `{"semantics":"at-least-once","order":"none","emitters":[{"name":"e",
		"kind":"webhook","webhook":{"url":"http://127.0.0.1/","secrets":["${env:TEST_NOPE}","${env:TEST_SET}"]}}]}`).ok(&got).body
	require.Equal(t, []string{"node n1 cannot read the secret ${env:TEST_NOPE}: not set"}, got.Warnings)
	require.Contains(t, body, `{"path":"dedup","to":{"max_keys":0,`)
	require.Empty(t, s.Machine.Channels())
}

func TestApplyWarnsOfASecretThatIsNoSigningKey(t *testing.T) {
	s := newSurface(t)
	t.Setenv("TEST_SHORT", "whsec_YQ==")
	t.Setenv("TEST_LONG", "whsec_c2l4dGVlbiBieXRlcyBvciBtb3JlIG9mIGEga2V5")
	for _, part := range []string{
		`"emitters":[{"name":"e","kind":"webhook","webhook":{"url":"http://127.0.0.1/","secrets":["${env:TEST_SHORT}"]}}]`,
		`"inbound":{"scheme":"standard-webhooks","secrets":["${env:TEST_LONG}","${env:TEST_SHORT}"]}`,
	} {
		var got struct{ Warnings []string }
		s.call("PUT", "/v1/channels/c?dry_run=true", `{"semantics":"at-least-once","order":"none",`+part+`}`).ok(&got)
		require.Contains(t, got.Warnings, "node n1 cannot use the secret ${env:TEST_SHORT} for signatures: "+
			"want a key of at least 16 bytes, such as one from penstock secret new")
	}
}

func TestPlainJSONGetsATimeThatMakesNoConflict(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())
		var got apitype.SendResult
		for range 2 {
			time.Sleep(1500 * time.Millisecond)
			s.call("POST", ordersPath, "{}", jsonType, "Idempotency-Key: k").ok(&got)
		}
		require.Equal(t, apitype.SendResult{Index: got.Index, Duplicates: 1}, got)
		require.Equal(t, "2000-01-01T00:00:01.5Z", s.storedEvents()[0].Time)
	})
}

func TestPutNamesTheEmittersThatItRemoves(t *testing.T) {
	s := newSurface(t)
	s.call("PUT", "/v1/channels/users", `{"semantics":"at-least-once","order":"none","emitters":[
		{"name":"crm","kind":"stdout"},{"name":"mail","kind":"stdout"},{"name":"search","kind":"stdout"}]}`)
	keepOnlyMail := func(query string) []string {
		var response struct{ Warnings []string }
		s.call("PUT", "/v1/channels/users"+query, `{"semantics":"at-least-once","order":"none","emitters":[{"name":"mail","kind":"stdout"}]}`).ok(&response)
		return response.Warnings
	}

	for _, query := range []string{"?dry_run=1", ""} {
		warnings := keepOnlyMail(query)
		require.Len(t, warnings, 2, query)
		require.Contains(t, warnings[0], "emitter crm")
		require.Contains(t, warnings[1], "emitter search")
	}
	require.Empty(t, keepOnlyMail(""))
}

func TestANewEmitterThatRepeatsADrainingOneGetsAWarning(t *testing.T) {
	const (
		old      = `{"name":"old","kind":"stdout","start":"earliest"}`
		draining = `{"name":"old","kind":"stdout","start":"earliest","draining":true}`
		drained  = `{"name":"gone","kind":"stdout","start":"earliest","draining":true}`
		earliest = `,{"name":"new","kind":"stdout","start":"earliest"}`
	)
	for _, c := range []struct{ name, semantics, emitters, says, omits string }{
		{"no drain", "at-least-once", old + earliest, "", "start"},
		{"a rename", "at-least-once", draining + earliest, "repeats events", "replay"},
		{"beside a finished drain", "at-least-once", old + "," + drained + earliest, "", "start"},
		{"latest", "at-least-once", draining + `,{"name":"new","kind":"stdout"}`, "", "start"},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSurface(t)
				warnings := func(query, emitters string) string {
					var response struct{ Warnings []string }
					body := fmt.Sprintf(`{"semantics":%q,"order":"none","emitters":[%s]}`, c.semantics, emitters)
					s.call("PUT", "/v1/channels/orders"+query, body).ok(&response)
					return strings.Join(response.Warnings, "\n")
				}

				require.Empty(t, warnings("", old))
				if strings.Contains(c.emitters, drained) {
					// This stores what a finished drain leaves: an entry in the spec, without an emitter.
					warnings("", old+","+drained)
				}
				require.Empty(t, warnings("?dry_run=true", c.emitters), "the channel has no events yet")
				s.call("POST", ordersPath, "{}", jsonType).ok(nil)

				for _, query := range []string{"?dry_run=true", ""} {
					got := warnings(query, c.emitters)
					require.Contains(t, got, c.says)
					require.NotContains(t, got, c.omits)
				}
				require.Empty(t, warnings("", c.emitters), "the emitter is no longer new")
			})
		})
	}
}
