// Package formats defines the version that the outermost formats share: the log's files, a node's identity, the marker of a
// bucket's cache, the dead-letter volume, backups, the objects in a bucket, gossip, and connections between nodes. Every
// other format is stored inside or beside one of these, so this one number keeps a node away from the data and the nodes of
// an incompatible build.
package formats

import (
	"errors"
	"fmt"
)

// Version is the version of the outermost formats. It never changes, because nodes would then refuse the data of
// releases. A change of a format needs a feature level instead (docs/internals/extending.md).
const Version = 14

// ErrOtherVersion means that data is intact, but that only another version of Penstock can read it.
var ErrOtherVersion = errors.New("written by another version of Penstock")

// Check returns an error that wraps ErrOtherVersion unless the version that was found is the wanted one. name is the
// subject of the message, such as a path. The caller must not have changed the data.
func Check(name string, found, want uint32) error {
	if found == want {
		return nil
	}
	return fmt.Errorf("%s was %w (format %d, this program reads %d) and was left unchanged: use the version that wrote it",
		name, ErrOtherVersion, found, want)
}
