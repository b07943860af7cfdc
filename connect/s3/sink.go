package s3

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"time"

	"penstock/connect/internal/columns"
	"penstock/plugin"
	"penstock/plugin/wire"
)

// format is a file format for objects.
type format interface {
	contentType() string
	extension() string // with its dot

	// encode appends an object to dst. It skips each delivery that cannot be encoded, and passes it to reject. The output
	// is deterministic.
	encode(dst []byte, deliveries []*plugin.Delivery, layout *columns.Layout, reject func(*plugin.Delivery, error)) ([]byte, error)
	// seqs returns the marks of an object's events, as in Delivery.Seq.
	seqs(object []byte) ([]uint64, error)
}

// maxEncoders bounds the memory that encoding takes on a machine with many cores.
const maxEncoders = 4

type sink struct {
	bucket   bucket
	format   format
	folder   string // a layout of package time, or ""
	versions columns.Versions
	encoders chan struct{} // a semaphore
}

func newSink(ctx context.Context, in *plugin.Instance) (*sink, error) {
	s, err := readSettings(in)
	if err != nil {
		return nil, err
	}
	b, err := newBucket(ctx, s)
	if err != nil {
		return nil, err
	}
	encoders := make(chan struct{}, min(runtime.GOMAXPROCS(0), maxEncoders))
	return &sink{bucket: b, format: s.format(), folder: folders[s.Folders], encoders: encoders}, nil
}

// Prepare accepts every change, because each object has a schema of its own.
func (s *sink) Prepare(_ context.Context, version *plugin.SchemaVersion) error {
	set, err := columns.Parse(version.JsonSchema)
	if err != nil {
		return err
	}

	s.versions.Put(version.DataSchema, set)
	return nil
}

// outcomes has the results so far, by mark.
type outcomes map[uint64]*plugin.Result

func (o outcomes) set(seqs []uint64, r *plugin.Result) {
	for _, seq := range seqs {
		o[seq] = r
	}
}

// holdBackAfterFailure fails the open deliveries behind the first failed one, which stays pending and must not be overtaken.
func (o outcomes) holdBackAfterFailure(deliveries []*plugin.Delivery) {
	first := slices.IndexFunc(deliveries, func(d *plugin.Delivery) bool { return o[d.Seq].GetStatus() == plugin.StatusFailed })
	heldBack := plugin.Failed(plugin.ClassTransient, errors.New("an earlier event was rejected"))
	for _, d := range o.open(deliveries[first:]) {
		o[d.Seq] = heldBack
	}
}

// open returns the deliveries without a result.
func (o outcomes) open(deliveries []*plugin.Delivery) []*plugin.Delivery {
	if len(o) == 0 {
		return deliveries
	}
	return slices.DeleteFunc(slices.Clone(deliveries), func(d *plugin.Delivery) bool { return o[d.Seq] != nil })
}

// Deliver writes one object, unless the batch spans several folders. An event's folder comes from the time of its own
// commit, because a replay may have any part of the batch, and must find the same name.
func (s *sink) Deliver(ctx context.Context, batch *plugin.SinkBatch) ([]*plugin.Result, error) {
	known := make(outcomes, len(batch.Deliveries))
	if s.folder != "" && batch.Deliveries[0].AcceptedUnixNano == 0 {
		return nil, errors.New("folders needs the time at which each event was accepted, but the batch has none")
	}

	id := batch.CompactionId

	// A replay job deliberately resends delivered events, so its objects need their own names.
	if batch.Job != "" {
		id = "job-" + batch.Job + "-" + id
	}

	for rest := batch.Deliveries; len(rest) > 0; {
		folder := s.folderOf(rest[0])
		n := 1
		for n < len(rest) && s.folderOf(rest[n]) == folder {
			n++
		}
		if err := s.complete(ctx, folder+id, rest[:n], known, batch); err != nil {
			return nil, err
		}
		rest = known.open(rest[n:])
	}

	results := make([]*plugin.Result, len(batch.Deliveries))
	for i, d := range batch.Deliveries {
		results[i] = known[d.Seq]
	}
	return results, nil
}

