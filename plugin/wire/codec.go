// Package wire moves the protocol's messages through gRPC with few copies and allocations. The node and package plugin
// use it. The bytes on the socket are ordinary protobuf, so the other side may use any library.
package wire

import (
	"bytes"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
)

// With gRPC's defaults, a batch of 1 MiB takes dozens of system calls and waits for several window updates.
const (
	WindowBytes = 4 << 20
	BufferBytes = 256 << 10
)

// Codec replaces gRPC's codec for protobuf.
type Codec struct{}

// Name implements encoding.CodecV2.
func (Codec) Name() string { return "proto" }

// Marshal implements encoding.CodecV2.
func (Codec) Marshal(v any) (mem.BufferSlice, error) {
	m := v.(proto.Message)
	buf := Buffers.Get(proto.Size(m))
	var err error
	if *buf, err = (proto.MarshalOptions{UseCachedSize: true}).MarshalAppend((*buf)[:0], m); err != nil {
		return nil, err
	}
	return mem.BufferSlice{mem.NewBuffer(buf, Buffers)}, nil
}

// Unmarshal implements encoding.CodecV2.
func (Codec) Unmarshal(data mem.BufferSlice, v any) error {
	if loan, ok := v.(*Loan); ok {
		return loan.decode(data)
	}
	return Decode(Join(data), v.(proto.Message))
}

// Join copies the frames of a message into new memory. Unlike Materialize, it does not clear that memory first.
func Join(data mem.BufferSlice) []byte {
	frames := make([][]byte, len(data))
	for i, frame := range data {
		frames[i] = frame.ReadOnlyData()
	}
	return bytes.Join(frames, nil)
}
