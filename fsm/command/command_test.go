package command

import (
	"bytes"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/internal/delivery"
	"penstock/internal/testkit/frozen"
)

// samples has one command of each kind, with every field set. Never change these samples or their fixtures. A new
// version gets its own folder.
func samples() map[string]Command {
	id, key := [16]byte{1, 2, 3, 15: 16}, event.HashKey{9, 8, 7, 31: 1}
	p := func(i uint64, o uint32) event.Position { return event.Position{Index: i, Ordinal: o} }
	return map[string]Command{
		"cluster-init":   ClusterInit{ClusterID: id, Key: key, Name: "prod"},
		"request":        Request{Body: []byte("\x01the body is an event batch, opaque here")},
		"channel-put":    ChannelPut{Spec: []byte(`{"name":"orders"}`), IfVersion: 300, Discard: true},
		"channel-delete": ChannelDelete{Name: "orders", Discard: true, IfIndex: 7, IfVersion: 300},
		"tick":           Tick{},
		"assign": Assign{Items: []Assignment{
			{EmitterRef: delivery.EmitterRef{ChannelIndex: 7, EmitterIndex: 8}, Node: "n1", IfEpoch: 3}, {EmitterRef: delivery.EmitterRef{ChannelIndex: 7, EmitterIndex: 1 << 40}, IfEpoch: 128},
		}},
		"verdicts": Verdicts{
			Node: "n2",
			Items: []VerdictRange{{
				EmitterRef: delivery.EmitterRef{ChannelIndex: 7, EmitterIndex: 8},
				Epoch:      4,
				First:      200,
				Last:       900,
				Selected:   []uint64{200, 201, 700},
				Failed:     []uint64{201},
			}},
		},
		"handover": Handover{Items: []Assignment{{EmitterRef: delivery.EmitterRef{ChannelIndex: 7, EmitterIndex: 8}, Node: "n3", IfEpoch: 300}}},
		"outcomes": Outcomes{
			EmitterRef: delivery.EmitterRef{ChannelIndex: 7, EmitterIndex: 8},
			Epoch:      4,
			Node:       "n2",
			Outcomes: []Outcome{
				{First: 1, Last: 1, Kind: delivery.Delivered, Attempts: 1, At: 1_700_000_000_000_000_000, Status: 200},
				{First: 2, Last: 3, Kind: delivery.Failed, Attempts: 2, At: -1, Class: delivery.ClassTransient, Status: 503, Reason: "busy"},
				{
					First:     4,
					Last:      5,
					Kind:      delivery.Dead,
					Attempts:  9,
					At:        5,
					Class:     delivery.ClassPermanent,
					Status:    410,
					Reason:    "gone",
					Positions: []event.Position{p(1000, 4), p(1002, 0)},
					Batch:     [16]byte{1, 2, 3},
				},
				{First: 6, Last: 6, Kind: delivery.Poison, Class: delivery.ClassPoison, Positions: []event.Position{p(1002, 1)}},
				{First: 7, Last: 7, Kind: delivery.Lost, Class: delivery.ClassAuth, Status: 401},
				{First: 8, Last: 8, Kind: delivery.Attempted},
				{First: 4, Last: 4, Kind: delivery.Replayed, Attempts: 1},
				{First: 5, Last: 5, Kind: delivery.ReplayFailed, Attempts: 1},
				{First: 6, Last: 6, Kind: delivery.Discarded, Reason: "não é preciso"},
			},
		},
		"source-request": SourceRequest{
			Source:     7,
			Epoch:      4,
			After:      1,
			ID:         1 << 63,
			Checkpoint: []byte("lsn"),
			Body:       []byte("\x01an event batch"),
			Offsets:    []PartitionOffset{{"orders/0", event.SourceOffset{Position: 300, Record: 2, Closed: true}}},
		},
		"source-forget": SourceForget{Source: 7, Revision: 3},
		"carry": Carry{
			ChannelIndex: 7,
			First:        40,
			Old:          9,
			Spans:        []Span{{p(5, 6), 2, 1_700_000_000_000_000_000}, {p(5, 9), 1, 1_700_000_000_000_000_000}, {p(1<<33, 0), 300, -1}},
			Body:         []byte("\x01an event batch"),
		},
		"removed-nodes": RemovedNodes{Names: []string{"n4", "prod-2"}},
		"source-gap":    SourceGap{Source: 7, Epoch: 2, Revision: 3, Text: "offsets 5 to 9 are gone"},
		"gap-decision":  GapDecision{Source: 7, Revision: 4, Skip: true},
		"cancel":        Cancel{EmitterRef: delivery.EmitterRef{ChannelIndex: 7, EmitterIndex: 8}, SpecVersion: 2, CalendarRevision: 3, Deadline: 1e18, Seqs: []uint64{5, 300}},
		"purge":         Purge{EmitterRef: delivery.EmitterRef{ChannelIndex: 7, EmitterIndex: 8}, Last: 300},
		"dedup-bound":   DedupBound{Bytes: 1 << 30},
		"calendar":      Calendar{Stamp: 1_700_000_000_000_000_000, Wall: 1_700_007_200_000_000_000, Stopped: true},
		"yield":         Yield{Index: 1 << 40},
		"audit-intent": AuditIntent{
			ID:        id,
			Actor:     "ops",
			Action:    "dlq.replay",
			Reason:    "fixed",
			RequestID: "r-1",
			Targets:   []string{"a", "b"},
		},
		"audit-outcome": AuditOutcome{ID: id, Result: "success", Detail: "2 delivered"},
		"feature":       Feature{Level: 1},
		"emitter-pause": EmitterPause{EmitterRef: delivery.EmitterRef{ChannelIndex: 7, EmitterIndex: 8}, Paused: true},
		"job-start": JobStart{
			ID:         id,
			EmitterRef: delivery.EmitterRef{ChannelIndex: 7, EmitterIndex: 8},
			Target:     9,
			FromLog:    true,
			Force:      true,
			NewIDs:     true,
			Type:       "order.*",
			Error:      "4xx",
			Since:      1_700_000_000_000_000_000,
			FromIndex:  300,
			Interval:   10_000_000,
		},
		"restore-begin":   RestoreBegin{Spec: []byte(`{"name":"orders"}`), ID: id, Total: 300, AllowReorder: true, Paused: []string{"mail"}},
		"restore-request": RestoreRequest{ID: id, Offset: 299, Body: []byte("\x01an event batch")},
		"job-move":        JobMove{ID: id, EmitterRef: delivery.EmitterRef{ChannelIndex: 7, EmitterIndex: 8}, Seqs: []uint64{5, 299}, Body: []byte("\x01an event batch")},
		"job-control":     JobControl{ID: id, State: JobPaused},
		"job-start-with": JobStartWith{
			JobStart:   JobStart{ID: id, EmitterRef: delivery.EmitterRef{ChannelIndex: 7, EmitterIndex: 8}, Target: 8, FromLog: true, FromIndex: 300},
			JobOptions: JobOptions{SkipDiscarded: true, Poison: true, Parked: true, OnlyParked: true, Key: id},
		},
		"withdraw": Withdraw{
			Cancel:    Cancel{EmitterRef: delivery.EmitterRef{ChannelIndex: 7, EmitterIndex: 8}, SpecVersion: 3, Deadline: 99, Seqs: []uint64{5, 299}, DedupKey: id},
			Originals: []Original{{Copy: 299, Seq: 200}, {Copy: 299, Seq: 2}},
		},
		"timeline":       Timeline{ID: [16]byte{1, 15: 16}, Wall: 1 << 60},
		"hold":           Hold{Held: true},
		"offset-guard":   OffsetGuard{At: 1 << 60},
		"offset-release": OffsetRelease{Channel: "orders", Source: "app", Partition: "p", WholeSource: true},
		"checked-put":    CheckedPut{Put: ChannelPut{Spec: []byte(`{"name":"orders"}`), IfVersion: 300, Discard: true}},
		"preserve": Preserve{ChannelIndex: 3, From: 10, To: 400, Parts: []PreservedPart{
			{Position: event.Position{Index: 12, Ordinal: 2}, Stamp: 1 << 60, Body: []byte("first")},
			{Position: event.Position{Index: 300}, Stamp: 1<<60 + 5, Body: []byte("second")},
		}},
		"purge-events": PurgeEvents{
			EmitterRef:     delivery.EmitterRef{ChannelIndex: 7, EmitterIndex: 8},
			Last:           300,
			PurgeSelection: PurgeSelection{PausedAt: 99, Seqs: []uint64{5, 299}},
			Letters:        true,
			Heads:          []Head{{Seq: 6, Position: p(1000, 4)}},
			LeftOut:        []uint64{299},
		},
		"job-steps": JobSteps{
			ID:         id,
			Epoch:      4,
			Node:       "n2",
			Finished:   []SeqRange{{First: 5, Next: 9}, {First: 200, Next: 300}},
			JobResults: JobResults{Delivered: 2, Failed: 1, Skipped: 4, Failures: []JobFailure{{p(1000, 4), 1, 410, "gone"}}},
			Discarded:  3,
			Resolved:   []uint64{5, 299},
			Filtered:   []uint64{6},
			FailedLetters: []Outcome{
				{First: 7, Last: 7, Kind: delivery.ReplayFailed, Attempts: 1, At: 99, Class: delivery.ClassPermanent, Status: 410, Reason: "gone", Fingerprint: 1 << 31},
			},
			Stopped: true,
		},
		"job-progress": JobProgress{
			ID:       id,
			Epoch:    4,
			Node:     "n2",
			From:     5,
			Next:     300,
			Resolved: []uint64{5, 299},
			JobResults: JobResults{
				Delivered: 2,
				Failed:    3,
				Skipped:   4,
				Gone:      5,
				TooEarly:  6,
				Failures:  []JobFailure{{p(1000, 4), 3, 410, "gone"}},
				Blocked:   []uint64{1 << 63},
			},
		},
		"replay-claim": ReplayClaim{
			EmitterRef: delivery.EmitterRef{ChannelIndex: 7, EmitterIndex: 8},
			Epoch:      4,
			Node:       "n2",
			ID:         id,
			Scheduled:  true,
			Force:      true,
			Seqs:       []uint64{1, 5, 1 << 40},
		},
		"replay-release": ReplayRelease{EmitterRef: delivery.EmitterRef{ChannelIndex: 7, EmitterIndex: 8}, Epoch: 4, Node: "n2", ID: id, Seqs: []uint64{300}},
		"discard":        Discard{EmitterRef: delivery.EmitterRef{ChannelIndex: 7, EmitterIndex: 8}, Intent: id, Seqs: []uint64{4, 5}},
	}
}

