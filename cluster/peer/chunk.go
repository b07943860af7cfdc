package peer

import (
	"bufio"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"math"
	"sync/atomic"
)

// After the handshake, both directions of every connection consist of chunks:
//
//	+--------+--------+------+--------+
//	| length | crc32c | data | crc32c |
//	| u16    | u32    |      | u32    |
//	+--------+--------+------+--------+
//
// Integers are little-endian. A chunk of length 0 is a pulse (pulse.go), and ends after its first CRC.
//
// Each CRC covers all lengths and data before it in its direction of the connection, so a chunk that is lost or repeated
// as a whole is noticed too. The length has a CRC of its own, because a reader that believed a wrong length would take
// the following pulses for data, and could wait hours for the end of the chunk.
const (
	lengthSize  = 2
	crcSize     = 4
	chunkHeader = lengthSize + crcSize
	maxChunk    = math.MaxUint16
)

var errChecksum = errors.New("data from the other node fails its checksum")

// chunkWriter encodes one direction of a connection.
type chunkWriter struct {
	w      io.Writer
	crc    uint32
	buffer []byte
}

// write sends at most maxChunk bytes as one chunk, or a pulse if there are none.
func (c *chunkWriter) write(data []byte) error {
	c.buffer = binary.LittleEndian.AppendUint16(c.buffer[:0], uint16(len(data)))
	c.appendCRC(c.buffer)

	if len(data) > 0 {
		c.buffer = append(c.buffer, data...)
		c.appendCRC(data)
	}

	_, err := c.w.Write(c.buffer)
	return err
}

func (c *chunkWriter) appendCRC(field []byte) {
	c.crc = crc32.Update(c.crc, castagnoli, field)
	c.buffer = binary.LittleEndian.AppendUint32(c.buffer, c.crc)
}

// chunkReader decodes one direction of a connection. Other goroutines may use only its progress.
type chunkReader struct {
	r   *bufio.Reader
	crc uint32

	// progress rises whenever a part of a chunk with data arrives, but not for a pulse.
	progress atomic.Uint64
}

func newChunkReader(r io.Reader) *chunkReader {
	return &chunkReader{r: bufio.NewReaderSize(r, chunkHeader+maxChunk+crcSize)}
}

// next waits for a whole chunk that is not a pulse, and returns its data, which is valid until the next call.
func (c *chunkReader) next() ([]byte, error) {
	size := 0
	for size == 0 {
		length, err := c.checked(lengthSize)
		if err != nil {
			return nil, err
		}
		size = int(binary.LittleEndian.Uint16(length))
	}

	// Take the chunk as it arrives, so that a slow transfer shows its progress.
	c.progress.Add(1)
	for c.r.Buffered() < size+crcSize {
		if _, err := c.r.Peek(c.r.Buffered() + 1); err != nil {
			return nil, err
		}
		c.progress.Add(1)
	}

	return c.checked(size)
}

// checked reads a field of size bytes and the CRC after it. The result points into the read buffer.
func (c *chunkReader) checked(size int) ([]byte, error) {
	b, err := c.r.Peek(size + crcSize)
	if err != nil {
		return nil, err
	}

	field := b[:size]
	c.crc = crc32.Update(c.crc, castagnoli, field)
	if c.crc != binary.LittleEndian.Uint32(b[size:]) {
		return nil, errChecksum
	}

	// Discard can't fail for bytes that are already buffered, and leaves them in place until the next read.
	_, _ = c.r.Discard(len(b))
	return field, nil
}
