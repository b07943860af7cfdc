package dlq

import (
	"bytes"
	"errors"
	"fmt"
	"iter"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"penstock/internal/vfs"
	"penstock/internal/vfs/errfs"
	"penstock/internal/vfs/memfs"
)

// recordSeq returns the records as the iterator that Rebuild takes.
func recordSeq(rs ...Record) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		for _, r := range rs {
			if !yield(r, nil) {
				return
			}
		}
	}
}

func TestGetReadsOneRecordByID(t *testing.T) {
	v := open(t, memfs.New(), sealAfter(3))
	for n := 1; n <= 9; n++ {
		require.NoError(t, v.Append(t.Context(), records(n, n)))
	}

	for n := 1; n <= 9; n++ {
		r, ok, err := v.Get(record(n).ID)
		require.NoError(t, err)
		require.True(t, ok)
		require.Equal(t, record(n), r)
	}

	_, ok, err := v.Get("nothing")
	require.NoError(t, err)
	require.False(t, ok)
}

func TestExportIsByteExact(t *testing.T) {
	fsys := memfs.New()
	v := open(t, fsys, sealAfter(3))
	var want strings.Builder
	for n := 1; n <= 7; n++ {
		require.NoError(t, v.Append(t.Context(), records(n, n)))
		want.WriteString(lineOf(t, record(n)))
	}

	// A record that is stored twice is exported once.
	require.NoError(t, v.Append(t.Context(), records(7, 7)))

	var got bytes.Buffer
	n, err := v.Export(t.Context(), &got, nil)
	require.NoError(t, err)
	require.Equal(t, 7, n)
	require.Equal(t, want.String(), got.String())

	got.Reset()
	n, err = v.Export(t.Context(), &got, func(r *Record) bool { return r.Seq == 5 })
	require.NoError(t, err)
	require.Equal(t, 1, n)
	require.Equal(t, lineOf(t, record(5)), got.String())

	_, err = v.Export(t.Context(), failingWriter{}, nil)
	require.Error(t, err)
}

type failingWriter struct{}

func (failingWriter) Write([]byte) (int, error) { return 0, errors.New("broken pipe") }

// Rebuild restores dead letters from the log after files were lost. It adds only those whose ids the volume lacks.
func TestRebuildAddsMissingRecordsAndIsIdempotent(t *testing.T) {
	v := open(t, memfs.New())
	require.NoError(t, v.Append(t.Context(), records(1, 2)))
	newer := record(2)
	newer.Epoch, newer.Owner = 8, "n1"

	added, err := v.Rebuild(t.Context(), recordSeq(record(1), newer, record(3)), allOpen)
	require.NoError(t, err)
	require.Equal(t, 1, added, "only record 3 was missing")

	added, err = v.Rebuild(t.Context(), recordSeq(record(1), record(2), newer, record(3)), allOpen)
	require.NoError(t, err)
	require.Zero(t, added)

	got := latestRecords(t, v)
	require.Len(t, got, 3)
	require.Equal(t, record(2), got[record(2).ID], "an existing record is kept, because it has more detail than a rebuilt one")

	broken := func(yield func(Record, error) bool) { yield(Record{}, errors.New("the log is not readable")) }
	_, err = v.Rebuild(t.Context(), broken, allOpen)
	require.ErrorContains(t, err, "the log is not readable")
}

// Prune deletes every record that neither of its callbacks wants. The first sees only the id, and the second sees the
// parsed record.
func TestPruneKeepsOnlyTheRecordsThatTheCallerClaims(t *testing.T) {
	v := open(t, memfs.New(), sealAfter(3))
	require.NoError(t, v.Append(t.Context(), records(1, 8)))
	require.NoError(t, v.Append(t.Context(), records(9, 12)))

	// Record 6 is claimed by its id, and records 3, 9 and 12 by their content.
	knownOpen := func(id string) bool { return id == record(6).ID }
	keep := func(r *Record) bool {
		require.NotEqual(t, record(6).ID, r.ID, "a record that is claimed by its id needn't be parsed")
		return r.Seq%3 == 0
	}

	removed, err := v.Prune(t.Context(), knownOpen, keep)
	require.NoError(t, err)
	require.Equal(t, 8, removed)
	require.Len(t, latestRecords(t, v), 4)
}

