package snapshot

import (
	"bufio"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"

	"penstock/cluster/datadir"
	"penstock/internal/formats"
	"penstock/internal/vfs"
)

var crcTable = crc32.MakeTable(crc32.Castagnoli)

// A snapshot file is written once, front to back, and read from its end:
//
//	+----------+---------+--------------------------+-----------+---------------------------------------------------+
//	| "PSsn"   | version | data                     | meta      | meta len | data len | data crc | crc    | "PSsn"  |
//	| 4        | u32     |                          | JSON      | u32      | u64      | u32c     | u32c   | 4       |
//	+----------+---------+--------------------------+-----------+---------------------------------------------------+
//
// The data section is what other nodes receive. It starts with the applied index of its state, which can differ from Raft's
// label:
//
//	+--------+---------+-------------+------------+--------+------------------------+
//	| "PSst" | version | state index | state term | crc32c | bytes of the state     |
//	| 4      | u32     | u64         | u64        | u32    | machine                |
//	+--------+---------+-------------+------------+--------+------------------------+
//
// Integers are little-endian. The trailer's crc covers meta and the trailer before it; data has its own.
const (
	snapMagic   = "PSsn"
	snapVersion = 1
	snapHead    = 8
	snapTrailer = 24
	snapMaxMeta = 1 << 20

	stateMagic     = "PSst"
	stateVersion   = 1
	StateHeaderLen = 28
)

// Meta describes one snapshot. StateIndex is the applied index of its state. LabelIndex is the index at
// which it was installed, or 0 for a local snapshot.
type Meta struct {
	ID         string `json:"id"`
	StateIndex uint64 `json:"state_index"`
	StateTerm  uint64 `json:"state_term"`
	LabelIndex uint64 `json:"label_index,omitempty"`
	LabelTerm  uint64 `json:"label_term,omitempty"`
	// Configuration is Raft's encoding of the members as of ConfigurationIndex.
	Configuration      []byte `json:"configuration"`
	ConfigurationIndex uint64 `json:"configuration_index"`

	Size int64 `json:"-"` // of data; from the trailer
	crc  uint32
}

func (m *Meta) raftMeta(index, term uint64) *raft.SnapshotMeta {
	return &raft.SnapshotMeta{
		Version:            1,
		ID:                 m.ID,
		Index:              index,
		Term:               term,
		Size:               m.Size,
		Configuration:      raft.DecodeConfiguration(m.Configuration),
		ConfigurationIndex: m.ConfigurationIndex,
	}
}

// EncodeStateHeader begins the data of a snapshot with the (index, term) of the state in it.
func EncodeStateHeader(index, term uint64) []byte {
	b := append(make([]byte, 0, StateHeaderLen), stateMagic...)
	b = binary.LittleEndian.AppendUint32(b, stateVersion)
	b = binary.LittleEndian.AppendUint64(b, index)
	b = binary.LittleEndian.AppendUint64(b, term)
	return binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, crcTable))
}

func decodeStateHeader(b []byte) (index, term uint64, err error) {
	if len(b) < StateHeaderLen || string(b[:4]) != stateMagic {
		return 0, 0, errors.New("snapshot: no state header")
	}
	if crc32.Checksum(b[:24], crcTable) != binary.LittleEndian.Uint32(b[24:]) {
		return 0, 0, errors.New("snapshot: state header: checksum")
	}
	if v := binary.LittleEndian.Uint32(b[4:]); v != stateVersion {
		return 0, 0, datadir.Exit(datadir.ExitVersion, formats.ErrOtherVersion, "snapshot state version %d, this program reads %d", v, stateVersion)
	}
	return binary.LittleEndian.Uint64(b[8:]), binary.LittleEndian.Uint64(b[16:]), nil
}

// snapWriter writes one snapshot file under a temporary name.
type snapWriter struct {
	f    vfs.File
	w    *bufio.Writer
	crc  uint32
	size int64
}

