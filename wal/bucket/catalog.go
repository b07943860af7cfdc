package bucket

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"slices"
)

// partBytes is the size of a full pack, and of one part of a snapshot.
const partBytes = 16 << 20

// Snapshot describes a state. It includes the entries up to Index, and still needs those after Base.
type Snapshot struct {
	Index    uint64 `json:"index"`
	Base     uint64 `json:"base"`
	BaseTerm uint64 `json:"base_term"`
}

// catalog lists the objects that replace the collected log objects. It never changes.
type catalog struct {
	Snapshot Snapshot `json:"snapshot"`
	State    []part   `json:"state"`
	// Packs hold the entries after Snapshot.Base up to the head's Collected mark, in order.
	Packs []part `json:"packs"`
}

type part struct {
	Key   string `json:"key"`
	Bytes int    `json:"bytes"`
	Last  uint64 `json:"last,omitempty"` // the last index in a pack
}

func (b *Bucket) catalog(ctx context.Context, h Head) (catalog, error) {
	if h.Catalog == "" {
		return catalog{}, nil
	}

	data, _, err := b.get(ctx, h.Catalog)
	if err != nil {
		return catalog{}, required(err)
	}
	return decodeJSON[catalog](h.Catalog, catalogMagic, data)
}

// packsAfter returns a copy of the list of packs that have entries after index.
func (c catalog) packsAfter(index uint64) []part {
	return slices.DeleteFunc(slices.Clone(c.Packs), func(p part) bool { return p.Last <= index })
}

// packed returns the index after which the next pack begins.
func (c catalog) packed() uint64 {
	if len(c.Packs) == 0 {
		return c.Snapshot.Base
	}
	return c.Packs[len(c.Packs)-1].Last
}

// Source is the local data from which packs and snapshots are written, so that a collection downloads nothing.
type Source struct {
	// State is a new snapshot's state. If it is nil, the previous snapshot stays.
	State    io.Reader
	Snapshot Snapshot
	// Entry reads a durable entry after Base.
	Entry func(index uint64) (Entry, error)
	Base  uint64
}

// packer uploads a new catalog and its objects. They have no effect until a head names the catalog.
type packer struct {
	bucket *Bucket
	head   Head
	catalog
}

// write extends the catalog up to the entry last, and returns its key.
func (p *packer) write(ctx context.Context, src Source, last uint64) (string, error) {
	if src.State != nil {
		if err := p.writeState(ctx, src.State); err != nil {
			return "", err
		}
		if err := p.cutPacks(ctx, src); err != nil {
			return "", err
		}
	}

	// A small last pack is written again with the new entries, so that a slow log also ends up in large objects.
	if n := len(p.Packs); n > 0 && p.packed() < last && p.Packs[n-1].Bytes < partBytes/2 {
		shorter := catalog{Snapshot: p.Snapshot, Packs: p.Packs[:n-1]}
		if shorter.packed() >= src.Base {
			p.Packs = shorter.Packs
		}
	}

	for p.packed() < last {
		if err := p.writePack(ctx, src, last); err != nil {
			return "", err
		}
	}

	stored, err := p.upload(ctx, catalogPrefix, encodeJSON(catalogMagic, p.catalog))
	return stored.Key, err
}

// cutPacks moves to the new snapshot, and drops all entries up to its base. A pack that has entries on both sides is
// written again, because the earlier ones must not outlast wal.max_age.
func (p *packer) cutPacks(ctx context.Context, src Source) error {
	base := src.Snapshot.Base
	atBoundary := base == p.Snapshot.Base || slices.ContainsFunc(p.Packs, func(x part) bool { return x.Last == base })
	rest := p.packsAfter(base)

	p.Snapshot = src.Snapshot
	p.Packs = nil
	if len(rest) > 0 && !atBoundary {
		for p.packed() < rest[0].Last {
			if err := p.writePack(ctx, src, rest[0].Last); err != nil {
				return err
			}
		}
		rest = rest[1:]
	}

	p.Packs = append(p.Packs, rest...)
	return nil
}

func (p *packer) writeState(ctx context.Context, state io.Reader) error {
	p.State = nil
	for {
		body, err := io.ReadAll(io.LimitReader(state, int64(partBytes)))
		if err != nil {
			return fmt.Errorf("read the state: %w", err)
		}
		if len(body) == 0 {
			return nil
		}

		stored, err := p.upload(ctx, snapshotPrefix, frame(snapshotMagic, body))
		if err != nil {
			return err
		}
		p.State = append(p.State, stored)
	}
}

func (p *packer) writePack(ctx context.Context, src Source, last uint64) error {
	pack := segment{cluster: p.head.ClusterID, epoch: p.head.Epoch}
	index := p.packed()
	for size := 0; size < partBytes && index < last; {
		index++
		e, err := src.Entry(index)
		if err != nil {
			return fmt.Errorf("read entry %d for a pack: %w", index, err)
		}
		pack.entries = append(pack.entries, e)
		size += e.size()
	}

	stored, err := p.upload(ctx, packPrefix, pack.encode())
	stored.Last = index
	p.Packs = append(p.Packs, stored)
	return err
}

// upload stores data under a new key with the given prefix. It never uses a key twice, because a DELETE of an abandoned
// object may arrive late.
func (p *packer) upload(ctx context.Context, prefix string, data []byte) (part, error) {
	key := fmt.Sprintf("%s%020d-%s", prefix, p.head.Epoch, rand.Text())
	_, err := p.bucket.put(ctx, key, data, Absent)
	if errors.Is(err, ErrCondition) { // a successor has deleted it between two attempts
		err = ErrFenced
	}
	return part{Key: key, Bytes: len(data)}, err
}

// Import starts a log from a snapshot and its entries. Of h, the caller sets the cluster and the epoch. The head
// comes last, so an interrupted import leaves no log. It returns ErrFenced if the store already has one.
func (b *Bucket) Import(ctx context.Context, h Head, src Source) (err error) {
	end := Mark{Index: src.Snapshot.Index}
	h.Collected = end
	h.Durable = end
	h.Released = true

	if h.Catalog, err = (&packer{bucket: b, head: h}).write(ctx, src, end.Index); err != nil {
		return err
	}

	_, err = b.writeHead(ctx, h)
	return err
}
