package archive

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"io"
)

// Write writes a whole backup. It calls entry for each index of the header's range, in order. It makes small
// writes, so w should be buffered. After an error the output lacks its last frame, and no Reader accepts it.
func Write(w io.Writer, h Header, state io.Reader, entry func(index uint64) (Entry, error)) error {
	if err := h.validate(); err != nil {
		return err
	}
	header, err := json.Marshal(h)
	if err != nil {
		return fmt.Errorf("encode the header: %w", err)
	}

	sum := sha256.New()
	w = io.MultiWriter(w, sum)
	if _, err := w.Write(binary.LittleEndian.AppendUint32([]byte(magic), version)); err != nil {
		return err
	}
	if err := writeFrame(w, kindHeader, nil, header); err != nil {
		return err
	}
	if err := writeState(w, state); err != nil {
		return err
	}

	for index := h.Base + 1; index <= h.Index; index++ {
		e, err := entry(index)
		if err != nil {
			return fmt.Errorf("read entry %d: %w", index, err)
		}
		if err := writeEntry(w, e); err != nil {
			return err
		}
	}

	return writeFrame(w, kindEnd, nil, sum.Sum(nil))
}

func writeState(w io.Writer, state io.Reader) error {
	var piece bytes.Buffer
	for {
		piece.Reset()
		if _, err := piece.ReadFrom(io.LimitReader(state, statePiece)); err != nil {
			return fmt.Errorf("read the state: %w", err)
		}
		if err := writeFrame(w, kindState, nil, piece.Bytes()); err != nil || piece.Len() < statePiece {
			return err
		}
	}
}

func writeEntry(w io.Writer, e Entry) error {
	var head [entryHead]byte
	binary.LittleEndian.PutUint64(head[:], e.Index)
	binary.LittleEndian.PutUint64(head[8:], e.Term)
	if e.Command {
		head[16] = 1
	}
	return writeFrame(w, kindEntry, head[:], e.Data)
}

// writeFrame writes a frame whose payload is prefix followed by data.
func writeFrame(w io.Writer, kind byte, prefix, data []byte) error {
	head := append(make([]byte, 0, frameHead+entryHead), kind)
	head = append(binary.LittleEndian.AppendUint32(head, uint32(len(prefix)+len(data))), prefix...)
	crc := crc32.Update(crc32.Checksum(head, castagnoli), castagnoli, data)

	for _, part := range [][]byte{head, data, binary.LittleEndian.AppendUint32(nil, crc)} {
		if _, err := w.Write(part); err != nil {
			return err
		}
	}
	return nil
}
