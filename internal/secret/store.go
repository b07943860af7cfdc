package secret

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
)

// maxReads limits concurrent file reads. A read from a hanging file system cannot be cancelled, so it keeps
// its goroutine and thread after the caller has given up.
const maxReads = 64

var errReserved = errors.New("belongs to the node's own configuration, so channels cannot use it")

// Policy lists the secrets that channels may use. The zero value allows none.
type Policy struct {
	// Dirs are absolute directories. A symbolic link inside one must be relative and must stay inside.
	Dirs []string
	// Env holds names of variables. A name that ends in * is a prefix.
	Env []string
	// Reserved holds references to the node's own secrets. They are denied even if Dirs or Env allows them.
	Reserved []string
}

// Store reads the secrets that a Policy allows. It caches nothing, so a rotated secret takes effect at once.
// It is safe for concurrent use.
type Store struct {
	policy atomic.Pointer[Policy]
	reads  chan struct{}
}

// NewStore returns a store with the given policy.
func NewStore(p Policy) *Store {
	s := &Store{reads: make(chan struct{}, maxReads)}
	s.SetPolicy(p)
	return s
}

// SetPolicy replaces the policy for all later reads.
func (s *Store) SetPolicy(p Policy) { s.policy.Store(&p) }

// Read returns the value of one reference, or an error as soon as ctx ends. The error for a reference outside
// the policy does not reveal whether the file or variable exists.
func (s *Store) Read(ctx context.Context, ref string) (string, error) {
	p := s.policy.Load()
	name, isFile := parse(ref)
	switch {
	case slices.Contains(p.Reserved, ref):
		return "", errReserved
	case isFile:
		return s.within(ctx, func() (string, error) { return p.readFile(name) })
	}
	for _, allowed := range p.Env {
		if prefix, ok := strings.CutSuffix(allowed, "*"); name == allowed || ok && strings.HasPrefix(name, prefix) {
			return readEnv(name)
		}
	}
	return "", errors.New("not allowed by the node's setting emitters.secret_env")
}

func (p *Policy) readFile(path string) (value string, err error) {
	err = errors.New("not allowed by the node's setting emitters.secret_dirs")
	for _, dir := range p.Dirs {
		if name, relErr := filepath.Rel(dir, path); relErr == nil && filepath.IsLocal(name) {
			if value, err = p.readInside(dir, name); err == nil {
				break
			}
		}
	}
	return value, err
}

func (p *Policy) readInside(dir, name string) (string, error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return "", err
	}
	defer root.Close()
	return readFile(root.OpenFile, name, p.Reserved)
}

// within runs read in a goroutine and abandons it when ctx ends.
func (s *Store) within(ctx context.Context, read func() (string, error)) (string, error) {
	select {
	case s.reads <- struct{}{}:
	case <-ctx.Done():
		return "", context.Cause(ctx)
	}
	var value string
	done := make(chan error, 1)
	go func() {
		var err error
		value, err = read()
		<-s.reads
		done <- err
	}()
	select {
	case err := <-done:
		return value, err
	case <-ctx.Done():
		return "", context.Cause(ctx)
	}
}
