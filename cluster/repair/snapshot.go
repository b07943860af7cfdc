package repair

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/peer"
	"penstock/cluster/replica"
	"penstock/cluster/snapshot"
)

const (
	methodSnapOpen = "cluster.snapshot-open"
	methodSnapRead = "cluster.snapshot-read"
	fetchChunk     = 1 << 20
	fetchIdle      = 30 * time.Second // an unread snapshot is closed after this
	maxFetches     = 4                // snapshots that peers may read concurrently
)

type snapOffer struct {
	Token      uint64 `json:"token"`
	LabelIndex uint64 `json:"label_index"`
	LabelTerm  uint64 `json:"label_term"`
	Size       int64  `json:"size"`
	Conf       []byte `json:"configuration"`
	ConfIndex  uint64 `json:"configuration_index"`
}

// fetchTable holds the snapshots that others read from this node.
type fetchTable struct {
	mu   sync.Mutex
	open map[uint64]*fetchSession
}

type fetchSession struct {
	r     io.ReadCloser
	at    int64
	timer *time.Timer
}

func (t *fetchTable) close(token uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if s := t.open[token]; s != nil {
		s.timer.Stop()
		s.r.Close()
		delete(t.open, token)
	}
}

func (t *fetchTable) closeAll() {
	t.mu.Lock()
	defer t.mu.Unlock()

	for token, s := range t.open {
		s.timer.Stop()
		s.r.Close()
		delete(t.open, token)
	}
}

// serveSnapOpen opens the newest snapshot for a peer. The body is the base of that peer's log as a u64, which the snapshot
// must reach.
func (r *Repairer) serveSnapOpen(_ context.Context, from string, body []byte) ([]byte, error) {
	if len(body) != 8 {
		return nil, fmt.Errorf("%w: snapshot request of %d bytes", peer.ErrFrame, len(body))
	}
	base := binary.LittleEndian.Uint64(body)

	// On a quiet cluster, the next snapshot may be weeks away. Take it now, so that the peer finds it when it asks again.
	newest := r.replica.Snapshots.Newest()
	if newest == nil || newest.StateIndex < base {
		if applied, _ := r.replica.State.Applied(); applied >= base {
			r.replica.MakeSnapshotDue()
		}
		return nil, fmt.Errorf("no snapshot here reaches entry %d yet", base)
	}

	meta, data, err := r.replica.Snapshots.Open(newest.ID)
	if err != nil {
		return nil, err
	}

	r.fetches.mu.Lock()
	defer r.fetches.mu.Unlock()
	if len(r.fetches.open) >= maxFetches {
		data.Close()
		return nil, peer.ErrBusy
	}
	if sr, ok := data.(*snapshot.Reader); ok {
		sr.Assign(from)
	}

	var b [8]byte
	rand.Read(b[:])
	token := binary.LittleEndian.Uint64(b[:])
	if r.fetches.open == nil {
		r.fetches.open = map[uint64]*fetchSession{}
	}
	r.fetches.open[token] = &fetchSession{r: data, timer: time.AfterFunc(fetchIdle, func() { r.fetches.close(token) })}

	r.logger.Info("a peer is fetching a snapshot", "peer", from, "label", meta.Index)
	return json.Marshal(snapOffer{
		Token:      token,
		LabelIndex: meta.Index,
		LabelTerm:  meta.Term,
		Size:       meta.Size,
		Conf:       raft.EncodeConfiguration(meta.Configuration),
		ConfIndex:  meta.ConfigurationIndex,
	})
}

func encodeSnapRead(token uint64, offset int64) []byte {
	body := binary.LittleEndian.AppendUint64(nil, token)
	return binary.LittleEndian.AppendUint64(body, uint64(offset))
}

