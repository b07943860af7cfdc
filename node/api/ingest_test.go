package api

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/cluster"
	"penstock/fsm/command"
	"penstock/internal/spec"
	"penstock/internal/testkit/bubble"
	"penstock/node/ingest"
	"penstock/node/internal/testbed"
	"penstock/wal"
)

const ordersPath = "/v1/channels/orders/events"

// Each result of a proposal has a distinct response, which says whether it was committed (P7).
func TestEveryOutcomeOfAProposalHasItsOwnResponse(t *testing.T) {
	no, unknown := cluster.NotCommitted, cluster.Unknown
	for _, c := range []struct {
		outcome   cluster.Outcome
		reason    cluster.Reason
		status    int
		kind      string
		committed string
	}{
		{no, cluster.ReasonNoLeader, 503, "no-leader", "no"},
		{no, cluster.ReasonOverloaded, 429, "overloaded", "no"},
		{no, cluster.ReasonDeadline, 503, "not-committed", "no"},
		{no, cluster.ReasonShutdown, 503, "shutting-down", "no"},
		{no, cluster.ReasonTooLarge, 413, "too-large", "no"},
		{no, cluster.ReasonInternal, 503, "not-committed", "no"},
		{unknown, cluster.ReasonDeadline, 504, "unknown-outcome", "unknown"},
		{unknown, cluster.ReasonLeadershipLost, 504, "unknown-outcome", "unknown"},
		{unknown, cluster.ReasonConnection, 504, "unknown-outcome", "unknown"},
		{unknown, cluster.ReasonShutdown, 504, "unknown-outcome", "unknown"},
		{unknown, cluster.ReasonStorage, 504, "unknown-outcome", "unknown"},
		{unknown, cluster.ReasonInternal, 504, "unknown-outcome", "unknown"},
		{unknown, cluster.ReasonOverloaded, 504, "unknown-outcome", "unknown"}, // the outcome decides, not the reason
	} {
		t.Run(fmt.Sprintf("%s %s", c.outcome, c.reason), func(t *testing.T) {
			s := newSurface(t)
			s.Put(orders())
			s.BeforePropose = func(context.Context, []byte) error {
				return fmt.Errorf("wrapped: %w", &cluster.ProposeError{Outcome: c.outcome, Reason: c.reason, Err: errors.New("x")})
			}

			p := s.call("POST", ordersPath, batch("a"), batchType).problem(c.status, c.kind)
			require.Equal(t, c.committed, p.Committed)

			for _, change := range []response{
				s.call("PUT", "/v1/channels/new", `{"semantics":"at-least-once","order":"none"}`),
				s.call("DELETE", "/v1/channels/orders", ""),
			} {
				require.Equal(t, c.committed, change.problem(c.status, c.kind).Committed)
			}
		})
	}

	t.Run("any other error", func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())
		s.BeforePropose = func(context.Context, []byte) error { return errors.New("who knows") }
		require.Equal(t, "unknown", s.call("POST", ordersPath, batch("a"), batchType).problem(504, "unknown-outcome").Committed)
	})
}

func TestARetryOfAnUnknownOutcomeIsStoredOnce(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	lost := &cluster.ProposeError{Outcome: cluster.Unknown, Reason: cluster.ReasonConnection}
	s.AfterPropose = func([]byte) error { return lost }
	s.call("POST", ordersPath, batch("a"), batchType).problem(504, "unknown-outcome")
	s.AfterPropose = nil
	var again apitype.SendResult
	s.call("POST", ordersPath, batch("a"), batchType).ok(&again)
	require.Equal(t, 0, again.Accepted)
	require.Equal(t, 1, again.Duplicates)
}

