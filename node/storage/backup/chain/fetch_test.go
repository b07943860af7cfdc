package chain

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/node/storage/backup/archive"
	"penstock/wal/bucket"
)

// takeBusyFull takes a full backup under traffic, and uploads the log after it. It returns the index of the backup.
func (h *harness) takeBusyFull() uint64 {
	index := h.Applied() + 1

	h.busyDuringFull = true
	h.takeFull()
	h.busyDuringFull = false

	h.uploadLog()
	return index
}

// logAfterNewestFull returns the uploads that a restore of the newest moment applies.
func (h *harness) logAfterNewestFull() []*upload {
	catalog := h.catalog()
	return catalog.routes().logAfter(catalog.fulls[len(catalog.fulls)-1])
}

// withTwoFulls fills the bucket with two full backups, and the log between and after them. It returns their indexes.
func (h *harness) withTwoFulls() (older, newer uint64) {
	h.traffic(3)
	h.step()
	older = h.Applied()

	h.traffic(2)
	h.NewTerm()
	h.traffic(2)
	newer = h.takeBusyFull()

	h.NewTerm()
	h.traffic(4)
	h.uploadLog()
	return older, newer
}

func TestFetchRestoresEveryMomentOfAChain(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		older, _ := h.withTwoFulls()

		h.requireRestoresFrom(older)

		_, err := Fetch(t.Context(), h.store, Request{BeforeIndex: older})
		require.ErrorContains(t, err, "before the oldest full backup")
	})
}

func TestFetchReadsUploadsOfTwoLeadersThatOverlap(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.step()
		first := h.Applied()
		reported, _ := h.uploader.Progress()
		h.traffic(4)
		h.uploadLog()

		// The next leader has only an old report, and cuts the same entries at other places.
		h.NewTerm()
		h.traffic(3)
		h.uploader.follow(reported)
		h.uploader.cfg.Sizes.LogBytes *= 2
		h.uploadLog()

		require.Len(t, h.catalog().Spans(), 1)
		h.requireRestoresFrom(first)
	})
}

func TestFetchLeavesOutTheEntriesFromTheRequestedTimeOn(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		older, newer := h.withTwoFulls()

		for _, index := range []uint64{older + 2, newer - 1, newer, newer + 1, newer + 2, h.Applied()} {
			entry, err := command.DecodeEntry(h.entry(index).Data)
			require.NoError(t, err)
			at := time.Unix(0, entry.Stamp)

			require.True(t, h.requireRestores(Request{Before: at}, index-1).LeavesOut())
			require.True(t, at.Equal(h.requireRestores(Request{Before: at.Add(1)}, index).Header.Created))
		}
	})
}

func TestFetchLeavesOutTheLogThatTheMomentNoLongerKeeps(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		_, newer := h.withTwoFulls()
		require.Greater(t, h.Machine.Horizon(), newer)

		// The entries below the horizon may have payloads that the cluster has erased.
		fetched := h.requireRestores(Request{}, h.Applied())
		require.Equal(t, h.Machine.Horizon()-1, fetched.Header.Base)
	})
}

// damages are the ways in which an upload of several parts can go bad in a bucket.
var damages = map[string]func(objects, *upload){
	"its first part is missing": func(o objects, u *upload) { delete(o, u.parts[0].key()) },
	"its first part is cut off": func(o objects, u *upload) { o[u.parts[0].key()] = o[u.parts[0].key()][1:] },
	"its last byte has changed": func(o objects, u *upload) {
		key := u.parts[len(u.parts)-1].key()
		o[key] = slices.Clone(o[key])
		o[key][len(o[key])-1]++
	},
}

func TestFetchNamesTheLastGoodMomentBeforeADamagedUploadOfTheLog(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		_, newer := h.withTwoFulls()
		intact := h.store.objects

		for _, u := range h.logAfterNewestFull() {
			for name, damage := range damages {
				h.store.objects = maps.Clone(intact)
				damage(h.store.objects, u)

				_, err := Fetch(t.Context(), h.store, Request{})
				require.ErrorIs(t, err, archive.ErrDamaged, name)
				var broken *BrokenError
				require.ErrorAs(t, err, &broken, name)

				lastGood := max(u.base, newer)
				require.Equal(t, lastGood, broken.LastGood.Index, name)
				h.requireRestores(Request{BeforeIndex: lastGood + 1}, lastGood)
			}
		}
	})
}

func TestFetchNamesTheEntriesOfAnUploadThatIsGone(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.withTwoFulls()
		gone := h.logAfterNewestFull()[1]
		require.NoError(t, remove(t.Context(), h.store, gone))

		_, err := Fetch(t.Context(), h.store, Request{})
		require.ErrorIs(t, err, archive.ErrDamaged)
		require.ErrorContains(t, err, fmt.Sprintf("the entries %d to %d are missing", gone.base+1, gone.end.Index))
	})
}

func TestFetchFallsBackToAnOlderFullBackup(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.withTwoFulls()
		intact, fulls := h.store.objects, h.catalog().fulls

		for name, damage := range damages {
			h.store.objects = maps.Clone(intact)
			damage(h.store.objects, fulls[1])
			fetched := h.requireRestores(Request{}, h.Applied())
			require.Len(t, fetched.Skipped, 1, name)

			damage(h.store.objects, fulls[0])
			_, err := Fetch(t.Context(), h.store, Request{})
			require.ErrorIs(t, err, archive.ErrDamaged, name)
		}
	})
}

