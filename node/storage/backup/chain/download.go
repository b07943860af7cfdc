package chain

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"

	"penstock/node/storage/backup/archive"
	"penstock/node/storage/backup/encryption"
	"penstock/wal/bucket"
)

// A day of log consists of thousands of small objects, so a download prefetches the next ones, up to these limits.
const (
	aheadObjects = 32
	aheadBytes   = 64 << 20
)

// ErrNotRead means that the store did not return an object. It says nothing about the state of the backup.
var ErrNotRead = errors.New("the object could not be downloaded")

// download reads uploads in a fixed order. It is not safe for concurrent use, and must be closed.
type download struct {
	ctx        context.Context
	cancel     context.CancelFunc
	requests   sync.WaitGroup
	store      bucket.Store
	identities encryption.Identities

	waiting        []part
	requested      []*requestedPart
	requestedBytes int64

	current part      // the one that plain reads
	plain   io.Reader // nil before the first part of an upload
}

type requestedPart struct {
	part
	done chan struct{} // closed when data or err is set
	data []byte
	err  error
}

func newDownload(ctx context.Context, store bucket.Store, identities encryption.Identities, uploads []*upload) *download {
	d := &download{store: store, identities: identities}
	d.ctx, d.cancel = context.WithCancel(ctx)
	for _, u := range uploads {
		d.waiting = append(d.waiting, u.parts...)
	}
	return d
}

func (d *download) close() {
	d.cancel()
	d.requests.Wait()
}

// next passes the next upload to read, which must consume all of it. It checks that the content matches the upload's name.
func (d *download) next(read func(*archive.Reader) error) error {
	d.plain = nil
	r, err := archive.NewReader(d)
	if err != nil {
		return d.objectError(err)
	}
	if err := d.current.checkHeader(r.Header); err != nil {
		return d.objectError(err)
	}

	if err := read(r); err != nil {
		return d.objectError(err)
	}
	return nil
}

// objectError adds the current object's key to err, and marks damaged ciphertext as a damaged backup.
func (d *download) objectError(err error) error {
	if errors.Is(err, encryption.ErrDamaged) && !errors.Is(err, archive.ErrDamaged) {
		err = fmt.Errorf("%w: %w", archive.ErrDamaged, err)
	}
	return fmt.Errorf("object %s: %w", d.current.key(), err)
}

func (n uploadName) checkHeader(h archive.Header) error {
	if h.ClusterID != n.cluster {
		return fmt.Errorf("%w: it belongs to another cluster, %.32q", archive.ErrDamaged, h.ClusterID)
	}
	if h.Base != n.base || h.Index != n.end.Index || h.LogOnly != (n.kind == logKind) {
		return fmt.Errorf("%w: it holds the content of another object, with the entries %d to %d", archive.ErrDamaged, h.Base+1, h.Index)
	}
	return nil
}

// Read reads the current upload.
func (d *download) Read(b []byte) (int, error) {
	for {
		if d.plain != nil {
			n, err := d.plain.Read(b)
			if err != io.EOF || d.current.last {
				return n, err
			}
			if n > 0 {
				return n, nil
			}
		}

		if err := d.openNextPart(); err != nil {
			return 0, err
		}
	}
}

// openNextPart tops up the prefetched parts, waits for the next one, verifies it and starts to decrypt it.
func (d *download) openNextPart() (err error) {
	for len(d.waiting) > 0 && len(d.requested) < aheadObjects && d.requestedBytes < aheadBytes {
		d.requestPart(d.waiting[0])
		d.waiting = d.waiting[1:]
	}

	p := d.requested[0]
	d.requested[0] = nil
	d.requested = d.requested[1:]
	d.requestedBytes -= p.bytes
	d.current = p.part

	<-p.done
	if errors.Is(p.err, bucket.ErrNotFound) {
		return fmt.Errorf("%w: it was deleted after the listing, perhaps because it was too old to keep", ErrNotRead)
	}
	if p.err != nil {
		// The cause is not wrapped, because readers would take the io.ErrUnexpectedEOF of a connection for a cut file.
		return fmt.Errorf("%w: %s", ErrNotRead, p.err.Error())
	}
	if digestOf(p.data) != p.digest {
		return fmt.Errorf("%w: its content is not the one that was written under this name", archive.ErrDamaged)
	}

	var encrypted bool
	d.plain, encrypted, err = d.identities.Decrypt(bytes.NewReader(p.data))
	if p.encrypted && !encrypted {
		return fmt.Errorf("%w: it is not encrypted, although its name says so", archive.ErrDamaged)
	}
	return err
}

func (d *download) requestPart(p part) {
	r := &requestedPart{part: p, done: make(chan struct{})}
	d.requested = append(d.requested, r)
	d.requestedBytes += p.bytes

	// The request shares bandwidth with the other prefetches, so its timeout must allow for their bytes too.
	bytesInFlight := d.requestedBytes

	d.requests.Go(func() {
		defer close(r.done)
		r.err = requestUpTo(d.ctx, downloadAttempts, timeoutFor(bytesInFlight), func(ctx context.Context) (err error) {
			r.data, _, err = d.store.Get(ctx, p.key(), func() {})
			return err
		})
	})
}
