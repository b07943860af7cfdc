// Package formats defines the version that the outermost formats share: the log's files, a node's identity, the marker of a
// bucket's cache, the dead-letter volume, backups, the objects in a bucket, gossip, and connections between nodes. Every
// other format is stored inside or beside one of these, so this one number keeps a node away from the data and the nodes of
// an incompatible build.
package formats

import (
	"errors"
	"fmt"
)

// Version is the version of the outermost formats. It never changes, because RejectOld would then reject the data of
// releases. A change of a format needs a feature level instead (docs/internals/extending.md).
const Version = 14

// ErrTooOld means that data is intact, but has a version below Version. No release reads it.
var ErrTooOld = errors.New("was written by a build before 0.3.0")

// RejectOld returns an error that wraps ErrTooOld if found is the version of an earlier build, and nil otherwise. No
// build wrote version 0. name is the subject of the message, such as a path. The caller must not have changed the data.
func RejectOld(name string, found uint32) error {
	if found == 0 || found >= Version {
		return nil
	}
	return fmt.Errorf("%s %w (format %d, this program reads %d) and was left unchanged: use it with the build that wrote it, "+
		"and give this one empty directories or an unused bucket prefix",
		name, ErrTooOld, found, Version)
}