// TestRandomVolumes compares the volume with a map over random appends, updates, merges and restarts.
func TestRandomVolumes(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		fsys := memfs.New()
		cfg := Config{NodeID: "n1", FS: fsys, SegmentBytes: 2500, MaxFiles: 8, SealAge: time.Nanosecond}
		v, err := Open(dir, cfg)
		require.NoError(rt, err)

		model := map[string]int{} // id -> redeliveries
		for range rapid.IntRange(1, 30).Draw(rt, "steps") {
			n := rapid.IntRange(1, 12).Draw(rt, "n")
			id := record(n).ID

			actions := []string{"append", "append", "append", "resolve", "failed replay", "maintain", "restart"}
			switch rapid.SampledFrom(actions).Draw(rt, "action") {
			case "append":
				r := record(n)
				r.RedeliveryCount = model[id]
				require.NoError(rt, v.Append(rt.Context(), []Record{r}))
				model[id] = r.RedeliveryCount
			case "resolve":
				require.NoError(rt, v.Update(rt.Context(), []Change{{ID: id, Resolved: true}}))
				delete(model, id)
			case "failed replay":
				count := rapid.IntRange(0, 9).Draw(rt, "count")
				require.NoError(rt, v.Update(rt.Context(), []Change{failedReplay(id, count)}))
				if old, ok := model[id]; ok {
					model[id] = max(old, count)
				}
			case "maintain":
				require.NoError(rt, v.Maintain())
			case "restart":
				require.NoError(rt, v.Close())
				v, err = Open(dir, cfg)
				require.NoError(rt, err)
			}

			got := map[string]int{}
			for _, r := range latestRecords(rt, v) {
				got[r.ID] = r.RedeliveryCount
			}
			require.Equal(rt, model, got)

			require.Equal(rt, len(model), statsOf(rt, v).Dead)
		}
		require.NoError(rt, v.Close())
	})
}

// An export has every record that exists throughout it, even if its file is sealed, rewritten or merged between two
// reads.
func TestExportDuringAReplayHasEveryOpenRecord(t *testing.T) {
	for _, sealed := range []bool{false, true} {
		for nth := 1; nth <= 6; nth++ {
			fsys := errfs.Wrap(memfs.New(), nil)
			v, err := Open("/dlq", Config{NodeID: "n1", FS: fsys})
			require.NoError(t, err)

			// Ten records lie in the active file, or in two sealed ones.
			for i := range 10 {
				r := Record{ID: fmt.Sprintf("%032d", i), State: Dead, Channel: "c", Emitter: "e", Seq: uint64(i + 1)}
				r.Position.Index = uint64(i + 1)
				require.NoError(t, v.Append(t.Context(), []Record{r}))
				if sealed && i%5 == 4 {
					require.NoError(t, v.locked(v.sealActive))
				}
			}

			// At the export's nth read, record 0 is resolved and the files are merged.
			reads := 0
			fsys.Set(func(op errfs.Op) error {
				if op.Kind != errfs.Read || !strings.HasSuffix(op.Path, ".jsonl") {
					return nil
				}
				if reads++; reads == nth {
					require.NoError(t, v.Update(t.Context(), []Change{{ID: fmt.Sprintf("%032d", 0), Resolved: true}}))
					require.NoError(t, v.locked(v.compact))
				}
				return nil
			})

			var out bytes.Buffer
			_, err = v.Export(t.Context(), &out, nil)
			require.NoError(t, err)
			for i := 1; i < 10; i++ {
				require.Equal(t, 1, strings.Count(out.String(), fmt.Sprintf("%032d", i)), "record %d, sealed %v, change at read %d", i, sealed, nth)
			}

			fsys.Set(nil)
			require.NoError(t, v.Close())
		}
	}
}

// locked runs one internal step, such as sealing or merging, under the lock that Maintain would hold.
func (v *Volume) locked(do func() error) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	return do()
}

func TestEveryReaderJudgesAnIDByItsLatestRecord(t *testing.T) {
	for _, sameFile := range []bool{true, false} {
		fsys := memfs.New()
		v := open(t, fsys)

		// Record 1 is stored twice, the second time with a higher epoch.
		newer := record(1)
		newer.Epoch++
		require.NoError(t, v.Append(t.Context(), records(1, 2)))
		if !sameFile {
			require.NoError(t, v.locked(v.sealActive))
		}
		require.NoError(t, v.Append(t.Context(), []Record{newer}))

		check := func() {
			got, _, err := v.Get(newer.ID)
			require.NoError(t, err)
			require.Equal(t, newer, got)
			require.Equal(t, newer, latestRecords(t, v)[newer.ID])
		}
		check()

		require.NoError(t, v.Close())
		v = open(t, fsys)
		check()

		// Prune would reject the earlier copy, which must not take the later one with it.
		_, err := v.Prune(t.Context(), noneKnownOpen, func(r *Record) bool { return r.Epoch == newer.Epoch })
		require.NoError(t, err)
		check()
		require.Equal(t, 1, v.Len())
	}
}

// beforeOpen calls its hook before the next Open.
type beforeOpen struct {
	vfs.FS
	hook atomic.Pointer[func()]
}

func (f *beforeOpen) Open(name string) (vfs.File, error) {
	if hook := f.hook.Swap(nil); hook != nil {
		(*hook)()
	}
	return f.FS.Open(name)
}

// Sealing renames the active file. That must not make Get miss a record between looking up its file and opening it.
func TestGetFindsARecordWhoseFileIsSealedMeanwhile(t *testing.T) {
	fsys := &beforeOpen{FS: memfs.New()}
	v := open(t, fsys)
	require.NoError(t, v.Append(t.Context(), []Record{record(1)}))

	// The active file is replaced at the worst moment, unless Get's lock rules that out.
	fsys.hook.Store(new(func() {
		if !v.mu.TryLock() {
			return
		}
		v.mu.Unlock()
		require.NoError(t, v.sealActive())
		require.NoError(t, v.Append(t.Context(), []Record{record(2)}))
	}))

	_, found, err := v.Get(record(1).ID)
	require.NoError(t, err)
	require.True(t, found)
}