// golden returns the bytes of a committed fixture. have is used only to write a missing one.
func golden(t *testing.T, name string, have []byte) []byte {
	t.Helper()
	return frozen.Read(t, filepath.Join("testdata", "format", "v1", name+".bin"), have)
}

func TestGoldenCommandsDecodeForEver(t *testing.T) {
	all := samples()
	require.Len(t, all, int(LastKind), "a kind without a fixture")

	for name, c := range all {
		require.Equal(t, name, c.Kind().String())
		b := golden(t, name, Encode(c))
		got, err := Decode(b)
		require.NoError(t, err, name)
		require.Equal(t, c, got, name)
		require.Equal(t, b, Encode(c), "%s: the encoding changed", name)
	}
}

func TestGoldenStartOfAMoveTaskDecodesForEver(t *testing.T) {
	want := JobStart{
		ID:          [16]byte{1},
		EmitterRef:  delivery.EmitterRef{ChannelIndex: 7, EmitterIndex: 8},
		Target:      8,
		Interval:    1e9,
		Move:        true,
		Destination: "R",
	}

	for name, scope := range map[string][]uint64{"job-start-move": nil, "job-start-move-scope": {7, 300}} {
		want.Scope = scope
		b := golden(t, name, Encode(want))

		got, err := Decode(b)
		require.NoError(t, err)
		require.Equal(t, want, got)
		require.Equal(t, b, Encode(want))
	}
}

