package chain

import (
	"bytes"
	"context"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/json"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"filippo.io/age"
	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/formats"
	"penstock/internal/testkit/frozen"
	"penstock/node/storage/backup/archive"
	"penstock/node/storage/backup/encryption"
	"penstock/wal/bucket"
)

// objects is a store that one goroutine writes. Each page of a listing has one object.
type objects map[string][]byte

func (o objects) Put(_ context.Context, key string, data []byte, _ string) (string, error) {
	o[key] = data
	return "", nil
}

func (o objects) Get(_ context.Context, key string, _ func()) ([]byte, string, error) {
	return o[key], "", nil
}

func (o objects) Delete(_ context.Context, key string) error {
	delete(o, key)
	return nil
}

func (o objects) List(_ context.Context, prefix, page string) ([]bucket.Listed, string, error) {
	for _, key := range o.keys() {
		if key > page && strings.HasPrefix(key, prefix) {
			return []bucket.Listed{{Key: key, Bytes: int64(len(o[key]))}}, key, nil
		}
	}
	return nil, "", nil
}

func (o objects) keys() []string { return slices.Sorted(maps.Keys(o)) }

func (o objects) catalog(t *testing.T) *Catalog {
	catalogs, err := List(t.Context(), o, "")
	require.NoError(t, err)
	require.Len(t, catalogs, 1)
	return catalogs[0]
}

const someCluster = "0123456789abcdef0123456789abcdef"

// someKey is the key of the cluster in a test bed.
var someKey = keyOfBed()

func keyOfBed() authKey {
	secret := event.HashKey{1}
	key, _ := hkdf.Key(sha256.New, secret[:], nil, "penstock backup chain", sha256.Size)
	return key
}

// somePart has a well-formed name, which joins any other that it meets at the same index.
func somePart(k kind, base uint64, end Moment, number int, size int64, last bool) part {
	end.Link = unknownLink
	p := part{
		uploadName: uploadName{
			cluster:    someCluster,
			kind:       k,
			base:       base,
			end:        end,
			id:         unknownLink,
			baseLink:   unknownLink,
			recipients: encryption.Recipients{}.Fingerprint(),
		},
		number:   number,
		bytes:    size,
		last:     last,
		previous: unknownLink,
		digest:   digestOf(nil),
	}
	p.tag = someKey.tag(p)
	return p
}

var someTime = time.Date(2027, 1, 5, 14, 3, 7, 250_000_000, time.UTC)

func somePiece(entries ...[]byte) logPiece {
	p := logPiece{
		baseLink: unknownLink,
		endLink:  unknownLink,
		header: archive.Header{
			Cluster:   "prod",
			ClusterID: someCluster,
			Node:      "n1",
			Version:   "0.3.0",
			Created:   someTime,
			Base:      40,
			BaseTerm:  2,
			Index:     40 + uint64(len(entries)),
			Term:      2,
			LogOnly:   true,
		},
	}
	for i, data := range entries {
		p.entries = append(p.entries, archive.Entry{Index: 41 + uint64(i), Term: 2, Command: true, Data: data})
	}
	return p
}

func readEntries(store objects, identities encryption.Identities, u *upload) (entries []archive.Entry, err error) {
	d := newDownload(context.Background(), store, identities, []*upload{u})
	defer d.close()
	err = d.next(func(r *archive.Reader) error {
		return r.Entries(func(e archive.Entry) error {
			entries = append(entries, e)
			return nil
		})
	})
	return entries, err
}

const fixturePath = "testdata/format/log.last"

func fixtureKey(fixture []byte) string {
	p := somePart(logKind, 40, Moment{Index: 42, Time: someTime}, 1, int64(len(fixture)), true)
	p.digest = digestOf(fixture)
	return p.key()
}

func TestLogFixtureDecodesForEver(t *testing.T) {
	piece := somePiece([]byte("one"), []byte("two"))
	var written bytes.Buffer
	require.NoError(t, piece.write(&written))
	fixture := frozen.Equal(t, fixturePath, written.Bytes())
	store := objects{fixtureKey(fixture): fixture, "notes.txt": nil, someCluster + "/log/other": nil}
	u := store.catalog(t).logs[0]
	require.True(t, u.usable(), "the fixture has %d bytes", len(fixture))
	require.Equal(t, Moment{Index: 42, Time: someTime, Link: unknownLink}, u.end)
	entries, err := readEntries(store, nil, u)
	require.NoError(t, err)
	require.Equal(t, piece.entries, entries)
}

