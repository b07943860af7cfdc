package certs

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"

	"penstock/internal/smallfile"
	"penstock/internal/vfs"
)

// Directory is the folder that `penstock tls` works in. It holds NAME.pem and NAME.key for each certificate.
type Directory string

// CAName is the name of the CA's files in a Directory.
const CAName = "ca"

// Cert returns the path of a certificate.
func (d Directory) Cert(name string) string { return filepath.Join(string(d), name+".pem") }

// Key returns the path of a key.
func (d Directory) Key(name string) string { return filepath.Join(string(d), name+".key") }

// Has reports whether a certificate or a key of that name exists.
func (d Directory) Has(name string) bool {
	_, certErr := os.Lstat(d.Cert(name))
	_, keyErr := os.Lstat(d.Key(name))
	return certErr == nil || keyErr == nil
}

// Write stores a pair, and replaces each of its two files atomically. Only the owner can read the key.
func (d Directory) Write(name string, pair Pair) error {
	if err := os.MkdirAll(string(d), 0o700); err != nil {
		return err
	}
	if err := vfs.WriteFileAtomic(vfs.OS, d.Key(name), pair.Key, 0o600); err != nil {
		return err
	}
	return vfs.WriteFileAtomic(vfs.OS, d.Cert(name), pair.Cert, 0o644)
}

// Authority loads the directory's CA.
func (d Directory) Authority() (*Authority, error) {
	cert, certErr := smallfile.Read(d.Cert(CAName), maxFileBytes)
	key, keyErr := smallfile.Read(d.Key(CAName), maxFileBytes)
	if err := cmp.Or(certErr, keyErr); err != nil {
		return nil, fmt.Errorf("read the CA: %w", err)
	}
	return ParseAuthority(Pair{Cert: cert, Key: key})
}
