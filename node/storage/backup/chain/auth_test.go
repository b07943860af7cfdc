package chain

import (
	"fmt"
	"io"
	"maps"
	"strings"
	"testing"

	"filippo.io/age"
	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/node/storage/backup/archive"
	"penstock/node/storage/backup/encryption"
)

// encrypt restarts the Uploader with a new key, and returns the request for a restore with that key.
func (h *harness) encrypt() Request {
	identity, err := age.GenerateHybridIdentity()
	require.NoError(h.t, err)

	cfg := h.uploader.cfg
	cfg.EncryptTo = encryption.Recipients{identity.Recipient()}
	cfg.Sizes.PartBytes = 2 << 10
	h.uploader = New(cfg, h.uploader.deps)
	h.schedule = &schedule{Uploader: h.uploader}
	return Request{Identities: encryption.Identities{identity}}
}

func TestForgedObjectsNeitherCountAsSavedNorChangeARestore(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		request := h.encrypt()
		h.step()
		h.traffic(2)
		h.uploadLog()
		saved, authentic, full := h.uploader.ownProgress().Saved, h.store.objects, h.catalog().fulls[0]

		// The forger knows the public key and all names, and even the next entry.
		h.Commit(command.Tick{})
		next, err := h.uploader.readLog(saved, h.Applied())
		require.NoError(t, err)
		public, guessed := h.uploader.cfg.EncryptTo, authKey("guessed")
		junk := func(w io.Writer) error {
			_, err := io.WriteString(w, "junk")
			return err
		}
		upload := func(key authKey, to encryption.Recipients, name uploadName, write func(io.Writer) error) {
			_, err := put(t.Context(), h.store, key, to, defaultPartBytes, name, write)
			require.NoError(t, err)
		}
		laterFull := full.uploadName
		laterFull.end = next.name().end

		for name, forge := range map[string]func(){
			"an encrypted log":             func() { upload(guessed, public, next.name(), next.write) },
			"a plain log":                  func() { upload(guessed, nil, next.name(), next.write) },
			"a plain log with a valid tag": func() { upload(someKey, nil, next.name(), next.write) },
			"a later full backup of junk":  func() { upload(guessed, public, laterFull, junk) },
			"a renamed copy of the full backup": func() {
				previous := unknownLink
				for _, p := range full.parts {
					data := authentic[p.key()]
					p.end.Time = p.end.Time.Add(1)
					p.previous = previous
					previous = p.reference()
					h.store.objects[p.key()] = data
				}
			},
			"many last parts that sort before the real one": func() {
				for i := range 100 {
					p := full.parts[0]
					p.last, p.bytes, p.previous = true, 0, fmt.Sprintf("%016x", i)
					h.store.objects[p.key()] = nil
				}
			},
			"more parts of the full backup": func() {
				for _, p := range full.parts {
					p.bytes = 4
					p.digest = digestOf([]byte("junk"))
					h.store.objects[p.key()] = []byte("junk")
				}
			},
		} {
			h.store.objects = maps.Clone(authentic)
			forge()

			fetched := h.requireRestores(request, saved.Index)
			require.Equal(t, saved.Index, fetched.Header.Index, name)
			require.Len(t, fetched.Ignored, len(h.store.objects)-len(authentic), name)

			require.NoError(t, h.schedule.check(t.Context()))
			require.Equal(t, saved.Index, h.saved(), name)
			require.Zero(t, h.uploader.State().Gap, name)
		}
	})
}

func TestForgedContentUnderAnAuthenticNameIsRejected(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		request := h.encrypt()
		h.step()
		before := h.uploader.ownProgress().Saved
		h.Commit(command.Tick{})
		h.uploadLog()

		// Encrypting the same entries again gives an object of the same size, which passes every other check.
		piece, err := h.uploader.readLog(before, h.Applied())
		require.NoError(t, err)
		piece.header.StateHash = h.hashAt(h.Applied())
		forged := objects{}
		_, err = put(t.Context(), forged, authKey("guessed"), h.uploader.cfg.EncryptTo, defaultPartBytes, piece.name(), piece.write)
		require.NoError(t, err)
		for key := range h.store.objects {
			if strings.Contains(key, "/log/") {
				h.store.objects[key] = forged[forged.keys()[0]]
			}
		}

		_, err = Fetch(t.Context(), h.store, request)
		require.ErrorIs(t, err, archive.ErrDamaged)
	})
}

