package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"filippo.io/age"

	"penstock/client/apitype"
	"penstock/internal/loop"
	"penstock/internal/spec"
	"penstock/node/config"
	"penstock/node/storage/backup"
	"penstock/node/storage/backup/chain"
	"penstock/node/storage/backup/encryption"
)

const (
	// restoredMoments is the number of moments that a run restores, beside the last one.
	restoredMoments = 8
	// backupTimeout allows for the longest pause after a failure, and for a full backup.
	backupTimeout = 3 * time.Minute
)

// backups is the continuous backup of a run. Its bucket has its own outages, which are not steps of the plan and so do not
// excuse late acknowledgements or deliveries.
type backups struct {
	*run
	store *store
	seen  []seenState // owned by disturb while that runs

	mu sync.Mutex
	// keys has every private key so far, and is empty without encryption. A node takes the last one when it starts.
	keys encryption.Identities
}

// seenState is a state that a node has reported.
type seenState struct {
	clusterID string
	index     uint64
	hash      string
}

func newBackups(r *run) *backups {
	b := &backups{run: r, store: newStore()}
	if r.plan.Seed%2 == 0 {
		b.addKey()
	}
	return b
}

func (b *backups) configure(c *config.Backup) {
	c.S3.Bucket = "backups"
	c.LogEvery = spec.Duration(min(b.plan.stretched(2*time.Second), time.Minute))
	c.Every = spec.Duration(b.plan.stretched(time.Minute))
	c.Keep = pick(newDice(b.plan.Seed), 1, 100, 100)
	if keys := b.identities(); len(keys) > 0 {
		c.EncryptTo = []string{publicKey(keys[len(keys)-1])}
	}
}

func publicKey(key age.Identity) string { return key.(*age.HybridIdentity).Recipient().String() }

func (b *backups) addKey() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.keys = append(b.keys, made(age.GenerateHybridIdentity()))
}

func (b *backups) identities() encryption.Identities {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.keys)
}

// disturb takes the bucket away now and then, and notes the nodes' states, until ctx ends.
func (b *backups) disturb(ctx context.Context) {
	d := newDice(b.plan.Seed)
	for ctx.Err() == nil {
		faults := pick(d, nil, nil, b.store.away, b.store.flaky)
		b.setFault(faults, 1)

		for end := time.Now().Add(b.plan.stretched(d.upTo(40 * time.Second))); time.Now().Before(end); {
			var status apitype.Cluster
			if b.anyClient().GetJSON(ctx, "/v1/cluster", nil, &status) == nil && status.StateHash.Index > 0 {
				b.seen = append(b.seen, seenState{status.ClusterID, status.StateHash.Index, status.StateHash.Hash})
			}
			if !loop.Sleep(ctx, b.plan.stretched(d.upTo(4*time.Second))) {
				break
			}
		}

		b.setFault(faults, 0)
	}
}

func (b *backups) setFault(faults map[*host]int, n int) {
	b.store.mu.Lock()
	defer b.store.mu.Unlock()
	for _, h := range b.hosts {
		if faults != nil {
			faults[h] = n
		}
	}
}

// check restores the present state, and some of those that were seen. A state within a span must come back exactly.
func (b *backups) check() {
	var last seenState
	noteLast := func(ctx context.Context) error {
		status, err := b.leaderStatus(ctx)
		if err == nil {
			last = seenState{status.ClusterID, status.StateHash.Index, status.StateHash.Hash}
		}
		return err
	}
	b.within("a leader for the backup", healthTimeout, noteLast)

	if !b.within("backup caught up", b.plan.stretched(backupTimeout), func(ctx context.Context) error {
		catalogs := made(chain.List(context.Background(), readerOf(b.store.frozen().withoutClones()), ""))
		if inSpan(catalogs, last) {
			return nil
		}

		err := fmt.Errorf("the bucket cannot restore index %d", last.index)

		// After an outage, a new chain begins with a full backup. If that is newer than the state we are waiting for, wait
		// for the current state instead.
		if beginsAfter(catalogs, last) {
			err = errors.Join(err, noteLast(ctx))
		}
		time.Sleep(time.Second)
		return err
	}) {
		return
	}

	frozen := b.store.frozen() // the leader goes on pruning
	catalogs := made(chain.List(context.Background(), readerOf(frozen.withoutClones()), ""))
	if slices.ContainsFunc(catalogs, func(c *chain.Catalog) bool { return len(c.Spans()) > 1 }) {
		b.reach(backupHadGap)
	}

	states := slices.DeleteFunc(append(b.seen, last), func(s seenState) bool { return !inSpan(catalogs, s) })
	d := newDice(b.plan.Seed)
	for len(states) > restoredMoments+1 {
		i := d.IntN(len(states) - 1)
		states = slices.Delete(states, i, i+1)
	}

	for _, state := range states {
		if err := b.restore(frozen, state); err != nil {
			b.violation("backup", "index %d of cluster %s: %v", state.index, state.clusterID, err)
		}
		b.reach(momentRestored)
	}
	b.logs.write("sim", fmt.Sprintf("restored %d moments from the bucket", len(states)))
}

func inSpan(catalogs []*chain.Catalog, s seenState) bool {
	return slices.ContainsFunc(catalogs, func(c *chain.Catalog) bool {
		return c.ClusterID == s.clusterID && slices.ContainsFunc(c.Spans(), func(span chain.Span) bool {
			return span.From.Index <= s.index && s.index <= span.To.Index
		})
	})
}

func beginsAfter(catalogs []*chain.Catalog, s seenState) bool {
	return slices.ContainsFunc(catalogs, func(c *chain.Catalog) bool {
		return c.ClusterID == s.clusterID && slices.ContainsFunc(c.Spans(), func(span chain.Span) bool { return span.From.Index > s.index })
	})
}

// restore reads the backup in frozen up to want's index, and verifies that it gives the state hash that the node had.
func (b *backups) restore(frozen *store, want seenState) error {
	request := chain.Request{ClusterID: want.clusterID, BeforeIndex: want.index + 1, Identities: b.identities()}
	fetched, err := fetchOwnHistory(frozen, request)
	if err != nil {
		return err
	}

	stream := fetched.Open(context.Background())
	got, err := backup.Verify(stream)
	if err := errors.Join(err, stream.Close()); err != nil {
		return err
	}

	if got.StateHash != want.hash {
		return fmt.Errorf("the restored state has hash %s at %d, but the node had %s", got.StateHash, got.Index, want.hash)
	}
	return nil
}