func TestResponseSaysWhereEachEventIs(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	var first, second apitype.SendResult
	s.call("POST", ordersPath+"?detail=1", batch("a=1", "b=1", "a=1"), batchType).ok(&first)
	require.Equal(t, 2, first.Accepted)
	require.Equal(t, 1, first.Duplicates)
	require.Zero(t, first.Conflicts)
	require.Len(t, first.Events, 3)
	require.Equal(t, first.Events[0].Position, *first.Events[2].DuplicateOf, "a duplicate within the request")
	require.Equal(t, first.Events[0].Position, first.Events[2].Position, "the position of a duplicate event is that of the first")

	s.call("POST", ordersPath+"?detail=1", batch("c=1", "b=2"), batchType).ok(&second)
	require.Nil(t, second.Events[0].DuplicateOf)
	require.Equal(t, second.Index, second.Events[0].Position.Index)
	require.Equal(t, first.Events[1].Position, *second.Events[1].DuplicateOf)
	require.Equal(t, first.Events[1].Position, second.Events[1].Position)
	require.True(t, second.Events[1].Conflict, "the same id with other content")
	require.EqualValues(t, 1, second.Conflicts, "conflicts are reported by default")
	require.True(t, second.Events[1].Deduplicated)

	var made apitype.SendResult
	s.call("POST", ordersPath+"?detail=1", `{"x":1}`, "Content-Type: application/json").ok(&made)
	require.False(t, made.Events[0].Deduplicated, "an id that the server made")
	var plain apitype.SendResult
	s.call("POST", ordersPath, batch("z"), batchType).ok(&plain)
	require.Empty(t, plain.Events)
}

func TestBadEventsAreNamedExactly(t *testing.T) {
	s := newSurface(t, func(c *limits) { c.Limits.EventBytes, c.Limits.BodyBytes = 2000, 4000 })
	s.Put(orders())

	for name, c := range map[string]struct{ body, contentType string }{
		"ndjson":        {"{\"a\":1}\n{\"b\":2}\n  {\"c\":}\n", "application/x-ndjson"},
		"batch":         {"[\n{\"specversion\":\"1.0\",\"id\":\"1\",\"source\":\"/s\",\"type\":\"t\"},\n {\"specversion\":\"1.0\",\"id\":\"2\",\"type\":\"t\"}]", "application/cloudevents-batch+json"},
		"structured":    {`{"specversion":"1.0","id":"","source":"/s","type":"t"}`, "application/cloudevents+json"},
		"json":          {"{\n  \"a\": tru\n}", "application/json"},
		"too-large":     {`"` + strings.Repeat("x", 3000) + `"`, "application/json"},
		"media-type":    {"<a/>", "text/xml"},
		"not-encodable": {"x", "application/json"},
	} {
		t.Run(name, func(t *testing.T) {
			a := s.call("POST", ordersPath, c.body, "Content-Type: "+c.contentType)
			require.Equal(t, "application/problem+json", a.header.Get("Content-Type"))
			require.Contains(t, a.body, `"committed":"no"`)
			golden(t, "problem-"+name+".json", a.body)
		})
	}

	require.Zero(t, accepted(t, s), "all or nothing")
}

func accepted(t *testing.T, s *surface) uint64 {
	t.Helper()
	ch, ok := s.Machine.Channel("orders")
	require.True(t, ok)
	return ch.Accepted
}

