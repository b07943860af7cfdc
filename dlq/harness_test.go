package dlq

import (
	"errors"
	"flag"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"penstock/event"
	"penstock/internal/delivery"
	"penstock/internal/formats"
	"penstock/internal/untrusted"
	"penstock/internal/vfs"
)

// TestMain limits the number of random volumes. For more, run: go test ./dlq -run Random -rapid.checks=2000.
func TestMain(m *testing.M) {
	flag.Parse()
	given := false
	flag.Visit(func(f *flag.Flag) { given = given || f.Name == "rapid.checks" })
	if !given {
		_ = flag.Set("rapid.checks", "20") // of rapid, which is always linked in
	}
	goleak.VerifyTestMain(m)
}

const dir = "/dlq"

// startTime is the time around which the test records were written, and at which test clocks start.
var startTime = time.Date(2026, 1, 2, 3, 4, 5, 600700800, time.UTC)

// record returns a complete record, which n makes unique. Its line takes about 1,200 bytes.
func record(n int) Record {
	return Record{
		ID:              fmt.Sprintf("%032x", n),
		State:           Dead,
		At:              startTime.Add(time.Duration(n) * time.Second),
		Channel:         "orders",
		Emitter:         "billing",
		EmitterRef:      delivery.EmitterRef{ChannelIndex: 5, EmitterIndex: 2},
		Seq:             uint64(n),
		Position:        event.Position{Index: 100 + uint64(n), Ordinal: 3},
		BatchID:         "c0ffee",
		Owner:           "n1",
		Epoch:           7,
		Class:           delivery.ClassTransient,
		Status:          503,
		Cause:           "retry.ttl 30m0s used up after 12 attempts",
		Reason:          "503 Service Unavailable",
		RedeliveryCount: 1,
		Limits:          delivery.Limits{TTL: 30 * time.Minute, MaxAttempts: 0, MaxRetries: 5},
		AttemptCount:    12,
		FirstFailedAt:   startTime.Add(-time.Hour),
		LastFailedAt:    startTime,
		Attempts: []delivery.Attempt{
			{
				At:     startTime.Add(-time.Hour),
				Class:  delivery.ClassTransient,
				Status: 503,
				Reason: "503 Service Unavailable",
				Body:   untrusted.Stored([]byte("try <later> & again")),
			},
			{At: startTime, Class: delivery.ClassTransient, Reason: "connection refused", Body: untrusted.Stored([]byte{0xff, 0})},
		},
		Event: event.Event{
			ID:              fmt.Sprintf("e%d", n),
			Source:          "/shop",
			Type:            "order.created",
			Subject:         "käse\u2028",
			Time:            "2026-01-02T03:04:05Z",
			DataContentType: "application/json",
			DataSchema:      "https://example.com/s",
			Extensions:      []event.Extension{{Name: "partitionkey", Value: "k"}, {Name: "sequence", Value: "12", Kind: event.ExtensionInteger}},
			DataKind:        event.DataJSON,
			Data:            []byte(fmt.Sprintf(`{"n":%d,"big":228930314431312345,"a":1,"a":2}`, n)),
		},
	}
}

// records returns the records from..to, inclusive.
func records(from, to int) (out []Record) {
	for n := from; n <= to; n++ {
		out = append(out, record(n))
	}
	return out
}

// resolved returns the changes that remove the records with these numbers.
func resolved(numbers ...int) (changes []Change) {
	for _, n := range numbers {
		changes = append(changes, Change{ID: record(n).ID, Resolved: true})
	}
	return changes
}

// noneKnownOpen makes Prune ask its keep function about every record.
func noneKnownOpen(string) bool { return false }

// allOpen makes Rebuild accept every record.
func allOpen(*Record) bool { return true }

// sealAfter makes a volume seal its active file once that holds n test records.
func sealAfter(n int64) func(*Config) {
	return func(c *Config) { c.SegmentBytes = n * 1000 }
}

func statsOf(t require.TestingT, v *Volume) Stats {
	st, err := v.Stats()
	require.NoError(t, err)
	return st
}

// open opens the volume of node n1, and closes it when the test ends.
func open(t *testing.T, fsys vfs.FS, change ...func(*Config)) *Volume {
	t.Helper()
	cfg := Config{NodeID: "n1", FS: fsys}
	for _, c := range change {
		c(&cfg)
	}

	v, err := Open(dir, cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, v.Close()) })
	return v
}

// storedRecords returns every record in the volume's files in order, including those that a later one supersedes.
func storedRecords(t *testing.T, v *Volume) (out []Record) {
	t.Helper()
	for _, number := range v.numbers() {
		name := v.nameOf(number)
		size := int64(-1) // the whole file
		if name == activeName {
			size = v.active.size
		}
		require.NoError(t, v.records(name, size, func(r Record) error {
			out = append(out, r)
			return nil
		}))
	}
	return out
}

// ids returns the records' ids without leading zeros, which gives "3" for record(3).
func ids(records []Record) (out []string) {
	for _, r := range records {
		out = append(out, strings.TrimLeft(r.ID, "0"))
	}
	return out
}

// fileNames lists the volume's directory, apart from the lock and the identity file.
func fileNames(t *testing.T, fsys vfs.FS) (out []string) {
	t.Helper()
	entries, err := fsys.ReadDir(dir)
	require.NoError(t, err)
	for _, e := range entries {
		if e.Name() != lockName && e.Name() != identityName {
			out = append(out, e.Name())
		}
	}
	return out
}

// readFile returns the content of a file in the volume's directory.
func readFile(t *testing.T, fsys vfs.FS, name string) string {
	t.Helper()
	b, err := vfs.ReadFile(fsys, dir+"/"+name)
	require.NoError(t, err)
	return string(b)
}

// writeFile replaces a file in the volume's directory, without the volume's knowledge.
func writeFile(t *testing.T, fsys vfs.FS, name, content string) {
	t.Helper()
	require.NoError(t, fsys.MkdirAll(dir, dirMode))
	require.NoError(t, vfs.WriteFileAtomic(fsys, dir+"/"+name, []byte(content), 0o600))
}

func lineOf(t *testing.T, r Record) string {
	t.Helper()
	b, err := r.AppendLine(nil)
	require.NoError(t, err)
	return string(b)
}

// records calls fn for each valid record in a file, and logs and skips damaged lines.
func (v *Volume) records(name string, size int64, fn func(Record) error) error {
	return v.eachLine(name, size, func(at span, line []byte, whole bool) error {
		err := errors.New("line is too long or torn")
		var r Record
		if line != nil && whole {
			r, err = ParseLine(line)
		}
		if errors.Is(err, formats.ErrOtherVersion) {
			return err
		}
		if err != nil {
			v.log.Error("damaged line in dead-letter file skipped", "file", name, "byte", at.from, "error", err)
			return nil
		}
		return fn(r)
	})
}
