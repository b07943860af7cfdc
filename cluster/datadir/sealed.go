package datadir

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	"penstock/internal/formats"
)

// A sealed file is a small file that is replaced whole: identity, peers, install marker.
//
//	+--------+---------+----------+------------+-----------+
//	| magic  | version | length   | crc32c     | body      |
//	| 4      | u32     | u32      | u32        | JSON      |
//	+--------+---------+----------+------------+-----------+
//
// Integers are little-endian; the CRC covers magic, version, length and body.
const (
	sealedHeader  = 16
	sealedMaxBody = 4 << 20
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func sealedCRC(head, body []byte) uint32 {
	return crc32.Update(crc32.Checksum(head, castagnoli), castagnoli, body)
}

// EncodeSealed returns the bytes of a sealed file.
func EncodeSealed(magic string, version uint32, body []byte) []byte {
	b := make([]byte, sealedHeader, sealedHeader+len(body))
	copy(b, magic)
	binary.LittleEndian.PutUint32(b[4:], version)
	binary.LittleEndian.PutUint32(b[8:], uint32(len(body)))
	binary.LittleEndian.PutUint32(b[12:], sealedCRC(b[:12], body))
	return append(b, body...)
}

// DecodeSealed returns the body of a sealed file, or ErrDamaged or formats.ErrOtherVersion.
func DecodeSealed(name, magic string, version uint32, b []byte) ([]byte, error) {
	if len(b) < sealedHeader || string(b[:4]) != magic {
		return nil, Damaged("%s: not a file of this kind (%d bytes)", name, len(b))
	}

	length := binary.LittleEndian.Uint32(b[8:])
	body := b[sealedHeader:]
	if uint64(length) != uint64(len(body)) || length > sealedMaxBody {
		return nil, Damaged("%s: length %d, found %d", name, length, len(body))
	}
	if got, want := sealedCRC(b[:12], body), binary.LittleEndian.Uint32(b[12:]); got != want {
		return nil, Damaged("%s: checksum %08x, expected %08x", name, got, want)
	}

	if err := formats.Check(name, binary.LittleEndian.Uint32(b[4:]), version); err != nil {
		return nil, &ExitError{Code: ExitVersion, Err: err}
	}
	return body, nil
}

// Sealed is one sealed file. Only one caller may change it at a time.
type Sealed struct {
	dir         Dir
	name, magic string
	version     uint32
}

// Sealed names a sealed file in the directory. magic has four bytes.
func (d Dir) Sealed(name, magic string, version uint32) Sealed {
	return Sealed{d, name, magic, version}
}

// Path returns the path of the file.
func (s Sealed) Path() string { return s.dir.Join(s.name) }

// Load decodes the file into v. The error is fs.ErrNotExist, an error of DecodeSealed, or an I/O error.
func (s Sealed) Load(v any) error {
	f, err := s.dir.FS.Open(s.Path())
	if err != nil {
		return err
	}
	defer f.Close()

	b, err := io.ReadAll(io.LimitReader(f, sealedHeader+sealedMaxBody+1))
	if err != nil {
		return fmt.Errorf("read %s: %w", s.Path(), err)
	}

	body, err := DecodeSealed(s.Path(), s.magic, s.version, b)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(body, v); err != nil {
		return Damaged("%s: %v", s.Path(), err)
	}
	return nil
}

// CheckVersion returns formats.ErrOtherVersion if another version wrote the file. It only reads, and leaves all
// other faults to Load.
func (s Sealed) CheckVersion() error {
	err := s.Load(new(json.RawMessage))
	if errors.Is(err, formats.ErrOtherVersion) {
		return err
	}
	return nil
}

// Save replaces the file with v, durably. After a crash or an error it holds the old value or the new one.
func (s Sealed) Save(v any) error {
	body, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("encode %s: %w", s.Path(), err)
	}
	return s.dir.Write(s.name, EncodeSealed(s.magic, s.version, body))
}

// Remove removes the file durably. A missing file is not an error.
func (s Sealed) Remove() error { return s.dir.Remove(s.name) }
