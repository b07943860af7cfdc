package gossip

import (
	"bytes"
	"encoding/binary"
)

// The message types of memberlist that contain other messages. The library does not export them.
const (
	typeCompound   = 7   // count u8, a big-endian u16 length for each part, the parts
	typeCompressed = 9   // never sent by Penstock
	typeChecksum   = 12  // CRC u32, the message
	typeLabel      = 244 // length u8, the label, the encrypted message in the format of Keyring.Seal
)

// safePacket reports whether memberlist may read a UDP packet. It guards against two faults of v0.7.0:
//
//   - The version byte of the encryption is not authenticated. If an attacker sets it to 0 in a captured packet,
//     memberlist strips padding that does not exist, and panics. Keyring.Open accepts only version 1.
//   - A compressed message may expand to 40 MiB and contain further ones, even if compression is turned off.
func safePacket(packet []byte, label string, keys *Keyring) bool {
	sealed, ok := bytes.CutPrefix(packet, append([]byte{typeLabel, byte(len(label))}, label...))
	if !ok {
		return false
	}

	message, err := keys.Open(sealed, []byte(label))
	return err == nil && uncompressed(message)
}

// uncompressed reports whether a message is complete and has no compressed part.
func uncompressed(message []byte) bool {
	if len(message) < 2 {
		return false
	}

	switch message[0] {
	case typeCompressed:
		return false
	case typeChecksum:
		return len(message) > 5 && uncompressed(message[5:])
	case typeCompound:
		start := 2 + 2*int(message[1])
		if start > len(message) {
			return false
		}

		for i := range int(message[1]) {
			end := start + int(binary.BigEndian.Uint16(message[2+2*i:]))
			if end > len(message) || !uncompressed(message[start:end]) {
				return false
			}
			start = end
		}
	}
	return true
}