// golden compares with testdata; UPDATE=1 writes it.
func golden(t *testing.T, name, got string) {
	t.Helper()
	var indented bytes.Buffer
	require.NoError(t, json.Indent(&indented, []byte(got), "", "  "))
	path := filepath.Join("testdata", name)
	if os.Getenv("UPDATE") != "" {
		require.NoError(t, os.MkdirAll("testdata", 0o755))
		require.NoError(t, os.WriteFile(path, indented.Bytes(), 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), indented.String())
}

func TestTypesAreCheckedAgainstTheSpec(t *testing.T) {
	s := newSurface(t)
	c := orders()
	c.Types = []string{"t"}
	s.Put(c)
	body := strings.Replace(batch("a", "b"), `"type":"t"`, `"type":"other"`, 1)
	p := s.call("POST", ordersPath, body, batchType).problem(400, "bad-event")
	require.Equal(t, "type", p.Field)
	require.Equal(t, 0, *p.Ordinal)

	c.OnInvalid = "poison"
	s.Put(c)
	var got apitype.SendResult
	s.call("POST", ordersPath, body, batchType).ok(&got)
	require.Equal(t, 2, got.Accepted)
	require.Equal(t, 1, got.Poisoned)
}

func TestExactlyOnceTakesOnlyProducersIDs(t *testing.T) {
	s := newSurface(t)
	c := orders()
	c.Semantics = spec.ExactlyOnce
	c.Dedup.Window = spec.Duration(7200e9)
	s.Put(c)
	p := s.call("POST", ordersPath, `{}`, "Content-Type: application/json").problem(400, "bad-event")
	require.Equal(t, "id", p.Field)
	s.call("POST", ordersPath, `{}`, "Content-Type: application/json", "Idempotency-Key: k").ok(nil)
}

func TestABatchUnderAnOldSpecIsValidatedAgain(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	proposals, changes := 0, 1
	s.BeforePropose = func(_ context.Context, cmd []byte) error {
		if kind, _, _ := command.Split(cmd); kind == command.KindRequest {
			proposals++
			if proposals <= changes {
				c := orders()
				c.Dedup.MaxKeys = 1000*changes + proposals
				s.Put(c)
			}
		}
		return nil
	}
	s.call("POST", ordersPath, batch("a"), batchType).ok(nil)
	require.Equal(t, 2, proposals)

	proposals, changes = 0, 100
	p := s.call("POST", ordersPath, batch("b"), batchType).problem(503, "not-committed")
	require.Equal(t, "no", p.Committed)
	require.Equal(t, 10, proposals, "the number of proposals is bounded")
	require.Equal(t, uint64(1), accepted(t, s))
}

func TestAdmissionRejectsAtOnceAndReleasesItsReservation(t *testing.T) {
	s := newSurface(t, func(c *limits) {
		c.InFlight, c.InFlightBytes = 2, 10_000
		c.Limits.BodyBytes, c.Limits.EventBytes = 10_000, 10_000
	})
	s.Put(orders())
	first := s.occupy("first", 9_000)
	p := s.call("POST", ordersPath, batch(strings.Repeat("x", 2000)), batchType).problem(429, "overloaded")
	require.Equal(t, "no", p.Committed)
	s.call("POST", ordersPath, batch("small"), batchType).ok(nil)
	second := s.occupy("second", 0)
	s.call("POST", ordersPath, batch("a"), batchType).problem(429, "overloaded")
	second.Leave()
	first.Leave()

	for _, body := range []string{batch("b"), "[", batch("b"), ""} {
		s.call("POST", ordersPath, body, batchType)
		s.call("POST", ordersPath, zipped(t, body), batchType, "Content-Encoding: gzip")
	}
	s.requireNothingReserved()
}

// occupy admits a request of another caller.
func (s *surface) occupy(caller string, bytes int64) *ingest.Reservation {
	held, ok := s.deps.Ingest.Producers.Enter(caller)
	require.True(s.t, ok)
	require.True(s.t, held.Resize(bytes))
	return &held
}

func zipped(t *testing.T, body string) string {
	t.Helper()
	var b bytes.Buffer
	z := gzip.NewWriter(&b)
	_, err := z.Write([]byte(body))
	require.NoError(t, err)
	require.NoError(t, z.Close())
	return b.String()
}

// If uploads reserved their declared size, sixteen trickling clients could lock all producers out.
func TestUploadsReserveOnlyReceivedBytes(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newSurface(t, func(c *limits) { c.Limits.BodyBytes, c.InFlightBytes = 1<<20, 4<<20 })
		s.Put(orders())
		server := s.serve()

		var slow []<-chan response
		for i := range 64 {
			body := newSlowBody(t, "["+strings.Repeat(" ", i*100))
			slow = append(slow, post(t, server.URL+ordersPath, body))
		}
		require.Eventually(t, func() bool { return s.bodies() == 64 }, 10*time.Second, time.Millisecond)

		s.call("POST", ordersPath, batch("a"), batchType).ok(nil)
		s.call("POST", ordersPath, batch("b="+strings.Repeat("x", 500_000)), batchType).ok(nil)
		s.call("POST", ordersPath, zipped(t, batch("c="+strings.Repeat("x", 500_000))), batchType, "Content-Encoding: gzip").ok(nil)

		_, held := s.reserved()
		require.LessOrEqual(t, held, int64(64*16<<10))

		s.api.CutBodies()
		for _, one := range slow {
			within(t, "a slow body", 10*time.Second, one)
		}
		require.Eventually(t, func() bool { _, held := s.reserved(); return held == 0 }, 10*time.Second, time.Millisecond)
	})
}

