package oracle

import "penstock/internal/vfs"

// Read decodes a node's log directory. After an error it sets Problem and keeps the earlier entries.
func Read(fsys vfs.FS, node, dir string) *Log {
	l := &Log{Node: node}
	err := walk(fsys, dir, func(r record) error {
		e, err := decode(r)
		if err != nil {
			return err
		}
		l.Entries = append(l.Entries, e)
		return nil
	})
	if err != nil {
		l.Problem, l.StrayAt = err.Error(), strayAt(err)
	}
	return l
}