// serveSnapRead returns the piece at an offset, which must be where the last one ended. The body is token and offset, u64 each.
func (r *Repairer) serveSnapRead(_ context.Context, _ string, body []byte) ([]byte, error) {
	if len(body) != 16 {
		return nil, fmt.Errorf("%w: snapshot read of %d bytes", peer.ErrFrame, len(body))
	}
	token := binary.LittleEndian.Uint64(body)
	offset := int64(binary.LittleEndian.Uint64(body[8:]))

	// Reading the file under the lock is acceptable, because there are few readers.
	r.fetches.mu.Lock()
	defer r.fetches.mu.Unlock()

	s := r.fetches.open[token]
	if s == nil || s.at != offset {
		return nil, errors.New("no such snapshot is open, or not at this offset")
	}

	s.timer.Reset(fetchIdle)
	b := make([]byte, fetchChunk)
	n, err := io.ReadFull(s.r, b)
	s.at += int64(n)
	if err == nil {
		return b[:n], nil
	}

	s.timer.Stop()
	s.r.Close()
	delete(r.fetches.open, token)
	if err != io.EOF && err != io.ErrUnexpectedEOF {
		return nil, fmt.Errorf("read snapshot: %w", err)
	}
	return b[:n], nil
}

// FetchSnapshot takes the newest snapshot from the first of nodes that can send one, and checks the replica
// again. Raft must not be running.
func (r *Repairer) FetchSnapshot(ctx context.Context, nodes []string) (need replica.Need, err error) {
	errs := []error{errors.New("a snapshot that reaches the log's base")}
	for _, node := range nodes {
		if err = r.fetchFrom(ctx, node); err == nil {
			need, err = r.replica.Check()
		}
		if err == nil {
			return need, nil
		}
		errs = append(errs, fmt.Errorf("%s: %w", node, err))
	}
	return 0, errors.Join(errs...)
}

// fetchFrom takes the newest snapshot of a peer and makes it this node's.
func (r *Repairer) fetchFrom(ctx context.Context, node string) error {
	base, baseTerm := r.replica.Log.Base()
	b, err := r.client.Call(ctx, peer.LaneBulk, node, methodSnapOpen, binary.LittleEndian.AppendUint64(nil, base))
	if err != nil {
		return err
	}

	var offer snapOffer
	if err := json.Unmarshal(b, &offer); err != nil {
		return fmt.Errorf("decode the offer of a snapshot: %w", err)
	}

	label, term := offer.LabelIndex, offer.LabelTerm
	if label < base {
		// Our log begins above the snapshot's label, so continue from our own base.
		label, term = base, baseTerm
	}

	sink, err := r.replica.Snapshots.Create(1, label, term, raft.DecodeConfiguration(offer.Conf), offer.ConfIndex, nil)
	if err != nil {
		return err
	}
	k := sink.(*snapshot.Sink)
	k.Fetched = true

	data := &fetchReader{ctx: ctx, client: r.client, node: node, offer: offer}
	if _, err := io.CopyN(k, data, offer.Size); err != nil {
		k.Cancel()
		return err
	}

	if err := r.replica.RaiseTerm(max(term, k.Meta.StateTerm)); err != nil {
		k.Cancel()
		return err
	}
	if err := r.replica.PrepareForFetched(replica.Position{Index: k.Meta.StateIndex, Term: k.Meta.StateTerm}); err != nil {
		k.Cancel()
		return err
	}

	if err := k.Close(); err != nil {
		return err
	}
	r.logger.Info("a snapshot was fetched", "peer", node, "label", label, "applied", k.Meta.StateIndex)
	return nil
}

type fetchReader struct {
	ctx    context.Context
	client *peer.Client
	node   string
	offer  snapOffer
	at     int64
	left   []byte
}

func (r *fetchReader) Read(p []byte) (int, error) {
	if len(r.left) == 0 {
		ctx, cancel := context.WithTimeout(r.ctx, peer.DefaultCall)
		defer cancel()

		b, err := r.client.Call(ctx, peer.LaneBulk, r.node, methodSnapRead, encodeSnapRead(r.offer.Token, r.at))
		if err != nil {
			return 0, err
		}
		if len(b) == 0 {
			return 0, io.ErrUnexpectedEOF
		}
		r.left = b
		r.at += int64(len(b))
	}

	n := copy(p, r.left)
	r.left = r.left[n:]
	return n, nil
}
