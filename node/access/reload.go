package access

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"reflect"
	"regexp"
	"slices"
	"time"
)

// fileStamp identifies one version of a file.
type fileStamp struct {
	size    int64
	changed time.Time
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

	stamp := stampOf(source)
	next, err := g.read(source)
	if err != nil {
		if source == g.source {
			g.failing.Store(true)
		}
		return nil, err
	}

	g.failing.Store(false)
	g.source = source
	g.stamp = stamp
	g.rejected = stamp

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

// Refresh calls Load if the file has changed. It also does so after a failure, because a fix may leave the file's size and
// time as they were: a chmod, or a secret that arrives late. It reports each invalid version of the file only once.
func (g *Authorizer) Refresh() (changes []string, err error) {
	g.mu.Lock()
	source, stamp := g.source, g.stamp
	g.mu.Unlock()

	now := stampOf(source)
	if now == stamp && !g.ReloadFailing() {
		return nil, nil
	}

	changes, err = g.Load(source)
	if err != nil {
		g.mu.Lock()
		defer g.mu.Unlock()
		if g.rejected == now {
			return nil, nil
		}
		g.rejected = now
	}
	return changes, err
}

func stampOf(source string) (s fileStamp) {
	if m := reference.FindStringSubmatch(source); m != nil && m[1] == "file" {
		if info, err := os.Stat(m[2]); err == nil {
			s = fileStamp{info.Size(), info.ModTime()}
		}
	}
	return s
}

// read loads the token table and its secrets from source. An empty source gives an empty table.
func (g *Authorizer) read(source string) (*Table, error) {
	if source == "" {
		return &Table{}, nil
	}
	if err := CheckSource(source); err != nil {
		return nil, err
	}

	text, err := g.readReference(source)
	if err != nil {
		return nil, fmt.Errorf("tokens from %s: %w", source, err)
	}
	t, err := ParseTable(text)
	if err != nil {
		return nil, fmt.Errorf("tokens from %s: %w", source, err)
	}
	if err := g.readSecrets(t); err != nil {
		return nil, fmt.Errorf("tokens from %s: %w", source, err)
	}
	return t, nil
}

// readReference returns the content of the file or variable that source refers to. source must be a valid reference.
func (g *Authorizer) readReference(source string) ([]byte, error) {
	m := reference.FindStringSubmatch(source)
	if m[1] == "file" {
		return os.ReadFile(m[2])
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