// A compressed body keeps its extra reservation only while it is read, and not during its commit.
func TestCompressedBodyIsCountedAtItsActualSize(t *testing.T) {
	s := newSurface(t, func(c *limits) { c.InFlightBytes = int64(c.Limits.BodyBytes) })
	s.Put(orders())
	var during int64
	s.BeforePropose = func(context.Context, []byte) error {
		_, during = s.reserved()
		return nil
	}
	s.call("POST", ordersPath, zipped(t, batch("a")), batchType, "Content-Encoding: gzip").ok(nil)
	require.Positive(t, during)
	require.Less(t, during, int64(1000))
	s.requireNothingReserved()
}

// A compressed body counts twice while it is read, so it can exceed in_flight_bytes. It must be admitted when it
// is alone, because otherwise every retry would get 429.
func TestSingleBodyIsAdmittedAboveTheInFlightLimit(t *testing.T) {
	s := newSurface(t, func(c *limits) {
		c.InFlightBytes = 100_000
		c.Limits.BodyBytes, c.Limits.EventBytes = 100_000, 100_000
	})
	s.Put(orders())
	noise := make([]byte, 48_000)
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise)
	whole := batch("a=" + hex.EncodeToString(noise))
	whole += strings.Repeat(" ", s.deps.Ingest.Config().Limits.BodyBytes-len(whole))
	s.call("POST", ordersPath, zipped(t, whole), batchType, "Content-Encoding: gzip").ok(nil)
	r := httptest.NewRequest("POST", ordersPath, io.MultiReader(strings.NewReader(whole))) // of unknown length
	r.RemoteAddr, r.Host = "127.0.0.1:5555", "localhost:7070"
	r.Header.Set("Content-Type", "application/cloudevents-batch+json")
	w := httptest.NewRecorder()
	s.api.ServeHTTP(w, r)
	require.Equal(t, 200, w.Code, w.Body)

	other := s.occupy("other", 1)
	s.call("POST", ordersPath, zipped(t, whole), batchType, "Content-Encoding: gzip").problem(429, "overloaded")
	other.Leave()
	s.requireNothingReserved()
}

// Attributes count towards the reservation for as long as data does.
func TestAttributesAreCountedDuringTheirCommit(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	var during int64
	s.BeforePropose = func(context.Context, []byte) error { _, during = s.reserved(); return nil }
	var text strings.Builder
	for i := range 60 {
		fmt.Fprintf(&text, `,"x%d":"%s"`, i, strings.Repeat("x", 4000))
	}
	body := `[{"specversion":"1.0","id":"a","source":"/s","type":"t"` + text.String() + `}]`
	s.call("POST", ordersPath, zipped(t, body), batchType, "Content-Encoding: gzip").ok(nil)
	require.GreaterOrEqual(t, during, int64(60*4000))
}

func TestClientTimeoutIsCappedByTheNodeTimeout(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())
		for _, bad := range []string{"5", "-1s", "0s", "soon"} {
			p := s.call("POST", ordersPath+"?timeout="+bad, batch("a"), batchType).problem(400, "bad-request")
			require.Equal(t, "no", p.Committed)
		}

		var left time.Duration
		s.BeforePropose = func(ctx context.Context, _ []byte) error {
			deadline, _ := ctx.Deadline()
			left = time.Until(deadline)
			return nil
		}
		s.call("POST", ordersPath+"?timeout=10h", batch("a"), batchType).ok(nil)
		require.Equal(t, s.api.timeout(), left)
		s.call("POST", ordersPath+"?timeout=1s", batch("b"), batchType).ok(nil)
		require.Equal(t, time.Second, left)
	})
}

