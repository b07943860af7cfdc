package kafka

import (
	"crypto/rand"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"penstock/plugin"
)

// Each emitter keeps the following records in the compacted marks topic, where Kafka's CRC protects them. PREFIX is
// Instance.Key followed by "/v1/".
//
//	key               value
//	PREFIX epoch      the epoch of the last writer, in decimal
//	PREFIX barrier    random text
//	PREFIX N          512 bytes: bit i%8 of byte i/8 is set if the event with the number (Delivery.Seq) 4096*N + i is written
//	PREFIX N/JOB      the same for a replay job; these stay, because a sink does not learn of the end of a job
//
// Marks are per event, because two attempts of one batch can have different events.
const (
	epochKey    = "epoch"
	barrierKey  = "barrier"
	blockEvents = 4096
)

type block [blockEvents / 8]byte

type blockID struct {
	number uint64
	job    string // empty for the emitter's own deliveries
}

func (id blockID) String() string {
	return strings.TrimSuffix(strconv.FormatUint(id.number, 10)+"/"+id.job, "/")
}

// marks is the set of written events that the node may still send again.
type marks struct {
	topic, prefix string
	epoch         uint64
	blocks        map[blockID]block
	pruned        uint64 // the blocks below this number are deleted
}

func newMarks(topic string, in *plugin.Instance) *marks {
	return &marks{topic: topic, prefix: in.Key() + "/v1/", epoch: in.Epoch, blocks: map[blockID]block{}}
}

func (m *marks) has(job string, seq uint64) bool {
	return m.blocks[blockID{seq / blockEvents, job}][seq%blockEvents/8]&(1<<(seq%8)) != 0
}

// add marks the ascending seqs and forgets settled blocks. It returns the records that store this change.
func (m *marks) add(job string, seqs []uint64, settledBelow uint64) []*kgo.Record {
	records := append(m.prune(settledBelow/blockEvents), m.record(epochKey, strconv.AppendUint(nil, m.epoch, 10)))
	for len(seqs) > 0 {
		id := blockID{seqs[0] / blockEvents, job}
		b := m.blocks[id]
		for ; len(seqs) > 0 && seqs[0]/blockEvents == id.number; seqs = seqs[1:] {
			b[seqs[0]%blockEvents/8] |= 1 << (seqs[0] % 8)
		}
		m.blocks[id] = b
		records = append(records, m.record(id.String(), b[:]))
	}

	plugin.SetGauge("marks_bytes", float64(len(m.blocks)*len(block{})))
	return records
}

// prune forgets the emitter's own blocks below the given number, and returns the tombstones that delete them from the
// topic.
func (m *marks) prune(below uint64) (tombstones []*kgo.Record) {
	if below <= m.pruned {
		return nil
	}
	m.pruned = below

	for id := range m.blocks {
		if id.job == "" && id.number < below {
			delete(m.blocks, id)
			tombstones = append(tombstones, m.record(id.String(), nil))
		}
	}
	return tombstones
}

func (m *marks) barrier() *kgo.Record { return m.record(barrierKey, []byte(rand.Text())) }

func (m *marks) record(name string, value []byte) *kgo.Record {
	return &kgo.Record{Topic: m.topic, Key: []byte(m.prefix + name), Value: value}
}

var errSuperseded = errors.New("the emitter has a newer owner")

// load applies one record of the marks topic. It returns errSuperseded if the emitter has a newer owner, which may have
// deleted marks that this one needs.
func (m *marks) load(r *kgo.Record) error {
	name, ours := strings.CutPrefix(string(r.Key), m.prefix)
	if !ours || name == barrierKey {
		return nil
	}

	if name == epochKey {
		epoch, err := strconv.ParseUint(string(r.Value), 10, 64)
		if err == nil && epoch > m.epoch {
			err = fmt.Errorf("%w: epoch %d has replaced %d", errSuperseded, epoch, m.epoch)
		}
		return err
	}

	number, job, _ := strings.Cut(name, "/")
	n, err := strconv.ParseUint(number, 10, 64)
	switch id := (blockID{n, job}); {
	case err == nil && len(r.Value) == 0:
		delete(m.blocks, id)
	case err == nil && len(r.Value) == len(block{}):
		m.blocks[id] = block(r.Value)
	default:
		return fmt.Errorf("the record with the key %q is not a mark", r.Key)
	}
	return nil
}
