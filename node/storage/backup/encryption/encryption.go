// Package encryption encrypts and decrypts backups in the format of age (https://age-encryption.org/v1), so the
// program age can read them too (docs/operate/backup.md#encrypt-backups).
//
// Nodes hold only Recipients, which are public keys. Identities, the private keys, are needed only to read a backup.
// No error of this package contains a key, because a private one may have been put in the place of a public one.
//
// Encryption does not prove who wrote a backup: anyone who knows a public key can encrypt to it.
package encryption

import (
	"bufio"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"filippo.io/age"

	"penstock/internal/usertext"
)

const (
	// Extension ends the name of an encrypted file.
	Extension = ".age"

	// MaxRecipients bounds the header of each encrypted stream.
	MaxRecipients = 16

	// magic starts every stream of age.
	magic = "age-encryption.org/"
)

var (
	// ErrNoIdentity means that a stream is encrypted, and that the caller has no identities.
	ErrNoIdentity = errors.New("the backup is encrypted: name the file with its private key in --identity")
	// ErrWrongIdentity means that none of the identities fits. A damaged header can look the same.
	ErrWrongIdentity = errors.New("no key in --identity decrypts the backup: it was encrypted to other keys, or its header is damaged")
	// ErrNotEncrypted means that the caller has identities, but that the backup is plain text, which anyone can write.
	ErrNotEncrypted = errors.New("the backup is not encrypted, so it may be damaged or forged: " +
		"leave out --identity only if you know that it was taken without encryption")
	// ErrDamaged means that an encrypted stream was changed or cut short.
	ErrDamaged = errors.New("the encrypted backup is damaged or incomplete")
)

// Recipients are public keys. The private key of any one of them decrypts a stream. With none, nothing is encrypted.
type Recipients []age.Recipient

// ParseRecipients parses public keys as age-keygen prints them: age1... or, post-quantum, age1pq1...
// The two kinds cannot be mixed.
func ParseRecipients(keys []string) (Recipients, error) {
	if len(keys) > MaxRecipients {
		return nil, fmt.Errorf("%d keys are too many: the limit is %d", len(keys), MaxRecipients)
	}

	var recipients Recipients
	for i, key := range keys {
		if strings.Contains(strings.ToUpper(key), "AGE-SECRET-KEY-") {
			return nil, fmt.Errorf("key %d is a private key: keep it off the nodes, and give the public key that `age-keygen -y FILE` prints", i+1)
		}

		recipient, err := parseRecipient(strings.TrimSpace(key))
		if err != nil {
			return nil, fmt.Errorf("key %d is not a public key of age: want age1..., as `age-keygen -y FILE` prints it", i+1)
		}
		if i > 0 && isPostQuantum(recipient) != isPostQuantum(recipients[0]) {
			return nil, errors.New("post-quantum keys (age1pq1...) cannot be mixed with others")
		}
		recipients = append(recipients, recipient)
	}
	return recipients, nil
}

func parseRecipient(key string) (age.Recipient, error) {
	if strings.HasPrefix(key, "age1pq1") {
		return age.ParseHybridRecipient(key)
	}
	//lint:ignore SA1019 age-keygen before 1.3, which distributions still ship, makes only such keys
	return age.ParseX25519Recipient(key)
}

func isPostQuantum(r age.Recipient) bool {
	_, ok := r.(*age.HybridRecipient)
	return ok
}

// Fingerprint identifies the set of recipients, in any order, by eight hex digits.
func (r Recipients) Fingerprint() string {
	var keys []string
	for _, recipient := range r {
		keys = append(keys, fmt.Sprint(recipient))
	}
	slices.Sort(keys)

	sum := sha256.Sum256([]byte(strings.Join(slices.Compact(keys), "\n")))
	return hex.EncodeToString(sum[:4])
}

// Encrypt returns a writer that encrypts to w, or that writes to w unchanged if there are no recipients.
// The stream is complete only after Close, which does not close w.
func (r Recipients) Encrypt(w io.Writer) (io.WriteCloser, error) {
	if len(r) == 0 {
		return unencrypted{w}, nil
	}
	encrypted, err := age.Encrypt(w, r...)
	if err != nil {
		return nil, fmt.Errorf("encrypt: %w", err)
	}
	return encrypted, nil
}

// Write calls write with a writer of Encrypt. It completes the stream only if write succeeds, so that a part of a
// backup never decrypts without an error.
func (r Recipients) Write(w io.Writer, write func(plain io.Writer) error) error {
	plain, err := r.Encrypt(w)
	if err != nil {
		return err
	}
	if err := write(plain); err != nil {
		return err
	}
	return plain.Close()
}