// The fixture is a bucket with an encrypted full backup and the log after it. So it also has the keys of the objects.
func TestEncryptedChainFixtureRestoresForEver(t *testing.T) {
	const path = "testdata/format/encrypted-chain.json"
	var fixture struct {
		Identity string
		Objects  objects
	}
	if frozen.Missing(t, path) {
		//lint:ignore SA1019 users have such keys
		identity, err := age.GenerateX25519Identity()
		require.NoError(t, err)
		fixture.Identity = identity.String()
		tick := command.AppendEntry(nil, someTime.UnixNano(), [][]byte{command.Encode(command.Tick{})})
		fixture.Objects, _ = afterBackupFixture(t, tick, "", identity.Recipient())
		text, err := json.MarshalIndent(fixture, "", "  ")
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(path, text, 0o644))
	}
	require.NoError(t, json.Unmarshal(frozen.Read(t, path, nil), &fixture))
	identity, err := age.ParseX25519Identity(fixture.Identity)
	require.NoError(t, err)

	catalog := fixture.Objects.catalog(t)
	require.Len(t, catalog.fulls, 1)
	entries, err := readEntries(fixture.Objects, encryption.Identities{identity}, catalog.logs[0])
	require.NoError(t, err)
	require.Len(t, entries, 1)
	require.Equal(t, catalog.fulls[0].end.Index+1, entries[0].Index)
	fetched, err := Fetch(t.Context(), fixture.Objects, Request{Identities: encryption.Identities{identity}})
	require.NoError(t, err)
	require.Equal(t, entries[0].Index, fetched.Header.Index)
}

func FuzzObjectIsRejectedOrAgreesWithItsKey(f *testing.F) {
	fixture, err := os.ReadFile(fixturePath)
	require.NoError(f, err)
	f.Add(fixtureKey(fixture), fixture)
	f.Add(fixtureKey(fixture)+encryption.Extension, []byte("age-encryption.org/v1\n"))

	f.Fuzz(func(t *testing.T, key string, data []byte) {
		store := objects{key: data}
		catalogs, err := List(t.Context(), store, "")
		require.NoError(t, err)

		for _, c := range catalogs {
			c.Summary()
			_, err := Fetch(t.Context(), store, Request{})
			require.True(t, err != nil || len(c.fulls) == 1)

			if u := slices.Concat(c.fulls, c.logs)[0]; u.usable() {
				if entries, err := readEntries(store, nil, u); err == nil {
					require.Len(t, entries, int(u.end.Index-u.base))
				}
			}
		}
	})
}

func TestLargeUploadIsCutIntoPartsThatAreEncryptedEachOnItsOwn(t *testing.T) {
	identity, err := age.GenerateHybridIdentity()
	require.NoError(t, err)
	identities := encryption.Identities{identity}
	const partBytes = 100 << 10 // more than one chunk of the encryption
	large := make([]byte, 2*partBytes)
	_, _ = rand.NewChaCha8([32]byte{}).Read(large)
	piece, store := somePiece(large), objects{}
	_, err = put(t.Context(), store, someKey, encryption.Recipients{identity.Recipient()}, partBytes, piece.name(), piece.write)
	require.NoError(t, err)
	keys := store.keys()
	require.Len(t, keys, 3)
	for _, key := range keys {
		_, err := age.Decrypt(bytes.NewReader(store[key]), identity)
		require.NoError(t, err)
	}
	entries, err := readEntries(store, identities, store.catalog(t).logs[0])
	require.NoError(t, err)
	require.True(t, bytes.Equal(large, entries[0].Data))

	store[keys[0]], store[keys[1]] = store[keys[1]], store[keys[0]]
	_, err = readEntries(store, identities, store.catalog(t).logs[0])
	require.ErrorIs(t, err, archive.ErrDamaged)
	delete(store, keys[1])
	require.Contains(t, store.catalog(t).gapAfter(40), "part 2")
	delete(store, keys[2])
	require.Empty(t, store.catalog(t).gapAfter(40), "an unfinished upload is no gap")
}

// afterBackupFixture returns a bucket with a full backup, and one more entry.
func afterBackupFixture(t *testing.T, entry []byte, hash string, to ...age.Recipient) (objects, archive.Header) {
	data, err := os.ReadFile("../testdata/format/orders.backup")
	require.NoError(t, err)
	r, err := archive.NewReader(bytes.NewReader(data))
	require.NoError(t, err)
	machine, err := fsm.Detached(r)
	require.NoError(t, err)
	store, h, key := objects{}, r.Header, authKeyOf(machine)
	name := uploadName{cluster: h.ClusterID, kind: fullKind, base: h.Base, baseLink: unknownLink, end: Moment{Index: h.Index, Time: someTime, Link: unknownLink}}
	_, err = put(t.Context(), store, key, to, defaultPartBytes, name, func(w io.Writer) error {
		_, err := w.Write(data)
		return err
	})
	require.NoError(t, err)
	piece := logPiece{
		baseLink: unknownLink,
		endLink:  unknownLink,
		header: archive.Header{
			ClusterID: h.ClusterID,
			Created:   someTime,
			Base:      h.Index,
			BaseTerm:  h.Term,
			Index:     h.Index + 1,
			Term:      h.Term,
			StateHash: hash,
			LogOnly:   true,
		},
		entries: []archive.Entry{{Index: h.Index + 1, Term: h.Term, Command: true, Data: entry}},
	}
	piece.header.Seal = key.seal(piece.header)
	_, err = put(t.Context(), store, key, to, defaultPartBytes, piece.name(), piece.write)
	require.NoError(t, err)
	return store, h
}

