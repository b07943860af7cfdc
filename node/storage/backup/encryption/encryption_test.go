package encryption_test

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/agekey"
	"penstock/internal/testkit/windowstext"
	"penstock/node/storage/backup/encryption"
)

func encrypt(t *testing.T, plain []byte, keys ...string) []byte {
	t.Helper()
	recipients, err := encryption.ParseRecipients(keys)
	require.NoError(t, err)
	var out bytes.Buffer
	w, err := recipients.Encrypt(&out)
	require.NoError(t, err)
	_, err = w.Write(plain)
	require.NoError(t, err)
	require.NoError(t, w.Close())
	return out.Bytes()
}

func load(t *testing.T, files ...string) encryption.Identities {
	t.Helper()
	identities, err := encryption.LoadIdentities(files...)
	require.NoError(t, err)
	return identities
}

func decrypt(identities encryption.Identities, r io.Reader) ([]byte, error) {
	plain, _, err := identities.Decrypt(r)
	if err != nil {
		return nil, err
	}
	return io.ReadAll(plain)
}

func TestEachRecipientDecryptsAndNobodyElse(t *testing.T) {
	for name, newKey := range map[string]func(testing.TB) agekey.Key{"X25519": agekey.New, "post-quantum": agekey.NewPostQuantum} {
		t.Run(name, func(t *testing.T) {
			first, second, other := newKey(t), newKey(t), newKey(t)
			stream := encrypt(t, []byte("marked payload"), first.Public, second.Public)
			require.NotContains(t, string(stream), "marked")

			for _, files := range [][]string{{first.File}, {other.File, second.File}} {
				plain, err := decrypt(load(t, files...), bytes.NewReader(stream))
				require.NoError(t, err)
				require.Equal(t, "marked payload", string(plain))
			}

			_, err := decrypt(load(t, other.File), bytes.NewReader(stream))
			require.ErrorIs(t, err, encryption.ErrWrongIdentity)
			_, err = decrypt(load(t), bytes.NewReader(stream))
			require.ErrorIs(t, err, encryption.ErrNoIdentity)
		})
	}
}

func TestStreamWithoutRecipientsPassesUnchanged(t *testing.T) {
	for _, text := range []string{"", "short", strings.Repeat("long", 10_000)} {
		require.Equal(t, text, string(encrypt(t, []byte(text))))
		r, encrypted, err := encryption.Identities{}.Decrypt(strings.NewReader(text))
		require.NoError(t, err)
		require.False(t, encrypted)
		plain, err := io.ReadAll(r)
		require.NoError(t, err)
		require.Equal(t, text, string(plain))
	}
}

func TestDecryptNoticesEveryCutAndFlip(t *testing.T) {
	const magic, chunk, tag = len("age-encryption.org/"), 64 << 10, 16
	const lastChunkBytes = 10
	const pastHeader = 250 // an offset a little way into the first chunk

	key := agekey.New(t)
	identities := load(t, key.File)
	stream := encrypt(t, make([]byte, chunk+lastChunkBytes), key.Public)
	lastChunk := len(stream) - lastChunkBytes - tag

	for at := magic; at < len(stream); at++ {
		if at > pastHeader && at < lastChunk-2 {
			continue // the inside of the first chunk
		}

		_, err := decrypt(identities, bytes.NewReader(stream[:at]))
		require.ErrorIs(t, err, encryption.ErrDamaged, "cut at %d", at)

		// A flip in the recipient's part of the header can look like a stream for another key.
		flipped := slices.Clone(stream)
		flipped[at] ^= 1
		_, err = decrypt(identities, bytes.NewReader(flipped))
		require.True(t, errors.Is(err, encryption.ErrDamaged) || errors.Is(err, encryption.ErrWrongIdentity), "flip at %d: %v", at, err)
	}
}

func TestDecryptDoesNotCallAFailedReadDamage(t *testing.T) {
	key := agekey.New(t)
	stream := encrypt(t, make([]byte, 1000), key.Public)
	broken := errors.New("connection reset")
	for _, at := range []int{3, 50, 500} {
		_, err := decrypt(load(t, key.File), io.MultiReader(bytes.NewReader(stream[:at]), iotest.ErrReader(broken)))
		require.Equal(t, broken, err)
	}
}

func TestBadKeysAreRejectedWithoutBeingShown(t *testing.T) {
	key := agekey.New(t)
	secret := key.Private[len("AGE-SECRET-KEY-1"):]

	for want, keys := range map[string][]string{
		"key 2 is a private key":    {key.Public, key.Private},
		"key 1 is a private key":    {"# created: today\n" + strings.ToLower(key.Private)},
		"key 1 is not a public key": {secret},
		"cannot be mixed":           {key.Public, agekey.NewPostQuantum(t).Public},
		"the limit is 16":           slices.Repeat([]string{key.Public}, 17),
	} {
		_, err := encryption.ParseRecipients(keys)
		require.ErrorContains(t, err, want)
		require.NotContains(t, strings.ToUpper(err.Error()), secret)
	}

	public := filepath.Join(t.TempDir(), "public.txt")
	require.NoError(t, os.WriteFile(public, []byte(key.Public), 0o600))
	for want, path := range map[string]string{"not the private key itself": key.Private, "is not a file of private keys": public} {
		_, err := encryption.LoadIdentities(path)
		require.ErrorContains(t, err, want)
		require.NotContains(t, err.Error(), secret)
	}
}

func TestAPrivateKeyMayBeSavedOnWindows(t *testing.T) {
	key := agekey.New(t)
	text, err := os.ReadFile(key.File)
	require.NoError(t, err)
	encrypted := encrypt(t, []byte("events"), key.Public)

	for encoding, saved := range windowstext.Forms(string(text)) {
		path := filepath.Join(t.TempDir(), "key.txt")
		require.NoError(t, os.WriteFile(path, saved, 0o600))

		plain, err := decrypt(load(t, path), bytes.NewReader(encrypted))
		require.NoError(t, err, encoding)
		require.Equal(t, "events", string(plain))
	}
}