func TestGoldenStartOfAReschedulingReplayDecodesForEver(t *testing.T) {
	want := JobStart{
		ID:         [16]byte{1},
		EmitterRef: delivery.EmitterRef{ChannelIndex: 7, EmitterIndex: 8},
		Target:     8,
		FromLog:    true,
		Reschedule: true,
		Since:      1e18,
		Group:      Group{Until: 2e18},
	}
	b := golden(t, "job-start-reschedule", Encode(want))

	got, err := Decode(b)
	require.NoError(t, err)
	require.Equal(t, want, got)
	require.Equal(t, b, Encode(want))
}

func TestGoldenEntryDecodesForEver(t *testing.T) {
	e := Entry{Stamp: 1_700_000_000_123_456_789, Commands: [][]byte{Encode(Tick{}), Encode(Feature{Level: 1})}}
	b := golden(t, "entry", AppendEntry(nil, e.Stamp, e.Commands))
	got, err := DecodeEntry(b)
	require.NoError(t, err)
	require.Equal(t, e, got)
}

func TestGoldenResultsDecodeForEver(t *testing.T) {
	request := RequestResult{
		Status:       OK,
		Index:        1000,
		FirstOrdinal: 5,
		Count:        3,
		Accepted:     1,
		Duplicates:   2,
		Poisoned:     1,
		Dups:         []Dup{{Ordinal: 6, Of: event.Position{Index: 9, Ordinal: 1}}, {Ordinal: 7, Of: event.Position{Index: 1000, Ordinal: 5}, Conflict: true}},
	}
	gotRequest, err := DecodeRequestResult(golden(t, "result-request", request.Append(nil)))
	require.NoError(t, err)
	require.Equal(t, request, gotRequest)

	channel := ChannelResult{Status: HasDeliveries, Index: 7, Version: 3, Changed: true, Message: "emitter x"}
	gotChannel, err := DecodeChannelResult(golden(t, "result-channel", channel.Append(nil)))
	require.NoError(t, err)
	require.Equal(t, channel, gotChannel)

	removal := ChannelResult{Status: OK, Index: 7, Version: 4, Changed: true, Message: "emitter x", Losses: Losses{Events: 300, Jobs: 1}}
	gotRemoval, err := DecodeChannelResult(golden(t, "result-channel-losses", removal.Append(nil)))
	require.NoError(t, err)
	require.Equal(t, removal, gotRemoval)

	outcomes, err := DecodeOutcomesResult(golden(t, "result-outcomes", OutcomesResult{Status: StaleEpoch}.Append(nil)))
	require.NoError(t, err)
	require.Equal(t, StaleEpoch, outcomes.Status)

	plain, err := DecodePlainResult(golden(t, "result-plain", PlainResult{Status: TooMany, Message: "no"}.Append(nil)))
	require.NoError(t, err)
	require.Equal(t, PlainResult{Status: TooMany, Message: "no"}, plain)

	letters := LettersResult{
		Status: NoSuchIntent,
		States: []delivery.LetterState{
			delivery.LetterOpen, delivery.LetterNotFound, delivery.LetterResolved, delivery.LetterInProgress, delivery.LetterExhausted, delivery.LetterForbidden,
		},
	}
	gotLetters, err := DecodeLettersResult(golden(t, "result-letters", letters.Append(nil)))
	require.NoError(t, err)
	require.Equal(t, letters, gotLetters)
}

