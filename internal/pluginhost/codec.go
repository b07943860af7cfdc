package pluginhost

import (
	"fmt"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"penstock/plugin/wire"
)

// maxMessages bounds the messages in one response. A limit in bytes is not enough, because an empty message takes two
// bytes on the wire and about a hundred in memory.
const maxMessages = 1 << 18

// codec ends a plugin whose response is malformed or has too many messages.
type codec struct {
	wire.Codec
	end func(error)
}

func (c codec) Unmarshal(data mem.BufferSlice, v any) error {
	err := decode(wire.Join(data), v.(proto.Message))
	if err != nil {
		c.end(fmt.Errorf("its response is malformed: %w", err))
	}
	return err
}

func decode(b []byte, m proto.Message) error {
	// A shorter response cannot hold that many messages, so there is no need to count.
	if len(b) >= 2*maxMessages && countMessages(b, m.ProtoReflect().Descriptor()) > maxMessages {
		return fmt.Errorf("more than %d messages", maxMessages)
	}
	return wire.Decode(b, m)
}

// countMessages counts the message in b and those nested in it. It stops at the first malformed field, as decoding does.
// The recursion is bounded, because no message of the protocol contains itself.
func countMessages(b []byte, d protoreflect.MessageDescriptor) int {
	count, fields := 1, d.Fields()
	for len(b) > 0 && count <= maxMessages {
		number, kind, size := protowire.ConsumeField(b)
		if size < 0 {
			break
		}

		if f := fields.ByNumber(number); f != nil && f.Message() != nil && kind == protowire.BytesType {
			_, _, tag := protowire.ConsumeTag(b)
			inner, _ := protowire.ConsumeBytes(b[tag:])
			count += countMessages(inner, f.Message())
		}
		b = b[size:]
	}
	return count
}
