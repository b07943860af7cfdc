package access

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"

	"penstock/internal/smallfile"
)

// maxFileBytes limits the token file. It is several times the size of one with maxEntries entries.
const maxFileBytes = 4 << 20

// input is a file or a variable that a load has read, and what it found there.
type input struct {
	ref   string
	limit int64

	digest  [sha256.Size]byte // of the content
	failure string            // why there was none
}

var reference = regexp.MustCompile(`^\$\{(env|file):([^{}\x00-\x1f]+)\}$`)

// CheckSource validates the reference to a token file. An empty reference is valid.
func CheckSource(source string) error {
	if source != "" && !reference.MatchString(source) {
		return errors.New("want a reference, ${file:/path} or ${env:NAME}: tokens and their hashes do not belong in the configuration")
	}
	return nil
}

var errOpened = errors.New("removing the token file needs a restart")

// Load reads the token file from source and returns the entries that changed. After an error the previous
// table stays in use. A running node can gain a token file, but cannot lose it.
func (g *Authorizer) Load(source string) (changes []string, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()

	if source == "" && g.source != "" {
		return nil, errOpened
	}

	next, inputs, err := g.read(source)
	if err != nil {
		if source == g.source {
			g.inputs = inputs
			g.failing.Store(true)
		}
		return nil, err
	}

	g.failing.Store(false)
	g.source = source
	g.inputs = inputs

	next.inheritLastUse(g.table.Load())
	before := g.table.Swap(next)
	for _, t := range before.tokens {
		if t.key.ID == "" && next.rightsOf(Actor{via: staticToken, id: t.id}) == nil {
			g.revoked.Add(t.hash, t.name)
		}
	}

	g.required.Store(Required(source, g.cfg.OIDC.Issuer))
	return difference(before, next), nil
}

// ReloadFailing reports whether the last attempt to load the token file in use failed.
func (g *Authorizer) ReloadFailing() bool { return g.failing.Load() }

// Refresh calls Load if the token file or one of its secrets has changed, so it parses and reports each invalid version
// only once. It compares content, because a new file may have the size and the time of the old one.
func (g *Authorizer) Refresh() (changes []string, err error) {
	g.mu.Lock()
	source, inputs := g.source, g.inputs
	g.mu.Unlock()

	if !slices.ContainsFunc(inputs, g.hasChanged) {
		return nil, nil
	}
	return g.Load(source)
}

func (g *Authorizer) hasChanged(before input) bool {
	_, now, _ := g.readInput(before.ref, before.limit) // now includes the error
	return now != before
}

// read loads the token table and its secrets from source. An empty source gives an empty table. Even after an error it
// returns the inputs that it has read, because only a change of one of them can fix the error.
func (g *Authorizer) read(source string) (*Table, []input, error) {
	if source == "" {
		return &Table{}, nil, nil
	}
	if err := CheckSource(source); err != nil {
		return nil, nil, err
	}

	text, file, err := g.readInput(source, maxFileBytes)
	inputs := []input{file}
	if err != nil {
		return nil, inputs, fmt.Errorf("tokens from %s: %w", source, err)
	}
	t, err := ParseTable(text)
	if err != nil {
		return nil, inputs, fmt.Errorf("tokens from %s: %w", source, err)
	}

	secrets, err := g.readSecrets(t)
	inputs = append(inputs, secrets...)
	if err != nil {
		return nil, inputs, fmt.Errorf("tokens from %s: %w", source, err)
	}
	return t, inputs, nil
}

// readInput is readReference, but also describes what it has found.
func (g *Authorizer) readInput(ref string, limit int64) ([]byte, input, error) {
	text, err := g.readReference(ref, limit)
	if err != nil {
		return nil, input{ref: ref, limit: limit, failure: err.Error()}, err
	}
	return text, input{ref: ref, limit: limit, digest: sha256.Sum256(text)}, nil
}

// readReference returns the content of a variable, or of a regular file of at most limit bytes. ref must be a valid
// reference.
func (g *Authorizer) readReference(ref string, limit int64) ([]byte, error) {
	m := reference.FindStringSubmatch(ref)
	if m[1] == "file" {
		return smallfile.Read(m[2], limit)
	}
	if text := g.cfg.Getenv(m[2]); text != "" {
		return []byte(text), nil
	}
	return nil, errors.New("the variable is not set")
}

// difference names the entries that were removed (-), added (+) and changed (~).
func difference(before, after *Table) (out []string) {
	old, now := before.byLabel(), after.byLabel()
	for _, label := range slices.Sorted(maps.Keys(old)) {
		if now[label] == nil {
			out = append(out, "-"+label)
		}
	}
	for _, label := range slices.Sorted(maps.Keys(now)) {
		switch {
		case old[label] == nil:
			out = append(out, "+"+label)
		case !reflect.DeepEqual(old[label], now[label]):
			out = append(out, "~"+label)
		}
	}
	return out
}