func TestSourceOffsetsAreCommittedWithTheEvents(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	for _, bad := range []string{"?source=s", "?partition=p", "?source=s&offset=x", "?offset=1:1", "?source=" + strings.Repeat("s", 257) + "&offset=1:1"} {
		s.call("POST", ordersPath+bad, batch("a"), batchType).problem(400, "bad-request")
	}
	for _, bad := range []string{"?source=s&offset=", "?source=s&offset=1:1&offset=2:2", "?source=s&offset=1:1&partition=" + strings.Repeat("p", 257)} {
		s.call("POST", ordersPath+bad, batch("a"), batchType).problem(400, "bad-request")
	}
	s.get("/v1/channels/orders/offsets/s/p").problem(404, "not-found")
	s.call("POST", ordersPath+"?source=s&partition=p&offset=7:2", batch("a"), batchType).ok(nil)
	s.call("POST", ordersPath+"?source=s&partition=p&offset=5:3:closed", "[]", batchType).ok(nil)
	var o apitype.Offset
	s.get("/v1/channels/orders/offsets/s/p").ok(&o)
	require.Equal(t, apitype.Offset{
		Source:       "s",
		Partition:    "p",
		SourceOffset: apitype.SourceOffset{Position: 7, Record: 3, Closed: true},
		Hex:          "070000000000000003000000000000000100000000000000",
	}, o)
	var list struct{ Offsets []apitype.Offset }
	s.get("/v1/channels/orders/offsets").ok(&list)
	require.Equal(t, []apitype.Offset{o}, list.Offsets)
	s.get("/v1/channels/none/offsets/s/p").problem(404, "no-such-channel")
	s.get("/v1/channels/none/offsets").problem(404, "no-such-channel")
	require.Equal(t, uint64(1), accepted(t, s))

	s.call("POST", ordersPath+"?source=%2Fa%2Fb&partition=&offset=1:1", batch("c"), batchType).ok(nil)
	s.get("/v1/channels/orders/offsets").ok(&list)
	require.Equal(t, "/a/b", list.Offsets[0].Source)
	longest := strings.Repeat("x", maxSourceBytes)
	s.call("POST", ordersPath+"?offset=1:1&source="+longest+"&partition="+longest, "[]", batchType).ok(nil)
}

func TestOffsetsAreLinearizableUnlessStaleIsAskedFor(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	s.call("POST", ordersPath+"?source=s&partition=p&offset=7:2", batch("a"), batchType).ok(nil)
	s.ReadIndexError = errors.New("nobody leads")
	s.get("/v1/channels/orders/offsets/s/p").problem(503, "no-leader")
	s.get("/v1/channels/orders/offsets/s/p?stale=1").ok(nil)
	s.get("/v1/channels/orders/ledger").problem(503, "no-leader")
	s.get("/v1/channels/orders/ledger?stale=1").ok(nil)
}

func TestNoNewEventsWhileTooMuchIsUndelivered(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newSurface(t)
		c := orders()
		c.Emitters = []spec.Emitter{hook("billing")}
		c.Retention.MaxUnresolved = 1 << 20
		s.Put(c)

		big := strings.Repeat("x", 300_000)
		for i := range 4 {
			s.call("POST", ordersPath, fmt.Sprintf("%q", big+fmt.Sprint(i)), "Content-Type: application/json").ok(nil)
		}

		p := s.call("POST", ordersPath, batch("a"), batchType).problem(429, "overloaded")
		require.Contains(t, p.Detail, "billing")
		require.Equal(t, "no", p.Committed)

		orders, _ := s.deps.Machine.Channel("orders")
		_, rejected := s.deps.Ingest.EncodeRecords(t.Context(), nil, orders, nil, new(ingest.Conflicts))
		require.ErrorContains(t, rejected, "billing", "a source must wait too")
	})
}

// fullDisk is a log whose file system is nearly full.
type fullDisk struct{ testbed.Log }

