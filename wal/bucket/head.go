package bucket

import (
	"context"
	"errors"
	"time"

	"github.com/google/uuid"
)

const (
	// heartbeatInterval is how often the active node replaces the head.
	heartbeatInterval = 2 * time.Second
	// takeOverAfter is how long a follower must see the same head before it claims the log. All versions must agree
	// on it, because the bucket lease relies on it.
	takeOverAfter = 3 * heartbeatInterval
)

// Mark is a place in the log: after the log object Number, and after the entry Index.
type Mark struct {
	Number uint64 `json:"number"`
	Index  uint64 `json:"index"`
}

// ActiveNode describes the process that writes the log, for people.
type ActiveNode struct {
	Node    string `json:"node"`
	Address string `json:"address"`
}

// Head is the only object that changes.
type Head struct {
	ClusterID   uuid.UUID `json:"cluster_id"`
	ClusterName string    `json:"cluster_name"`

	// Epoch rises with each claim.
	Epoch      uint64     `json:"epoch"`
	ActiveNode ActiveNode `json:"holder"`
	// Released means that the active node has stopped, so a follower need not wait.
	Released bool `json:"released,omitempty"`

	// Nonce is new in each version, because an ETag is a hash of the content.
	Nonce uuid.UUID `json:"nonce"`

	// Catalog is the key of the catalog, which replaces the log objects up to Collected.
	Catalog   string `json:"catalog,omitempty"`
	Collected Mark   `json:"collected"`

	// Durable is a place that the log has reached. A missing object up to there is damage, and not the end.
	Durable Mark `json:"durable"`
	// Time is the active node's Config.Now when it sent this version, or zero. In a claim, it is Follower.ActiveNodeTime.
	Time time.Time `json:"time,omitzero"`

	version string
}

// Head reads the head. It returns ErrNotFound if the store has no log.
func (b *Bucket) Head(ctx context.Context) (Head, error) {
	h, missing := b.readHead(ctx)
	if !errors.Is(missing, ErrNotFound) {
		return h, missing
	}

	// Tell an empty store from a lost head by the first log object, which is a fence and so is never deleted.
	if _, _, err := b.get(ctx, logKey(1)); err != nil {
		return h, err
	}
	return b.existingHead(ctx) // another process may just have created both
}

func (b *Bucket) existingHead(ctx context.Context) (Head, error) {
	h, err := b.readHead(ctx)
	if errors.Is(err, ErrNotFound) {
		return h, damaged("%v; keep all data directories, and see docs/reference/bucket.md#if-the-head-is-lost", err)
	}
	return h, err
}

func (b *Bucket) readHead(ctx context.Context) (Head, error) {
	data, version, err := b.get(ctx, headKey)
	if err != nil {
		return Head{}, err
	}

	h, err := decodeJSON[Head](headKey, headMagic, data)
	h.version = version
	return h, err
}

// required turns a missing object into damage.
func required(err error) error {
	if errors.Is(err, ErrNotFound) {
		return damaged("%v", err)
	}
	return err
}

// writeHead replaces the version from which h was read. It returns ErrFenced if another process was faster.
func (b *Bucket) writeHead(ctx context.Context, h Head) (_ Head, err error) {
	h.Nonce = uuid.New()
	h.version, err = b.put(ctx, headKey, encodeJSON(headMagic, h), h.version)
	if errors.Is(err, ErrCondition) {
		err = ErrFenced
	}
	return h, err
}

// Create starts an empty log without an active node. If another process is faster, it returns that one's head.
func (b *Bucket) Create(ctx context.Context, clusterName string) (Head, error) {
	h, err := b.writeHead(ctx, Head{ClusterID: uuid.New(), ClusterName: clusterName, Released: true})
	if errors.Is(err, ErrFenced) {
		return b.existingHead(ctx)
	}
	return h, err
}

// stillHeld returns ErrFenced unless the head still has the epoch of ours.
func (b *Bucket) stillHeld(ctx context.Context, ours Head) error {
	h, err := b.existingHead(ctx)
	if err == nil && (h.Epoch != ours.Epoch || h.ClusterID != ours.ClusterID) {
		return ErrFenced
	}
	return err
}
