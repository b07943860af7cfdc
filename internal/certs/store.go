package certs

import (
	"fmt"
	"maps"
	"sync/atomic"

	"penstock/internal/smallfile"
)

// Files are the paths of a node's PEM files.
type Files struct {
	Cert, Key string // the node's certificate, followed by any intermediates, and its key
	CA        string // the CAs of nodes and clients; optional if only HTTP uses TLS
	ClientCA  string // optional; more CAs for HTTP clients, whose certificates never identify a node

	HTTPCert, HTTPKey string // optional; the HTTP port presents them instead of Cert and Key
}

// read returns the content of each file by its path.
func (f Files) read() (map[string]string, error) {
	content := map[string]string{}
	for _, path := range []string{f.Cert, f.Key, f.CA, f.ClientCA, f.HTTPCert, f.HTTPKey} {
		if path == "" {
			continue
		}
		text, err := smallfile.Read(path, maxFileBytes)
		if err != nil {
			return nil, err
		}
		content[path] = string(text)
	}
	return content, nil
}

// Store holds the current Credentials of a node. It is safe for concurrent use, with one caller of Reload at a time.
type Store struct {
	files   Files
	self    Identity
	current atomic.Pointer[Credentials]
	content map[string]string // the file contents that current was parsed from
}

// Open loads the files. Their certificate must be valid for the node self. A zero self skips that check, and is
// for a node that uses TLS on its HTTP port only.
func Open(files Files, self Identity) (*Store, error) {
	s := &Store{files: files, self: self}
	if _, err := s.Reload(); err != nil {
		return nil, err
	}
	return s, nil
}

// Current returns the credentials for new connections. The pointer changes only when Reload reports a change.
func (s *Store) Current() *Credentials { return s.current.Load() }

// Reload reads the files and reports whether they have changed. After an error the previous credentials stay in use.
// It compares content, because time stamps miss swapped symbolic links and quick successive writes.
func (s *Store) Reload() (changed bool, err error) {
	content, err := s.files.read()
	if err != nil {
		return false, fmt.Errorf("load the TLS files: %w", err)
	}
	if s.Current() != nil && maps.Equal(content, s.content) {
		return false, nil
	}

	next, err := newCredentials(s.files, content, s.self)
	if err != nil {
		return false, fmt.Errorf("load the TLS files: %w", err)
	}

	s.content = content
	s.current.Store(next)
	return true, nil
}
