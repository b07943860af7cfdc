package s3

import (
	"bytes"
	"fmt"
	"io"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"

	"penstock/connect/internal/columns"
	"penstock/plugin"
	"penstock/plugin/wire"
)

// compressed is NDJSON in a compressed file. The object has no Content-Encoding, because some clients would then
// unpack it, and query engines go by the name.
type compressed struct {
	suffix, mediaType string
	writer            func(io.Writer) (io.WriteCloser, error)
	reader            func(io.Reader) (io.ReadCloser, error)
}

var compressions = map[string]compressed{
	"gzip": {
		suffix:    ".gz",
		mediaType: "application/gzip",
		writer:    func(w io.Writer) (io.WriteCloser, error) { return gzip.NewWriter(w), nil },
		reader:    func(r io.Reader) (io.ReadCloser, error) { return gzip.NewReader(r) },
	},
	"zstd": {
		suffix:    ".zst",
		mediaType: "application/zstd",
		writer: func(w io.Writer) (io.WriteCloser, error) {
			return zstd.NewWriter(w, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(1<<20))
		},
		reader: func(r io.Reader) (io.ReadCloser, error) {
			d, err := zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(maxRead))
			if err != nil {
				return nil, err
			}
			return d.IOReadCloser(), nil
		},
	},
}

func (c compressed) contentType() string { return c.mediaType }
func (c compressed) extension() string   { return ndjson{}.extension() + c.suffix }

func (c compressed) encode(dst []byte, deliveries []*plugin.Delivery, layout *columns.Layout, reject func(*plugin.Delivery, error)) ([]byte, error) {
	lines, err := ndjson{}.encode(dst, deliveries, layout, reject)
	if err != nil {
		return nil, err
	}
	defer wire.Buffers.Put(&lines)

	var object bytes.Buffer
	w, err := c.writer(&object)
	if err != nil {
		return nil, err
	}
	if _, err := w.Write(lines); err != nil {
		return nil, err
	}
	err = w.Close()
	return object.Bytes(), err
}

func (c compressed) seqs(object []byte) ([]uint64, error) {
	r, err := c.reader(bytes.NewReader(object))
	if err != nil {
		return nil, err
	}
	defer r.Close()

	lines, err := readAll(r)
	if err != nil {
		return nil, fmt.Errorf("decompress: %w", err)
	}
	return ndjson{}.seqs(lines)
}