func TestFetchWithOnlyTheOldKeyAsksForTheNewOne(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		old := h.encrypt()
		h.step()
		h.traffic(1)
		current := h.encrypt()
		h.step()

		h.requireRestores(current, h.Applied())
		_, err := Fetch(t.Context(), h.store, old)
		require.ErrorIs(t, err, encryption.ErrWrongIdentity)
		require.NotErrorIs(t, err, archive.ErrDamaged)
	})
}

func TestKeyOfAnObjectFitsAFileName(t *testing.T) {
	p := somePart(fullKind, 2, Moment{Index: 3, Time: someTime, Offset: -1 << 63}, 999_999, 2*defaultPartBytes, true)
	p.encrypted = true
	require.LessOrEqual(t, len(p.key())-len(someCluster+"/full/"), 255)
}

// Somebody who forges a full backup knows its key, and can put new names on the objects of the real log.
func TestLogOfTheClusterIsRejectedUnderTheKeyOfAForgedFullBackup(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.step()
		before := h.uploader.ownProgress().Saved
		h.traffic(1)
		piece, err := h.uploader.readLog(before, h.Applied())
		require.NoError(t, err)

		// Here the test bed's backup stands for the forged one, so the content has the seal of another key.
		piece.header.Seal = authKey("the victim's").seal(piece.header)
		_, err = put(t.Context(), h.store, someKey, nil, defaultPartBytes, piece.name(), piece.write)
		require.NoError(t, err)

		for _, request := range []Request{{}, {BeforeIndex: h.Applied() + 1}} {
			_, err = Fetch(t.Context(), h.store, request)
			require.ErrorIs(t, err, archive.ErrDamaged)
		}
	})
}

func TestNodeWithoutRecipientsUploadsNothingBesideTheEncryptedBackupThatItWasRestoredFrom(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		old := somePart(fullKind, 2, Moment{Index: 3, Time: someTime}, 1, 1, true)
		old.cluster = strings.Repeat("f", len(someCluster))
		old.encrypted = true
		old.tag = someKey.tag(old)
		h.store.objects[old.key()] = []byte{0}

		require.ErrorIs(t, h.schedule.step(t.Context()), errUnencrypted)
		require.Len(t, h.store.objects, 1)
	})
}

func TestPlainFullBackupIsIgnoredBesideAnEncryptedDecoy(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		request := h.encrypt()
		h.step()
		saved := h.saved()

		// Add a later full backup that is valid but not encrypted, and one made-up encrypted part under its name.
		authentic := h.store.objects
		h.store.objects = objects{}
		cfg := h.uploader.cfg
		cfg.EncryptTo = nil
		h.uploader = New(cfg, h.uploader.deps)
		h.schedule = &schedule{Uploader: h.uploader}
		h.traffic(1)
		h.step()

		decoy := h.catalog().fulls[0].parts[0]
		decoy.encrypted, decoy.last, decoy.bytes = true, false, 0
		h.store.objects[decoy.key()] = nil
		maps.Copy(h.store.objects, authentic)

		fetched, err := Fetch(t.Context(), h.store, request)
		require.NoError(t, err)
		require.Equal(t, saved, fetched.Header.Index)
		require.Len(t, fetched.Ignored, len(h.store.objects)-len(authentic))
	})
}

func TestFetchWithAnIdentityRejectsAnUnencryptedChain(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.step()
		withIdentity := h.encrypt()

		_, err := Fetch(t.Context(), h.store, withIdentity)

		require.ErrorIs(t, err, encryption.ErrNotEncrypted)
	})
}

func TestBackupsFromBeforeEncryptionAreRestoredOnlyWithoutAnIdentity(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.step()
		h.traffic(2)
		h.uploadLog()
		lastPlain := h.saved()
		withIdentity := h.encrypt()
		h.traffic(2)
		h.step()

		// The cluster wrote the unencrypted objects itself, so they are no sign of a forgery.
		require.Empty(t, h.requireRestores(withIdentity, h.saved()).Ignored)

		withIdentity.BeforeIndex = lastPlain + 1
		_, err := Fetch(t.Context(), h.store, withIdentity)
		require.ErrorIs(t, err, encryption.ErrNotEncrypted)

		h.requireRestores(Request{BeforeIndex: lastPlain + 1}, lastPlain)
	})
}
