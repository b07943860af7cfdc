package kafka

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"hash/crc32"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"penstock/plugin"
	"penstock/plugin/pluginv1"
)

// cursor is the source's position in one partition.
type cursor struct {
	partition

	// history counts how often an operator has let the source start over because the partition was recreated or rewritten.
	// Kafka reuses offsets in that case, so each history has its own name in the committed offsets and in event IDs.
	history  int
	next     int64
	last     *identity // of the record before next; nil if the source has not seen it
	assigned bool      // the client fetches the partition
}

func (c *cursor) name() string {
	if c.history == 0 {
		return c.String()
	}
	return c.String() + "@" + strconv.Itoa(c.history)
}

// parseName reverses cursor.name.
func parseName(name string) (p partition, history int, ok bool) {
	name, suffix, hasHistory := strings.Cut(name, "@")
	topic, number, _ := strings.Cut(name, "/")
	n, err := strconv.ParseUint(number, 10, 31)
	if hasHistory && err == nil {
		history, err = strconv.Atoi(suffix)
	}
	return partition{topic, int32(n)}, history, err == nil
}

// cursorsOf returns a cursor for the latest history of each partition in offsets.
func cursorsOf(offsets []*plugin.Offset) map[partition]*cursor {
	cursors := map[partition]*cursor{}
	for _, o := range offsets {
		if p, history, ok := parseName(o.Partition); ok && (cursors[p] == nil || history >= cursors[p].history) {
			cursors[p] = &cursor{partition: p, history: history, next: int64(o.Position)}
		}
	}
	return cursors
}

// identity is a fingerprint that distinguishes a record from a different one at the same offset.
type identity struct {
	epoch int32  // of the leader that wrote it
	sum   uint32 // of its time, key and value; 0 if they are unknown
}

func identityOf(r *kgo.Record) *identity {
	sum := crc32.ChecksumIEEE(binary.AppendVarint(nil, r.Timestamp.UnixMilli()))
	return &identity{r.LeaderEpoch, crc32.Update(crc32.Update(sum, crc32.IEEETable, r.Key), crc32.IEEETable, r.Value)}
}

func (i identity) matches(other identity) bool {
	return i.epoch == other.epoch && (i.sum == other.sum || i.sum == 0)
}

// checkpoint says which history the committed offsets belong to.
type checkpoint struct {
	URIs map[string]string `json:"topics"` // as in layout

	// Initial holds the number of partitions that a topic had when it was first seen, if some of them were unavailable
	// then.
	Initial map[string]int32 `json:"initial,omitempty"`
	// Last has five varints for each cursor: the topic's place among the sorted names in URIs, the partition, next,
	// and the epoch and sum of the last record. An entry whose next is not the committed offset is ignored.
	Last []byte `json:"last,omitempty"`
}

// encode serializes the checkpoint with the last record of as many cursors as fit, and reports whether all of them did.
func (k checkpoint) encode(cursors map[partition]*cursor) (encoded []byte, complete bool) {
	k.Last = nil
	encoded, _ = json.Marshal(k) // strings and numbers cannot fail

	// Last is encoded as Base64, which takes four bytes for every three.
	space := (pluginv1.MaxCheckpointBytes - len(encoded) - len(`,"last":""`)) / 4 * 3

	topics := slices.Sorted(maps.Keys(k.URIs))
	complete = true
	for _, p := range slices.SortedFunc(maps.Keys(cursors), comparePartitions) {
		c, before := cursors[p], len(k.Last)
		topic, known := slices.BinarySearch(topics, p.topic)
		if c.last == nil || !known {
			continue
		}

		for _, n := range [...]int64{int64(topic), int64(p.number), c.next, int64(c.last.epoch), int64(c.last.sum)} {
			k.Last = binary.AppendVarint(k.Last, n)
		}
		if len(k.Last) > space {
			k.Last = k.Last[:before]
			complete = false
			break
		}
	}

	encoded, _ = json.Marshal(k)
	return encoded, complete
}

// decodeCheckpoint parses a checkpoint, and restores the last record of each cursor from it.
func decodeCheckpoint(encoded []byte, cursors map[partition]*cursor) (checkpoint, error) {
	k := checkpoint{URIs: map[string]string{}, Initial: map[string]int32{}}
	if len(encoded) == 0 {
		return k, nil
	}
	if err := json.Unmarshal(encoded, &k); err != nil {
		return k, err
	}

	topics := slices.Sorted(maps.Keys(k.URIs))
	for rest := k.Last; len(rest) > 0; {
		var n [5]int64
		for i := range n {
			value, size := binary.Varint(rest)
			if size <= 0 || (i == 0 && uint64(value) >= uint64(len(topics))) {
				return k, errors.New("the list of last records is malformed")
			}
			n[i], rest = value, rest[size:]
		}

		if c := cursors[partition{topics[n[0]], int32(n[1])}]; c != nil && c.next == n[2] {
			c.last = &identity{int32(n[3]), uint32(n[4])}
		}
	}
	return k, nil
}

func comparePartitions(a, b partition) int {
	return cmp.Or(strings.Compare(a.topic, b.topic), cmp.Compare(a.number, b.number))
}