func TestFetchRejectsALogThatContinuesAnotherHistory(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.NewTerm()
		h.traffic(1)
		h.step()
		last, _ := h.uploader.Progress()
		h.Commit(command.Tick{})

		piece, err := h.uploader.readLog(last.Logged, h.Applied())
		require.NoError(t, err)
		piece.header.BaseTerm--
		_, err = h.uploader.put(t.Context(), piece.name(), piece.write)
		require.NoError(t, err)

		_, err = Fetch(t.Context(), h.store, Request{})
		require.ErrorIs(t, err, archive.ErrDamaged)
		require.ErrorContains(t, err, "another history")
	})
}

func TestFetchRejectsAFullBackupWithAnotherStateThanItsHeaderSays(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.step()
		full := h.catalog().fulls[0]
		header := h.requireRestores(Request{}, h.Applied()).Header
		require.NoError(t, remove(t.Context(), h.store, full))

		header.StateHash = "other"
		_, err := h.uploader.put(t.Context(), full.uploadName, func(w io.Writer) error {
			return archive.Write(w, header, bytes.NewReader(h.snapshot()), func(index uint64) (archive.Entry, error) { return h.entry(index), nil })
		})
		require.NoError(t, err)

		_, err = Fetch(t.Context(), h.store, Request{})
		require.ErrorIs(t, err, archive.ErrDamaged)
	})
}

func TestDownloadRejectsContentThatDiffersFromItsName(t *testing.T) {
	for field, change := range map[string]func(*uploadName){
		"cluster": func(n *uploadName) { n.cluster = strings.Repeat("f", 32) },
		"kind":    func(n *uploadName) { n.kind = fullKind },
		"base":    func(n *uploadName) { n.base-- },
		"index":   func(n *uploadName) { n.end.Index++ },
	} {
		piece, store := somePiece([]byte("one")), objects{}
		name := piece.name()
		change(&name)
		_, err := put(t.Context(), store, someKey, nil, defaultPartBytes, name, piece.write)
		require.NoError(t, err)

		catalog := store.catalog(t)
		_, err = readEntries(store, nil, slices.Concat(catalog.fulls, catalog.logs)[0])
		require.ErrorIs(t, err, archive.ErrDamaged, field)
	}
}

func TestFetchDoesNotTakeAnOutageForDamage(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.withTwoFulls()

		brokenConnection := fmt.Errorf("read the object: %w", io.ErrUnexpectedEOF)
		for _, fault := range []error{errAway, brokenConnection, bucket.ErrRejected, bucket.ErrNotFound} {
			for _, failing := range []string{"/full/", "/log/"} {
				h.store.setFault(func(method, key string) error {
					if method == "GET" && strings.Contains(key, failing) {
						return fault
					}
					return nil
				})

				_, err := Fetch(t.Context(), h.store, Request{})
				require.ErrorIs(t, err, ErrNotRead)
				require.NotErrorIs(t, err, archive.ErrDamaged)
				require.NotContains(t, err.Error(), "--before-index")
			}
		}
	})
}

func TestFetchOutlastsAShortOutage(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.withTwoFulls()

		for failing, outage := range map[string]time.Duration{"LIST": time.Second, "GET": 45 * time.Second} {
			ends := time.Now().Add(outage)
			h.store.setFault(func(method, _ string) error {
				if method == failing && time.Now().Before(ends) {
					return errAway
				}
				return nil
			})
			h.requireRestores(Request{}, h.Applied())
		}
	})
}

func TestFetchedBackupFailsIfItsEntriesArePrunedBeforeItIsWritten(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.withTwoFulls()
		fetched, err := Fetch(t.Context(), h.store, Request{})
		require.NoError(t, err)

		h.store.setFault(func(string, string) error { return bucket.ErrNotFound })
		stream := fetched.Open(t.Context())
		defer stream.Close()

		_, err = io.ReadAll(stream)
		require.ErrorContains(t, err, "deleted after the listing")
	})
}

func TestFetchNeverGuessesTheCluster(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		_, err := Fetch(t.Context(), h.store, Request{})
		require.ErrorContains(t, err, "backup.s3.prefix")

		h.step()
		other := somePiece([]byte("one"))
		other.header.ClusterID = strings.Repeat("f", 32)
		_, err = h.uploader.put(t.Context(), other.name(), other.write)
		require.NoError(t, err)

		_, err = Fetch(t.Context(), h.store, Request{})
		require.ErrorContains(t, err, "--cluster-id")
		_, err = Fetch(t.Context(), h.store, Request{ClusterID: "abc"})
		require.ErrorContains(t, err, `no backup of a cluster "abc"`)
		h.requireRestores(Request{ClusterID: someCluster[:4]}, h.Applied())
	})
}

func TestFetchedBackupFailsIfItsEntriesChangeBeforeItIsWritten(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.traffic(3)
		h.step()
		fetched, err := Fetch(t.Context(), h.store, Request{})
		require.NoError(t, err)

		parts := h.catalog().fulls[0].parts
		beforeLast := h.store.objects[parts[len(parts)-2].key()]
		beforeLast[len(beforeLast)-1]++

		stream := fetched.Open(t.Context())
		defer stream.Close()
		_, err = io.ReadAll(stream)
		require.ErrorIs(t, err, archive.ErrDamaged)
	})
}