func (fullDisk) Stats() wal.Stats {
	return wal.Stats{LowWater: true, Shortage: wal.OfInodes, FreeBytes: 1 << 30}
}

func TestANearlyFullDiskTakesNoNewEvents(t *testing.T) {
	b := testbed.New(t)
	b.Log = fullDisk{b.Log}
	s := surfaceOn(t, b)
	s.Put(orders())
	p := s.call("POST", ordersPath, batch("a"), batchType).problem(507, "storage-full")
	require.Equal(t, "no", p.Committed)
	require.Contains(t, p.Detail, "no inodes")
	s.get("/v1/channels/orders/ledger").ok(nil)
}

func TestARequestWithoutEventsChangesNothing(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	before, _ := s.Machine.Applied()
	var got apitype.SendResult
	s.call("POST", ordersPath, "[]", batchType).ok(&got)
	require.Equal(t, apitype.SendResult{Index: before}, got)
	after, _ := s.Machine.Applied()
	require.Equal(t, before, after)
}

// boundedLog is a log at its size limit.
type boundedLog struct{ testbed.Log }

func (boundedLog) Stats() wal.Stats { return wal.Stats{RetainedBytes: 8 << 20, MaxBytes: 8 << 20} }

func TestALogAtItsBoundTakesNoNewEvents(t *testing.T) {
	b := testbed.New(t)
	b.Log = boundedLog{b.Log}
	s := surfaceOn(t, b)
	s.Put(orders())
	p := s.call("POST", ordersPath, batch("a"), batchType).problem(507, "storage-full")
	require.Contains(t, p.Detail, "wal.max_bytes")
}

// sizedLog is a log that reports the given sizes.
type sizedLog struct {
	testbed.Log
	stats *wal.Stats
}

func (l sizedLog) Stats() wal.Stats { return *l.stats }

func TestAQuotaThatOnlyThisNodesDiskCausesIsReportedAsAFullDisk(t *testing.T) {
	b, stats := testbed.New(t), wal.Stats{MaxBytes: 1 << 30, LowWaterBytes: 1 << 20, FreeBytes: 2 << 30}
	b.Log = sizedLog{b.Log, &stats}
	s, c := surfaceOn(t, b), orders()
	c.Emitters = []spec.Emitter{hook("billing")}
	s.Put(c)
	body := fmt.Sprintf("%q", strings.Repeat("x", 5000))
	s.call("POST", ordersPath, body, jsonType).ok(nil)
	stats.RetainedBytes = 20_000

	// Other files leave the disk just above its low-water mark.
	stats.FreeBytes = stats.LowWaterBytes + 10
	p := s.call("POST", ordersPath, body, jsonType).problem(507, "storage-full")
	require.Contains(t, p.Detail, "add disk space")

	// A backlog that takes most of the log must not move on to another node.
	stats.RetainedBytes = 5000
	s.call("POST", ordersPath, body, jsonType).problem(429, "overloaded")

	// With such a small log, a node with more free space would reject the request too.
	stats.RetainedBytes, stats.MaxBytes = 20_000, 20_100
	s.call("POST", ordersPath, body, jsonType).problem(429, "overloaded")
}

func TestAParkingChannelTakesEventsWhileTheLogHasSpace(t *testing.T) {
	b, stats := testbed.New(t), wal.Stats{MaxBytes: 1000, RetainedBytes: 749, FreeBytes: 1 << 30}
	b.Log = sizedLog{b.Log, &stats}
	s, c := surfaceOn(t, b), orders()
	c.Order, c.Emitters = spec.OrderTotal, []spec.Emitter{hook("billing")}
	s.Put(c)
	compressible := fmt.Sprintf("%q", strings.Repeat("x", 5000))
	s.call("POST", ordersPath, compressible, jsonType).ok(nil)
	s.call("POST", ordersPath, compressible, jsonType).ok(nil)
	stats.RetainedBytes++
	s.call("POST", ordersPath, compressible, jsonType).problem(429, "overloaded")
}
