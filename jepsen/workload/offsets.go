package workload

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/url"
	"sync/atomic"
	"time"

	"penstock/jepsen/client"
	"penstock/jepsen/history"
)

// opsPerPartition keeps partitions small enough for the linearizability checker.
const opsPerPartition = 120

// OffsetWriter is a source that commits its offset together with its records. After an unknown outcome, it does what a real
// source does after a crash: it reads its offset and continues from there.
type OffsetWriter struct {
	rec  *recorder
	node *client.Client
	// partition counts the partitions done; readers look at the current one.
	partition atomic.Int64
}

// NewOffsetWriter opens its history.
func NewOffsetWriter(env *Env, name string) (*OffsetWriter, error) {
	rec, err := env.recorder(name)
	if err != nil {
		return nil, err
	}
	return &OffsetWriter{rec: rec}, nil
}

// Source returns the writer's source name.
func (w *OffsetWriter) Source() string { return w.rec.name }

// Partition returns the current partition.
func (w *OffsetWriter) Partition() string { return fmt.Sprintf("p%d", w.partition.Load()) }

// Run writes partition after partition until stop is done. It returns only errors from writing the history.
func (w *OffsetWriter) Run(stop, last context.Context) error {
	for stop.Err() == nil {
		if !w.onePartition(stop, last) {
			w.rec.env.gaveUp(w.rec.name + " at " + w.Partition() + " of " + Offsets)
			break
		}
		w.partition.Add(1)
	}
	return w.rec.out.Close()
}

// onePartition commits a series of writes to one partition. It returns false if neither a commit nor the query for its
// outcome got a response before last was done.
func (w *OffsetWriter) onePartition(stop, last context.Context) bool {
	var at uint64 // records committed, as far as is known
	for range opsPerPartition {
		if stop.Err() != nil {
			return true
		}

		n := uint64(1 + w.rec.random.IntN(5))
		for !w.commit(last, at, n) {
			o, ok := w.recover(last)
			if !ok {
				return false
			}
			if o != nil && o.Position > at {
				break // it was committed after all
			}
		}

		at += n
		w.rec.env.think(stop, time.Duration(10+w.rec.random.IntN(60))*time.Millisecond)
	}
	return true
}

// commit sends records at+1 … at+n with the offset that covers them.
func (w *OffsetWriter) commit(ctx context.Context, at, n uint64) bool {
	w.node = w.rec.node(w.node, false)
	partition := w.Partition()

	var b bytes.Buffer
	var ids, sums []string
	b.WriteByte('[')
	for i := at + 1; i <= at+n; i++ {
		if i > at+1 {
			b.WriteByte(',')
		}
		id := fmt.Sprintf("%s/%s/%d", w.rec.name, partition, i)
		data := fmt.Appendf(nil, `{"source":%q,"partition":%q,"n":%d}`, w.rec.name, partition, i)
		fmt.Fprintf(&b, `{"specversion":"1.0","id":%q,"source":"/jepsen/%s","type":"jepsen.record","datacontenttype":"application/json","data":%s}`,
			id, w.rec.name, data)
		ids = append(ids, id)
		sums = append(sums, client.Sum(data))
	}
	b.WriteByte(']')

	offset := &history.Offset{Position: at + n, Record: n}
	op := w.rec.invoke(history.Op{
		F:         history.WriteOffset,
		Node:      w.node.Node,
		Channel:   Offsets,
		Source:    w.rec.name,
		Partition: partition,
		IDs:       ids,
		Sums:      sums,
		Offset:    offset,
	})

	query := url.Values{
		"source":    {w.rec.name},
		"partition": {partition},
		"offset":    {fmt.Sprintf("%d:%d", offset.Position, offset.Record)},
	}
	return send(ctx, w.rec, w.node, op, query, b.Bytes(), int(n)).Outcome == client.Done
}

// recover retries until some node returns the source's offset. It returns false if ctx ends first.
func (w *OffsetWriter) recover(ctx context.Context) (*history.Offset, bool) {
	for ctx.Err() == nil {
		w.node = w.rec.node(w.node, true)
		if o, a := readOffset(ctx, w.rec, w.node, history.ReadOffset, w.rec.name, w.Partition()); a.Outcome == client.Done {
			return o, true
		}
		pause(ctx, time.Duration(20+w.rec.random.IntN(200))*time.Millisecond)
	}
	return nil, false
}

func readOffset(ctx context.Context, rec *recorder, c *client.Client, f, source, partition string) (*history.Offset, client.Response) {
	op := rec.invoke(history.Op{F: f, Node: c.Node, Channel: Offsets, Source: source, Partition: partition})
	o, a := c.ReadOffset(ctx, Offsets, source, partition)
	op.Offset = o
	rec.complete(op, a)
	return o, a
}

// OffsetReader reads the offsets of the given writers at one node, so that the reads can be checked for
// linearizability.
type OffsetReader struct {
	rec     *recorder
	node    *client.Client
	writers []*OffsetWriter
}

// NewOffsetReader opens its history.
func NewOffsetReader(env *Env, name string, node *client.Client, writers []*OffsetWriter) (*OffsetReader, error) {
	rec, err := env.recorder(name)
	if err != nil {
		return nil, err
	}
	return &OffsetReader{rec: rec, node: node, writers: writers}, nil
}

// Run reads until stop is done.
func (r *OffsetReader) Run(stop context.Context) error {
	for stop.Err() == nil {
		w := r.writers[r.rec.random.IntN(len(r.writers))]
		readOffset(stop, r.rec, r.node, history.ReadOffset, w.Source(), w.Partition())
		pause(stop, time.Duration(50+r.rec.random.IntN(200))*time.Millisecond)
	}
	return r.rec.out.Close()
}

// Every reads all partitions once, including finished ones, which would reveal an incomplete snapshot. It
// fails if ctx ends first.
func (r *OffsetReader) Every(ctx context.Context) error {
	for _, w := range r.writers {
		for n := int64(0); n <= w.partition.Load(); n++ {
			partition := fmt.Sprintf("p%d", n)
			for {
				_, a := readOffset(ctx, r.rec, r.node, history.FinalOffset, w.Source(), partition)
				if a.Outcome == client.Done {
					break
				}

				pause(ctx, 200*time.Millisecond)
				if ctx.Err() != nil {
					return errors.Join(fmt.Errorf("%s does not give the offset of %s/%s: %s", r.node.Node, w.Source(), partition, a.Error()), r.rec.out.Close())
				}
			}
		}
	}
	return r.rec.out.Close()
}
