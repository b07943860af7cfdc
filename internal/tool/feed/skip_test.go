package feed

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
)

// strictCluster rejects a request at its first event that contains "bad".
type strictCluster struct{ *cluster }

func (c strictCluster) Send(ctx context.Context, channel string, body []byte, contentType string, o client.SendOptions) (apitype.SendResult, error) {
	if len(body) == 0 && !strings.HasSuffix(o.Partition, fingerprintSuffix) {
		c.offset = o.Offset
		return apitype.SendResult{}, nil
	}

	i := slices.IndexFunc(split(body, contentType), func(data string) bool { return strings.Contains(data, "bad") })
	if i < 0 {
		return c.cluster.Send(ctx, channel, body, contentType, o)
	}
	return apitype.SendResult{}, &client.Problem{Problem: apitype.Problem{
		Status:  400,
		Title:   "bad",
		Ordinal: &i,
		Line:    i + 1,
		Column:  7,
		Byte:    new(int64(99)),
		Detail:  fmt.Sprintf("event %d: line %d, column 7 (byte 99): no good", i, i+1),
	}}
}

func TestARejectionHasOnlyTheLineOfTheFile(t *testing.T) {
	text, _ := numbered(1234)
	path := file(t, "a.jsonl", text+"{\"a\": bad}\n")
	require.EqualError(t, New(Config{}, strictCluster{&cluster{}}).File(ctx, path), path+":1235: 400 bad: column 7: no good")
}

func TestSkippingReportsEachInvalidLineOnceAndSendsAllOthers(t *testing.T) {
	invalid := []string{`"bad"`, `{"a":`, `{"a":1`, `{"a":"b`, `{"a": bad}`, "[INFO] up", "{},", "\"\xff\"", `[{"a":1}`}
	var text strings.Builder
	var want []string
	var wantLines []uint64
	for line := uint64(1); line <= 400; line++ {
		if line%4 == 1 || line > 395 {
			wantLines = append(wantLines, line)
			fmt.Fprintln(&text, invalid[len(wantLines)%len(invalid)])
		} else {
			want = append(want, fmt.Sprintf(`{"n":%d}`, line))
			fmt.Fprintln(&text, want[len(want)-1])
		}
	}

	for _, maxEvents := range []int{1, 7, 1000} {
		var lines []uint64
		c := strictCluster{&cluster{}}
		cfg := Config{Source: "s", Close: true, MaxEvents: maxEvents, Skip: func(e *LineError) { lines = append(lines, e.Line) }}

		// The second run resumes after everything, so it has nothing to report.
		for range 2 {
			require.NoError(t, New(cfg, c).Stream(ctx, "-", strings.NewReader(text.String())))
			require.Equal(t, want, c.accepted)
			require.ElementsMatch(t, wantLines, lines)
		}
	}
}

func TestSkippingNeverSendsPiecesOfABrokenDocument(t *testing.T) {
	for _, text := range []string{
		"{\n  \"a\": oops,\n  \"b\": [\n    1\n  ]\n}\n",
		"{ // comment\n  \"b\": [\n    1\n  ]\n}\n",
		"[\n{\"a\": oops},\n{\"a\": 1}\n]\n",
		"{\"items\":[\n{\"a\":1},\n{\"a\":2,},\n{\"a\":3}\n]}\n",
		"{\"items\":[\n{\"a\":1},\n{\"a\":2}\n",
		"{\"items\":[\n{\n\"a\":[\n1\n],\n}]}\n",
		"{\r\n\r\n  \"a\": [\r\n  2\r\n ],\r\n}\r\n",
		"{\n// comment\n  \"a\": [\n  2\n ]\n}\n",
		"[{\"a\":1}\n,{\"a\":[\n2\n],}\n]\n",
		"var rows = [\n  {\"a\":1},\n  {\"a\":3}\n];\n",
		"[{\"specversion\":\"1.0\", oops},\n {\"a\":1}\n]\n",
		"\"rows\": [\n  {\"a\":3}\n]\n",
	} {
		// A slow pipe has not yet delivered the second line when the first turns out to be broken.
		for _, from := range []io.Reader{strings.NewReader(text), iotest.OneByteReader(strings.NewReader(text))} {
			c := &cluster{}
			assert.ErrorContains(t, New(Config{Skip: func(*LineError) {}}, c).Stream(ctx, "-", from), "invalid JSON", text)
			assert.Empty(t, c.accepted, text)
		}
	}
}

func TestSkippingGoesPastTheOtherLinesOfALog(t *testing.T) {
	text := "[ERROR] failed\n\tat main.go:7\n1\n{},\n{},\n2\n{\"a\":[\n\n3\n4\n"

	var lines []uint64
	c := &cluster{}
	require.NoError(t, New(Config{Skip: func(e *LineError) { lines = append(lines, e.Line) }}, c).File(ctx, file(t, "a.log", text)))
	require.Equal(t, []string{"1", "2", "3", "4"}, c.accepted)
	require.Equal(t, []uint64{1, 2, 4, 5, 7}, lines)
}

func TestSkippingGoesPastABrokenBatchAndAnOverlongLine(t *testing.T) {
	e := cloudEvents(2)
	text := "[" + e[0] + `,{"spec` + "\n1\n[" + e[1] + "\n2\n" + strings.Repeat("x", maxRecord+10) + "\n3\n"

	var lines []uint64
	c := &cluster{}
	require.NoError(t, New(Config{Skip: func(e *LineError) { lines = append(lines, e.Line) }}, c).File(ctx, file(t, "a.jsonl", text)))
	require.Equal(t, []string{e[0], "1", e[1], "2", "3"}, c.accepted)
	require.Equal(t, []uint64{1, 3, 5}, lines)
}

func TestARateSpreadsTheEventsEvenly(t *testing.T) {
	text, want := numbered(500)
	path := file(t, "a.jsonl", text)

	synctest.Test(t, func(t *testing.T) {
		const interval = time.Second / 50
		start := time.Now()
		c := &cluster{}
		c.after = func(int) error {
			require.LessOrEqual(t, len(c.accepted), int((time.Since(start)+pacedRequest+time.Millisecond)/interval))
			return nil
		}

		require.NoError(t, New(Config{Interval: interval}, c).File(ctx, path))
		require.Equal(t, want, c.accepted)
		require.Less(t, time.Since(start), 10*time.Second)
	})
}