func TestFetchStopsAtACommandOfANewerVersion(t *testing.T) {
	store, _ := afterBackupFixture(t, command.AppendEntry(nil, someTime.UnixNano(), [][]byte{{250, 1}}), "")
	_, err := Fetch(t.Context(), store, Request{})
	require.ErrorIs(t, err, formats.ErrOtherVersion)
	require.NotContains(t, err.Error(), "--before-index", "a newer version can read all of it")
}

func TestFetchRejectsALogThatGivesAnotherHashThanTheClusterHad(t *testing.T) {
	store, _ := afterBackupFixture(t, command.AppendEntry(nil, someTime.UnixNano(), [][]byte{command.Encode(command.Tick{})}), "other")
	_, err := Fetch(t.Context(), store, Request{})
	require.ErrorIs(t, err, archive.ErrDamaged)
	require.ErrorContains(t, err, "state hash")
}

func TestPruningGoesByAgeAndCountAndRemovesAbandonedUploads(t *testing.T) {
	store := objects{}
	add := func(k kind, base, index uint64, hour time.Duration, last bool) {
		store[somePart(k, base, Moment{Index: index, Time: someTime.Add(hour * time.Hour)}, 1, 0, last).key()] = nil
	}

	// The hours 0 to 3 each have a full backup, at the indexes 10 to 40, and a log that continues it for an hour.
	for hour := range time.Duration(4) {
		index := 10 * uint64(hour+1)
		add(fullKind, 2, index, hour, true)
		add(logKind, index, index+10, hour+1, true)
	}

	// This upload never got its last part.
	const abandonedEnd = 45
	add(fullKind, 2, abandonedEnd, 4, false)

	expired := func(keep int, keepSince, abandonedBefore time.Duration) (ends []uint64) {
		for _, u := range store.catalog(t).expired(keep, someTime.Add(keepSince), someTime.Add(abandonedBefore)) {
			ends = append(ends, u.end.Index)
		}
		return ends
	}

	require.Empty(t, expired(1, time.Hour, 0), "extra backups do not shorten the history")
	require.Equal(t, []uint64{10, 20}, expired(1, time.Hour+1, 0), "the full backup, and then its log")
	require.Equal(t, []uint64{10, 20, 20, 30}, expired(2, 1000*time.Hour, 0), "backup.keep of them stay, however old they are")
	require.Equal(t, []uint64{abandonedEnd}, expired(4, 0, 5*time.Hour))
}

func TestListHasTheClusterWithTheNewestUploadLast(t *testing.T) {
	// The order of the ids differs from that of the uploads, so sorting by id would fail.
	store := objects{}
	oldestFirst := []string{strings.Repeat("b", 32), strings.Repeat("c", 32), strings.Repeat("a", 32)}
	for i, id := range oldestFirst {
		piece := somePiece([]byte("x"))
		piece.header.ClusterID = id
		piece.header.Created = someTime.Add(time.Duration(i) * time.Hour)
		_, err := put(t.Context(), store, someKey, nil, defaultPartBytes, piece.name(), piece.write)
		require.NoError(t, err)
	}

	catalogs, err := List(t.Context(), store, "")
	require.NoError(t, err)
	for i, id := range oldestFirst {
		require.Equal(t, id, catalogs[i].ClusterID)
	}
}

// slowListings is a versioned bucket with many delete markers.
type slowListings struct{ objects }

func (s slowListings) List(ctx context.Context, prefix, page string) ([]bucket.Listed, string, error) {
	select {
	case <-time.After(3 * time.Minute):
		return s.objects.List(ctx, prefix, page)
	case <-ctx.Done():
		return nil, "", ctx.Err()
	}
}

func TestListOutlastsPagesThatTakeMinutes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := slowListings{objects{}}
		piece := somePiece([]byte("x"))
		_, err := put(t.Context(), store, someKey, nil, defaultPartBytes, piece.name(), piece.write)
		require.NoError(t, err)

		catalogs, err := List(t.Context(), store, "")
		require.NoError(t, err)
		require.Len(t, catalogs, 1)
	})
}

func TestFetchTellsWhetherTheRequestLeavesAnythingOut(t *testing.T) {
	stamp := someTime.Add(time.Hour)
	store, _ := afterBackupFixture(t, command.AppendEntry(nil, stamp.UnixNano(), nil), "")
	for before, leavesOut := range map[time.Time]bool{stamp: true, stamp.Add(time.Hour): false} {
		fetched, err := Fetch(t.Context(), store, Request{Before: before})
		require.NoError(t, err)
		require.Equal(t, leavesOut, fetched.LeavesOut(), before)
	}
}
