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
//	gzip( | fileHead | the frames of the four rings, in encoding/gob | the outcomes, if any, likewise | )
//
// The number in fileHead is the version. It changes with Spans, and with the meaning of a field.
const fileHead = "penstock history 1\n"

// maxFileBytes is above the content of full rings.
const maxFileBytes = 64 << 20

func (r *Rings) save(fsys vfs.FS, path string) error {
	var file bytes.Buffer
	w, _ := gzip.NewWriterLevel(&file, gzip.BestSpeed) // fails only for an unknown level
	_, err := io.WriteString(w, fileHead)

	encoder := gob.NewEncoder(w)
	err = errors.Join(err, encoder.Encode(r.frozen()))
	if outcomes := r.keptOutcomes(); outcomes != nil {
		err = errors.Join(err, encoder.Encode(outcomes))
	}
	if err = errors.Join(err, w.Close()); err != nil {
		return fmt.Errorf("encode %s: %w", path, err)
	}

	return vfs.WriteFileAtomic(fsys, path, file.Bytes(), 0o600)
}

// frozen returns a snapshot of the rings. Only the last frame of a ring can change, so only that one is copied.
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

// load restores the rings and the outcomes from a file, and does nothing if the file does not exist. The outcomes are
// the encoded Tracks from which package diagnose learns the usual share of, for example, rejected requests. They are
// kept both for the next save and for TakeLoadedOutcomes, which hands them out only once.
func (r *Rings) load(fsys vfs.FS, path string) error {
	file, err := vfs.ReadFile(fsys, path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}

	rings, outcomes, err := decode(file)
	if err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.rings = rings
	r.outcomes = outcomes
	r.loadedOutcomes = outcomes
	return nil
}

// decode parses the file. It decompresses everything first, so that the CRC is checked before gob sees any data.
func decode(file []byte) (rings [len(Spans)][]*frame, outcomes []byte, err error) {
	z, err := gzip.NewReader(bytes.NewReader(file))
	if err != nil {
		return rings, nil, err
	}
	content, err := io.ReadAll(io.LimitReader(z, maxFileBytes))
	if err != nil {
		return rings, nil, err
	}
	content, ok := bytes.CutPrefix(content, []byte(fileHead))
	if !ok {
		return rings, nil, errors.New("it is of another version")
	}

	decoder := gob.NewDecoder(bytes.NewReader(content))
	if err := decoder.Decode(&rings); err != nil {
		return rings, nil, err
	}
	if err := decoder.Decode(&outcomes); err != nil && !errors.Is(err, io.EOF) {
		return rings, nil, err
	}

	for _, f := range slices.Concat(rings[:]...) {
		if f.Rows == nil { // gob leaves out an empty map
			f.Rows = map[Series]Figures{}
		}
	}
	return rings, outcomes, nil
}