func (s *sink) folderOf(d *plugin.Delivery) string {
	if s.folder == "" {
		return ""
	}
	return time.Unix(0, d.AcceptedUnixNano).UTC().Format(s.folder)
}

// complete writes the pending deliveries to the object FIRST.EXT. If that object exists, it may hold only some of them,
// because an earlier attempt can have had fewer events. The rest then go to FIRST-1.EXT, and so on. Every writer tries
// these names in order and omits the events of earlier objects, so no event is stored twice.
func (s *sink) complete(ctx context.Context, first string, pending []*plugin.Delivery, known outcomes, batch *plugin.SinkBatch) error {
	name := first
	for part := 1; len(pending) > 0; part++ {
		if err := s.write(ctx, name+s.format.extension(), pending, known, batch); err != nil {
			return err
		}

		name = fmt.Sprintf("%s-%d", first, part)
		pending = known.open(pending)
	}
	return nil
}

// write creates one object or, if it already exists, finds out which events it holds. It records the results in known.
func (s *sink) write(ctx context.Context, name string, deliveries []*plugin.Delivery, known outcomes, batch *plugin.SinkBatch) error {
	resultsBefore := len(known)
	body, err := s.encode(ctx, deliveries, known)
	if foundPoison := len(known) > resultsBefore; err == nil && foundPoison && batch.Parks {
		known.holdBackAfterFailure(batch.Deliveries)
		if deliveries = known.open(deliveries); len(deliveries) == 0 {
			return nil
		}
		body, err = s.encode(ctx, deliveries, known)
	}
	if err != nil {
		return fmt.Errorf("encode %s: %w", name, err)
	}

	seqs := make([]uint64, 0, len(deliveries))
	for _, d := range known.open(deliveries) {
		seqs = append(seqs, d.Seq)
	}
	if len(seqs) == 0 {
		return nil
	}

	result := plugin.Delivered()
	err = s.bucket.create(ctx, name, s.format.contentType(), digestOf(seqs), body)
	if err == nil {
		// Reuse the buffer only on success, because net/http may still be reading it after an error.
		wire.Buffers.Put(&body)
	}

	if errors.Is(err, errExists) {
		result = plugin.AlreadyThere()
		seqs, err = s.content(ctx, name, seqs)
	}
	if err != nil {
		return err
	}

	known.set(seqs, result)
	return nil
}

func (s *sink) encode(ctx context.Context, deliveries []*plugin.Delivery, known outcomes) ([]byte, error) {
	select {
	case s.encoders <- struct{}{}:
		defer func() { <-s.encoders }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	buffer := wire.Buffers.Get(columns.TypicalBytes(deliveries))
	return s.format.encode((*buffer)[:0], deliveries, s.versions.Layout(deliveries), func(d *plugin.Delivery, err error) {
		known[d.Seq] = plugin.Failed(plugin.ClassPoison, err)
	})
}

// content returns the marks in an object. It downloads the object only if they are not the expected ones.
func (s *sink) content(ctx context.Context, name string, expected []uint64) ([]uint64, error) {
	digest, err := s.bucket.digest(ctx, name)
	if err != nil || digest == digestOf(expected) {
		return expected, err
	}

	body, err := s.bucket.read(ctx, name)
	if err != nil {
		return nil, err
	}

	seqs, err := s.format.seqs(body)
	if err == nil && digest != digestOf(seqs) {
		err = errors.New("its events do not match its metadata, so somebody else has written it")
	}
	return seqs, s.bucket.describe("decode", name, err)
}

// digestOf is the SHA-256 of the numbers, each as 8 bytes, big-endian.
func digestOf(seqs []uint64) string {
	b := make([]byte, 0, 8*len(seqs))
	for _, seq := range seqs {
		b = binary.BigEndian.AppendUint64(b, seq)
	}
	sum := sha256.Sum256(b)
	return hex.EncodeToString(sum[:])
}

func (s *sink) Close() error { return nil }
