package memfs

import (
	"bytes"
	"maps"
)

// Fork returns the file system as the next process finds it if the present one is killed now. Unsynced changes are
// there, and a later power cut can still lose them.
func (f *FS) Fork() *FS {
	f.mu.Lock()
	defer f.mu.Unlock()
	return &FS{root: forked{}.of(f.root), locks: map[string]bool{}}
}

// forked maps each node to its copy, because a file can be under an old and a new name.
type forked map[*node]*node

// of returns the deep copy of n, which it creates on first use.
func (copies forked) of(n *node) *node {
	if n == nil || copies[n] != nil {
		return copies[n]
	}

	out := &node{dir: n.dir, data: bytes.Clone(n.data), before: maps.Clone(n.before), synced: n.synced}
	copies[n] = out
	if n.mapped != nil {
		out.data = n.mappedContent()
		out.synced = int64(len(out.data))
	}

	out.entries, out.durable = copies.all(n.entries), copies.all(n.durable)
	for _, ch := range n.pending {
		out.pending = append(out.pending, change{ch.name, copies.of(ch.node), ch.also, copies.of(ch.alsoNode)})
	}
	return out
}

func (copies forked) all(names map[string]*node) map[string]*node {
	out := maps.Clone(names)
	for name, n := range names {
		out[name] = copies.of(n)
	}
	return out
}