func newSnapWriter(fsys vfs.FS, path string) (*snapWriter, error) {
	f, err := fsys.OpenFile(path, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, fmt.Errorf("create snapshot: %w", err)
	}

	w := &snapWriter{f: f, w: bufio.NewWriterSize(vfs.NewPieceWriter(f), snapPiece)}
	head := binary.LittleEndian.AppendUint32([]byte(snapMagic), snapVersion)
	if _, err := w.w.Write(head); err != nil {
		f.Close()
		return nil, fmt.Errorf("write snapshot: %w", err)
	}
	return w, nil
}

// snapPiece is the number of snapshot bytes sent to the disk at once. A single fsync of a large state would delay
// the log's fsyncs, and the leader would look dead. All nodes take their snapshots at about the same time.
const snapPiece = 256 << 10

func (w *snapWriter) Write(p []byte) (int, error) {
	n, err := w.w.Write(p)
	w.crc = crc32.Update(w.crc, crcTable, p[:n])
	w.size += int64(n)
	return n, err
}

// finish writes the end of the file and returns when all of it is durable under the temporary name. The
// file is closed in any case.
func (w *snapWriter) finish(m *Meta) error {
	if err := w.end(m); err != nil {
		w.f.Close()
		return err
	}
	return w.f.Close()
}

// end writes the snapshot's metadata and trailer, and syncs the file. It sets the size and checksum in m.
func (w *snapWriter) end(m *Meta) error {
	meta, err := json.Marshal(m)
	if err != nil {
		return fmt.Errorf("encode snapshot meta: %w", err)
	}

	m.Size, m.crc = w.size, w.crc
	end := append([]byte{}, meta...)
	end = binary.LittleEndian.AppendUint32(end, uint32(len(meta)))
	end = binary.LittleEndian.AppendUint64(end, uint64(w.size))
	end = binary.LittleEndian.AppendUint32(end, w.crc)
	end = binary.LittleEndian.AppendUint32(end, crc32.Checksum(end, crcTable))
	end = append(end, snapMagic...)

	if _, err := w.w.Write(end); err != nil {
		return fmt.Errorf("write snapshot: %w", err)
	}
	if err := w.w.Flush(); err != nil {
		return fmt.Errorf("write snapshot: %w", err)
	}
	if err := w.f.Sync(); err != nil {
		return fmt.Errorf("sync snapshot: %w", err)
	}
	return nil
}

// readSnapMeta reads and checks all but the data.
func readSnapMeta(fsys vfs.FS, path string) (*Meta, error) {
	f, err := fsys.Open(path)
	if err != nil {
		return nil, fmt.Errorf("open snapshot: %w", err)
	}
	defer f.Close()

	st, err := f.Stat()
	if err != nil {
		return nil, fmt.Errorf("open snapshot: %w", err)
	}
	size := st.Size()
	if size < snapHead+snapTrailer {
		return nil, datadir.Damaged("snapshot %s: %d bytes", filepath.Base(path), size)
	}

	var head [snapHead]byte
	tail := make([]byte, snapTrailer)
	if _, err := f.ReadAt(head[:], 0); err != nil {
		return nil, fmt.Errorf("read snapshot: %w", err)
	}
	if _, err := f.ReadAt(tail, size-snapTrailer); err != nil {
		return nil, fmt.Errorf("read snapshot: %w", err)
	}

	if string(head[:4]) != snapMagic || string(tail[20:]) != snapMagic {
		return nil, datadir.Damaged("snapshot %s: not a snapshot", filepath.Base(path))
	}
	if v := binary.LittleEndian.Uint32(head[4:]); v != snapVersion {
		return nil, datadir.Exit(datadir.ExitVersion, formats.ErrOtherVersion, "snapshot %s: version %d, this program reads %d", filepath.Base(path), v, snapVersion)
	}

	metaLen := int64(binary.LittleEndian.Uint32(tail))
	dataLen := binary.LittleEndian.Uint64(tail[4:])
	if metaLen > snapMaxMeta || dataLen > uint64(size) || snapHead+int64(dataLen)+metaLen+snapTrailer != size {
		return nil, datadir.Damaged("snapshot %s: lengths %d and %d in a file of %d", filepath.Base(path), dataLen, metaLen, size)
	}

	meta := make([]byte, metaLen, metaLen+16)
	if _, err := f.ReadAt(meta, size-snapTrailer-metaLen); err != nil {
		return nil, fmt.Errorf("read snapshot: %w", err)
	}
	if crc32.Checksum(append(meta, tail[:16]...), crcTable) != binary.LittleEndian.Uint32(tail[16:]) {
		return nil, datadir.Damaged("snapshot %s: trailer checksum mismatch", filepath.Base(path))
	}

	m := &Meta{Size: int64(dataLen), crc: binary.LittleEndian.Uint32(tail[12:])}
	if err := json.Unmarshal(meta, m); err != nil {
		return nil, datadir.Damaged("snapshot %s: meta: %v", filepath.Base(path), err)
	}
	return m, nil
}

