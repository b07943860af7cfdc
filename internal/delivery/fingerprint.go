package delivery

import (
	"encoding/binary"
	"fmt"
	"strconv"
	"strings"

	"penstock/event"
)

// Fingerprint is the same for failures with the same cause. It lets every node group dead letters by the destination's
// response, although only their owner has that response. Zero is no fingerprint.
//
// Its highest bit is set if it comes from FingerprintOf, and clear if it comes from StatusFingerprint.
type Fingerprint uint32

// significantBytes is how much of the masked text is hashed. Responses are truncated at a fixed length before they are
// masked, so two responses with the same cause may end differently.
const significantBytes = 200

// FingerprintOf hashes class, status, reason and response of an attempt. It ignores every word with a digit or an @ unless
// it is an error code, so ids, amounts, times and addresses make no difference. The result is stored, so a change only splits
// old groups from new ones. The hash is keyed, because viewers see the fingerprint but not the response.
func FingerprintOf(key event.IDKey, a Attempt) Fingerprint {
	sum := key.Sum("fingerprint", fmt.Appendf(nil, "%d %d %s\n%s", a.Class, a.Status, masked(a.Reason), masked(a.Body.For(true))))
	return Fingerprint(binary.BigEndian.Uint32(sum[:]) | 1<<31)
}

// StatusFingerprint stands in for failures that have no stored fingerprint. It decides what a job selects, so it must
// never change.
func StatusFingerprint(class Class, status uint16) Fingerprint {
	return 1<<24 | Fingerprint(class)<<16 | Fingerprint(status)
}

// masked returns the first words of text that contain neither a digit nor an @, and all of its error codes.
func masked(text string) string {
	var out strings.Builder
	words := wordsOf(text)

	for i, w := range words {
		isEarly := out.Len() < significantBytes
		keep := isEarly
		if strings.ContainsAny(w.text, "0123456789@") {
			// A code may follow a long message, but the last word of a long response may have been cut.
			keep = (isEarly || w.after != "") && isErrorCode(words, i)
		}

		if keep {
			out.WriteString(w.text + " ")
		}
	}
	return out.String()
}

// String returns eight hex digits.
func (f Fingerprint) String() string { return fmt.Sprintf("%08x", uint32(f)) }

// ParseFingerprint is the inverse of String. It rejects zero.
func ParseFingerprint(text string) (Fingerprint, error) {
	n, err := strconv.ParseUint(text, 16, 32)
	if err != nil || len(text) != 8 || n == 0 {
		return 0, fmt.Errorf("fingerprint %.64q: want the eight hex digits of a group", text)
	}
	return Fingerprint(n), nil
}
