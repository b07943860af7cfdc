package bucket

import (
	"context"
	"io"
	"sync"
)

// fetcher reads a series of objects in order, with a limited number of requests ahead.
type fetcher struct {
	results chan chan fetched
	cancel  context.CancelFunc
	wg      sync.WaitGroup
}

type fetched struct {
	key  string
	data []byte
	err  error
}

// Objects read at once. Both limits come to about 64 MiB.
const (
	logObjectsAhead = 16
	partsAhead      = 4
)

// fetch starts to read count objects. The caller must close the result.
func (b *Bucket) fetch(ctx context.Context, count uint64, ahead int, key func(i uint64) string) *fetcher {
	ctx, cancel := context.WithCancel(ctx)
	f := &fetcher{results: make(chan chan fetched, ahead-1), cancel: cancel}
	f.wg.Go(func() {
		defer close(f.results)
		for i := range count {
			result := make(chan fetched, 1)
			f.results <- result
			if ctx.Err() != nil { // the reader must not take this for the end of the series
				result <- fetched{err: context.Cause(ctx)}
				return
			}

			f.wg.Go(func() {
				data, _, err := b.get(ctx, key(i))
				result <- fetched{key(i), data, err}
			})
		}
	})

	return f
}

func (b *Bucket) fetchParts(ctx context.Context, parts []part) *fetcher {
	return b.fetch(ctx, uint64(len(parts)), partsAhead, func(i uint64) string { return parts[i].Key })
}

// next returns io.EOF after the last object.
func (f *fetcher) next() (key string, data []byte, err error) {
	result, ok := <-f.results
	if !ok {
		return "", nil, io.EOF
	}
	r := <-result
	return r.key, r.data, r.err
}

func (f *fetcher) close() {
	f.cancel()
	for range f.results {
	}
	f.wg.Wait()
}

// stateReader joins the parts of a snapshot.
type stateReader struct {
	parts *fetcher
	rest  []byte
	err   error
}

func (r *stateReader) Read(p []byte) (int, error) {
	for len(r.rest) == 0 {
		if r.err != nil {
			return 0, r.err
		}

		key, data, err := r.parts.next()
		r.err = required(err)
		if r.err == nil {
			r.rest, r.err = unframe(key, snapshotMagic, data)
		}
	}

	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}