// StateCheck returns an error if the bytes of a state are damaged, without loading that state. Those of a later version
// pass. It need not read all of them.
type StateCheck func(state io.Reader) error

func checksumOnly(io.Reader) error { return nil }

// openData opens the data of a snapshot after it has read all of it, and verified its CRC and its state.
func openData(fsys vfs.FS, path string, m *Meta, check StateCheck) (io.Closer, *io.SectionReader, error) {
	f, err := fsys.Open(path)
	if err != nil {
		return nil, nil, fmt.Errorf("open snapshot: %w", err)
	}

	if err := verifyData(io.NewSectionReader(f, snapHead, m.Size), m.crc, check); err != nil {
		f.Close()
		return nil, nil, fmt.Errorf("snapshot %s: %w", filepath.Base(path), err)
	}
	return f, io.NewSectionReader(f, snapHead, m.Size), nil
}

// checkData makes the checks of openData.
func checkData(fsys vfs.FS, path string, m *Meta, check StateCheck) error {
	f, _, err := openData(fsys, path, m, check)
	if err != nil {
		return err
	}
	return f.Close()
}

// verifyData reads the data of a snapshot once, for both the CRC and the check of its state. The CRC alone is not enough,
// because it was computed over whatever the writer had.
func verifyData(data io.Reader, crc uint32, check StateCheck) error {
	r := &summingReader{r: data}
	damage := checkHeaderAndState(r, check)

	// A failed read also fails the check, but doesn't prove that the file is damaged.
	if _, err := io.Copy(io.Discard, r); err != nil {
		return fmt.Errorf("read the data: %w", err)
	}
	if r.crc != crc {
		return datadir.Damaged("data checksum mismatch")
	}
	if damage != nil {
		return datadir.Damaged("%v", damage)
	}
	return nil
}

// checkHeaderAndState reads the state header, and passes the rest to check.
func checkHeaderAndState(data io.Reader, check StateCheck) error {
	head := make([]byte, StateHeaderLen)
	if _, err := io.ReadFull(data, head); err != nil {
		return fmt.Errorf("read the state header: %w", err)
	}

	_, _, err := decodeStateHeader(head)
	if errors.Is(err, formats.ErrOtherVersion) {
		return nil // a restore reports that, with its own exit code
	}
	if err != nil {
		return err
	}
	return check(data)
}

// summingReader computes the CRC of all that is read. After an error it returns that error for good.
type summingReader struct {
	r   io.Reader
	crc uint32
	err error
}

func (r *summingReader) Read(p []byte) (n int, err error) {
	if r.err == nil {
		n, r.err = r.r.Read(p)
		r.crc = crc32.Update(r.crc, crcTable, p[:n])
	}
	return n, r.err
}

// verifySnapshot reads a whole file back from disk and checks it, bypassing the page cache where the system allows.
func verifySnapshot(fsys vfs.FS, path string, check StateCheck) error {
	f, err := fsys.Open(path)
	if err != nil {
		return fmt.Errorf("open snapshot: %w", err)
	}
	if d, ok := f.(vfs.CacheDropper); ok {
		err = d.DropCache()
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("read snapshot back: %w", err)
	}

	m, err := readSnapMeta(fsys, path)
	if err != nil {
		return err
	}
	return checkData(fsys, path, m, check)
}
