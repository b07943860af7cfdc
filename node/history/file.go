package history

import (
	"bytes"
	"compress/gzip"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"

	"penstock/internal/vfs"
)

// The file is one gzip stream, which ends with a CRC-32 of its content. It is only a cache: a node that cannot read it
// begins anew.
//
//	gzip( | fileHead | the frames of the four rings, in encoding/gob | )
//
// The number in fileHead is the version. It changes with Spans, and with the meaning of a field.
const fileHead = "penstock history 1\n"

// maxFileBytes is above the content of full rings.
const maxFileBytes = 64 << 20

func (r *Rings) save(fsys vfs.FS, path string) error {
	var file bytes.Buffer
	w, _ := gzip.NewWriterLevel(&file, gzip.BestSpeed) // fails only for an unknown level
	_, err := io.WriteString(w, fileHead)
	if err = errors.Join(err, gob.NewEncoder(w).Encode(r.frozen()), w.Close()); err != nil {
		return fmt.Errorf("encode %s: %w", path, err)
	}
	return vfs.WriteFileAtomic(fsys, path, file.Bytes(), 0o600)
}

// frozen returns frames that no longer change.
func (r *Rings) frozen() (rings [len(Spans)][]*frame) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, ring := range r.rings {
		rings[i] = slices.Clone(ring)
		if len(ring) > 0 {
			last := *ring[len(ring)-1]
			last.Rows = maps.Clone(last.Rows)
			rings[i][len(ring)-1] = &last
		}
	}
	return rings
}

// load does nothing if there is no file.
func (r *Rings) load(fsys vfs.FS, path string) error {
	file, err := vfs.ReadFile(fsys, path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	var rings [len(Spans)][]*frame
	if err == nil {
		rings, err = decode(file)
	}
	if err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.rings = rings
	return nil
}

// decode checks the CRC before gob sees a byte.
func decode(file []byte) (rings [len(Spans)][]*frame, err error) {
	z, err := gzip.NewReader(bytes.NewReader(file))
	if err != nil {
		return rings, err
	}
	content, err := io.ReadAll(io.LimitReader(z, maxFileBytes))
	if err != nil {
		return rings, err
	}
	content, ok := bytes.CutPrefix(content, []byte(fileHead))
	if !ok {
		return rings, errors.New("it is of another version")
	}
	if err := gob.NewDecoder(bytes.NewReader(content)).Decode(&rings); err != nil {
		return rings, err
	}
	for _, f := range slices.Concat(rings[:]...) {
		if f.Rows == nil { // gob leaves out an empty map
			f.Rows = map[Series]Figures{}
		}
	}
	return rings, nil
}