// An unknown kind or version may come from a later release, so it must be distinguishable from corrupt input.
func TestUnknownKindsAndVersionsAreUnknownNotMalformed(t *testing.T) {
	// The first byte of an encoding is its kind, and the second is its version.
	for _, b := range [][]byte{{0, 1}, {byte(LastKind) + 1, 1}, {255, 1}, {byte(KindTick), 0}, {byte(KindTick), 2}, {byte(KindRequest), 2, 1}} {
		_, err := Decode(b)
		require.ErrorIs(t, err, ErrUnknown)
		require.NotErrorIs(t, err, ErrMalformed)
	}

	entry := AppendEntry(nil, 1, nil)
	entry[1]++
	_, err := DecodeEntry(entry)
	require.ErrorIs(t, err, ErrUnknown)

	result := OutcomesResult{Status: OK}.Append(nil)
	result[1]++
	_, err = DecodeOutcomesResult(result)
	require.ErrorIs(t, err, ErrUnknown)
}

func TestTruncatedOrExtendedEncodingsAreMalformed(t *testing.T) {
	for name, c := range samples() {
		b := Encode(c)
		if c.Kind() == KindRequest || c.Kind() == KindSourceRequest || c.Kind() == KindJobMove || c.Kind() == KindRestoreRequest {
			continue // its body is opaque
		}

		for n := range b {
			_, err := Decode(b[:n])
			require.Error(t, err, "%s cut at %d", name, n)
		}

		_, err := Decode(append(bytes.Clone(b), 0))
		require.ErrorIs(t, err, ErrMalformed, name)
	}

	e := AppendEntry(nil, 5, [][]byte{Encode(Tick{})})
	for n := range e {
		_, err := DecodeEntry(e[:n])
		require.ErrorIs(t, err, ErrMalformed)
	}
}