// Extension returns the ending for the name of a file that is written with these recipients.
func (r Recipients) Extension() string {
	if len(r) == 0 {
		return ""
	}
	return Extension
}

type unencrypted struct{ io.Writer }

func (unencrypted) Close() error { return nil }

// Identities are private keys. With any, only encrypted streams can be read, and with none, only unencrypted ones.
type Identities []age.Identity

// LoadIdentities reads files as age-keygen writes them. Each may hold several keys, one on each line.
func LoadIdentities(paths ...string) (Identities, error) {
	var all Identities
	for _, path := range paths {
		if path == "" {
			return nil, errors.New("--identity is empty: want the name of a file")
		}
		if strings.Contains(strings.ToUpper(path), "AGE-SECRET-KEY-") {
			return nil, errors.New("--identity takes the name of a file, not the private key itself")
		}

		identities, err := loadFile(path)
		if err != nil {
			return nil, fmt.Errorf("--identity: %w", err)
		}
		all = append(all, identities...)
	}
	return all, nil
}

func loadFile(path string) (Identities, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	identities, err := age.ParseIdentities(usertext.NewReader(f))
	if err != nil { // its text may quote a part of a key
		return nil, fmt.Errorf("%s is not a file of private keys: want lines of AGE-SECRET-KEY-..., as age-keygen writes them", path)
	}
	return identities, nil
}

// Decrypt returns the plain text of r, and whether r is encrypted. A stream without encryption passes unchanged,
// but only if there are no identities.
//
// It fails with ErrNoIdentity, ErrWrongIdentity, ErrNotEncrypted or ErrDamaged. The reader fails with ErrDamaged, and
// returns only bytes that are authentic. Read it to its end, because only that shows that nothing was cut off. If r itself
// fails, both return the error of r instead.
func (ids Identities) Decrypt(r io.Reader) (plain io.Reader, encrypted bool, err error) {
	source := &sourceReader{r: r}
	buffered := bufio.NewReader(source)
	encrypted, err = IsEncrypted(buffered)
	if err != nil {
		return nil, false, err
	}
	if !encrypted && len(ids) > 0 {
		return nil, false, ErrNotEncrypted
	}
	if !encrypted {
		return buffered, false, nil
	}
	if len(ids) == 0 {
		return nil, true, ErrNoIdentity
	}

	decrypted, err := age.Decrypt(buffered, ids...)
	if _, ok := errors.AsType[*age.NoIdentityMatchError](err); ok {
		return nil, true, ErrWrongIdentity
	}
	if err != nil {
		return nil, true, source.explain(err)
	}
	return plainReader{decrypted, source}, true, nil
}

// IsEncrypted reports whether r starts like a stream of age. It consumes nothing.
func IsEncrypted(r *bufio.Reader) (bool, error) {
	start, err := r.Peek(len(magic))
	if err != nil && err != io.EOF {
		return false, err
	}
	return string(start) == magic, nil
}

// sourceReader remembers a failure of r, so that a broken disk or connection is not reported as a damaged backup.
type sourceReader struct {
	r       io.Reader
	failure error
}

func (s *sourceReader) Read(p []byte) (int, error) {
	n, err := s.r.Read(p)
	if err != nil && err != io.EOF {
		s.failure = err
	}
	return n, err
}

// explain returns the cause of an error of age. It does not wrap that error, because a caller could take an
// io.EOF inside it for the end of the stream.
func (s *sourceReader) explain(err error) error {
	if s.failure != nil {
		return s.failure
	}
	return fmt.Errorf("%w: %.200s", ErrDamaged, err.Error())
}

type plainReader struct {
	decrypted io.Reader
	source    *sourceReader
}

func (r plainReader) Read(p []byte) (int, error) {
	n, err := r.decrypted.Read(p)
	if err != nil && err != io.EOF {
		err = r.source.explain(err)
	}
	return n, err
}

// GenerateKey returns a new key pair in the text form of age-keygen.
func GenerateKey() (private, public string, err error) {
	//lint:ignore SA1019 age before 1.3, which distributions still ship, can decrypt only with such keys
	identity, err := age.GenerateX25519Identity()
	if err != nil {
		return "", "", fmt.Errorf("generate a backup key: %w", err)
	}
	return identity.String(), identity.Recipient().String(), nil
}
