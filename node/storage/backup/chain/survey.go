package chain

import (
	"errors"
	"slices"
)

// errUnencrypted keeps one node that lacks the setting from exposing what the others encrypt.
var errUnencrypted = errors.New("the bucket has encrypted backups, but this node has no backup.encrypt_to, so it uploads nothing")

// survey classifies the uploads of an authentic catalog by comparing them with the node's own log.
type survey struct {
	// own has the uploads of this node's history.
	own *Catalog
	// counted also has the unfinished uploads, and those that are too old to compare with the log.
	counted *Catalog
	// strays are all others. They never count as a backup.
	strays []*upload
	// foreign is the latest stray that is certainly of another history, or nil.
	foreign *upload
}

// survey compares the catalog with the log. It reads few entries, because an upload vouches for those that it continues.
func (u *Uploader) survey(catalog *Catalog, known Progress) survey {
	own := map[point]bool{
		known.pointOf(known.Saved):  true,
		known.pointOf(known.Logged): true,
	}
	lastIndex := u.deps.Cluster.Status().LastIndex
	foreign := map[*upload]bool{}
	var oldestOwn uint64

	for _, up := range catalog.furthestFirst() {
		if !own[up.endPoint()] {
			link := u.linkAt(up.end.Index)
			canCompare := link != unknownLink && up.end.Link != unknownLink
			foreign[up] = up.end.Index > lastIndex || (canCompare && link != up.end.Link)
			if !canCompare || foreign[up] {
				continue
			}
		}

		own[up.endPoint()] = true
		if up.kind == logKind {
			own[up.startPoint()] = true
		}
		oldestOwn = up.end.Index
	}

	isCounted := func(up *upload) bool {
		tooOld := !foreign[up] && (oldestOwn == 0 || up.end.Index < oldestOwn)
		return own[up.endPoint()] || tooOld || !up.finished()
	}
	s := survey{
		own:     catalog.filter(func(up *upload) bool { return own[up.endPoint()] }),
		counted: catalog.filter(isCounted),
		strays:  slices.DeleteFunc(catalog.uploads(), isCounted),
	}

	for _, up := range s.strays {
		if foreign[up] && (s.foreign == nil || up.end.ClusterTime().After(s.foreign.end.ClusterTime())) {
			s.foreign = up
		}
	}
	return s
}

// linkAt returns the link of an entry in this node's log, or unknownLink if it cannot be read.
func (u *Uploader) linkAt(index uint64) string {
	if index > u.deps.Cluster.Status().LastIndex {
		return unknownLink
	}
	e, _, err := u.entry(index)
	if err != nil {
		return unknownLink
	}
	return authKeyOf(u.deps.Machine).link(e)
}

// newestRestorable returns the furthest moment that a full backup and the log after it reach, or the zero value.
func (c *Catalog) newestRestorable() Moment {
	restorable := c.restorable()
	for _, u := range c.furthestFirst() {
		if u.usable() && restorable[u.endPoint()] {
			return u.end
		}
	}
	return Moment{}
}