func TestReasonsAreCutAtARune(t *testing.T) {
	// Each "é" takes two bytes, and the limit is in bytes.
	o := Outcomes{Outcomes: []Outcome{{First: 1, Last: 1, Kind: delivery.Failed, Reason: strings.Repeat("é", delivery.MaxReason)}}}
	got, err := Decode(Encode(o))
	require.NoError(t, err)
	require.Equal(t, strings.Repeat("é", delivery.MaxReason/2), got.(Outcomes).Outcomes[0].Reason)
}

func FuzzDecode(f *testing.F) {
	for _, c := range samples() {
		f.Add(Encode(c))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		c, err := Decode(b)
		if err != nil {
			return
		}
		// Any input that decodes must encode to the same bytes.
		require.Equal(t, b, Encode(c))
	})
}

func FuzzDecodeEntry(f *testing.F) {
	f.Add(AppendEntry(nil, 1, [][]byte{Encode(Tick{})}))
	f.Fuzz(func(t *testing.T, b []byte) {
		e, err := DecodeEntry(b)
		if err != nil {
			return
		}
		require.Equal(t, b, AppendEntry(nil, e.Stamp, e.Commands))
	})
}

func FuzzDecodeResults(f *testing.F) {
	f.Add(RequestResult{Status: OK, Dups: []Dup{{Ordinal: 1}}}.Append(nil))
	f.Add(ChannelResult{Status: OK, Message: "m"}.Append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		if r, err := DecodeRequestResult(b); err == nil {
			require.Equal(t, b, r.Append(nil))
		}
		if r, err := DecodeChannelResult(b); err == nil {
			require.Equal(t, b, r.Append(nil))
		}
		if r, err := DecodePlainResult(b); err == nil {
			require.Equal(t, b, r.Append(nil))
		}
		if r, err := DecodeLettersResult(b); err == nil {
			require.Equal(t, b, r.Append(nil))
		}
	})
}

// RequestBody is the shortcut by which log readers find a command's events. It must accept exactly the truncated
// commands that Decode accepts, or readers and the state machine would number events differently.
func TestRequestBodyFindsEventsExactlyWhereDecodeDoes(t *testing.T) {
	c := samples()["source-request"].(SourceRequest)
	b := Encode(c)

	// The first two bytes are the kind and the version, which RequestBody does not take.
	for n := 2; n <= len(b); n++ {
		_, err := Decode(b[:n])
		_, ok := RequestBody(KindSourceRequest, b[2:n])
		require.Equal(t, n >= len(b)-len(c.Body), ok, "cut at %d", n)
		require.Equal(t, err == nil, ok, "cut at %d", n)
	}
}
