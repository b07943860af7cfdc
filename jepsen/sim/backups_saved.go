package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"filippo.io/age"

	"penstock/client/apitype"
	"penstock/internal/loop"
	"penstock/internal/testkit/simnet"
	"penstock/node"
	"penstock/node/config"
	"penstock/node/storage"
	"penstock/node/storage/backup/chain"
	"penstock/node/storage/backup/encryption"
)

// changeKeysAndClone replaces the key of the backup now and then, and runs clones, until ctx ends.
func (b *backups) changeKeysAndClone(ctx context.Context) {
	d := newDice(b.plan.Seed + 2)

	// A copy of one node among several has no quorum, and a copy of a node with its log in a bucket takes over.
	canClone := b.plan.Nodes == 1 && !b.plan.Bucket

	for loop.Sleep(ctx, b.plan.stretched(d.upTo(time.Minute))) {
		if len(b.identities()) > 0 && d.oneIn(2) {
			b.addKey()
			b.logs.write("sim", "the backup has a new key")
		}
		if canClone && d.oneIn(2) {
			b.runClone(ctx, b.hosts[0], b.plan.stretched(d.upTo(20*time.Second)))
		}
	}
}

// runClone runs a node on a copy of the host's disk. It can reach nothing but the bucket of the backup.
func (b *backups) runClone(ctx context.Context, h *host, lasts time.Duration) {
	ctx, stop := context.WithTimeout(ctx, lasts)
	defer stop()

	// If the node doesn't respond, the index stays 0, and any later upload counts as revealing the cluster.
	var before apitype.Cluster
	_ = b.anyClient().GetJSON(ctx, "/v1/cluster", nil, &before)

	clone := &process{clone: &cloneView{atStart: b.store.frozen().objects, sharedUpTo: before.AppliedIndex}}
	clone.life, clone.end = context.WithCancel(context.Background())
	defer clone.end()

	// The plugins of a process that has ended exit at once, so the clone's never reach a destination or a source.
	ended := &process{}
	ended.life, ended.end = context.WithCancel(context.Background())
	ended.end()

	opts := node.Options{
		Logger:     slog.New(slog.DiscardHandler),
		Stdout:     io.Discard,
		GossipKeys: [][]byte{make([]byte, 32)},
		Fatal:      func(int, error) { clone.end() },
		Network:    simnet.New(b.plan.Seed).Start(h.ip),
		Plugins:    ended.startPlugin,
		Sizes:      h.sizes(),
	}
	var cfg config.Config
	h.locked(func() {
		opts.Host = storage.Host{
			FS:           h.disk.CrashClone(b.plan.Seed, 0),
			Clock:        h.clock(),
			BackupBucket: bucketClient{b.store, clone},
		}
		cfg = h.config()
	})

	b.logs.write("sim", "a clone starts")
	err := node.Run(ctx, cfg, opts)
	b.logs.write("sim", fmt.Sprint("the clone has ended: ", err))
}

// forkLine is what a leader logs when it finds another history in the bucket.
const forkLine = "another copy of this cluster has written to the bucket"

// checkForkReport is called when a node has logged forkLine. After a rollback, the lost future is such a copy.
func (b *backups) checkForkReport(host string) {
	if len(b.store.frozen().byClone) == 0 && !b.rolledBack.Load() {
		b.violation(host, "it reports another copy of the cluster, but no clone has written to the bucket")
	}
}

// watchSaved checks the moments that status calls saved, until ctx ends. A restore is costly, so it checks one now and
// then, and each time that the keys in use have changed.
func (b *backups) watchSaved(ctx context.Context) {
	d := newDice(b.plan.Seed + 3)
	var checkedKeys encryption.Identities
	for loop.Sleep(ctx, b.plan.stretched(time.Second)) {
		keys := b.keysInUse()
		if slices.Equal(keys, checkedKeys) && !d.oneIn(20) {
			continue
		}
		if b.checkSaved(ctx, keys) {
			checkedKeys = keys
		}
	}
}

// keysInUse returns the private keys for the nodes that run. Once all have restarted, that is the newest key alone.
func (b *backups) keysInUse() encryption.Identities {
	var public []string
	for _, h := range b.hosts {
		if p := h.running(); p != nil {
			public = append(public, p.encryptTo...)
		}
	}
	return slices.DeleteFunc(b.identities(), func(key age.Identity) bool { return !slices.Contains(public, publicKey(key)) })
}

// checkSaved restores the moment that status calls saved. It reports false if there was none to check.
func (b *backups) checkSaved(ctx context.Context, keys encryption.Identities) bool {
	// A node shares the reports of its peers for a second, and collecting them can take another. For that long, status
	// may still quote a leader that has just been killed, and whose key no running node has.
	const maxReportAge = 2 * time.Second
	if !loop.Sleep(ctx, maxReportAge) {
		return false
	}

	var before, after apitype.Cluster
	var status apitype.Status
	c, frozen := b.anyClient(), b.store.frozen()
	if c.GetJSON(ctx, "/v1/cluster", nil, &before) != nil || c.GetJSON(ctx, "/v1/status", nil, &status) != nil {
		return false
	}

	// The response is from some time during the request, so the restore gets the objects from both its ends.
	later := b.store.frozen()
	maps.Copy(frozen.objects, later.objects)
	frozen.byClone = later.byClone
	frozen.prunedUnaware = later.prunedUnaware

	if c.GetJSON(ctx, "/v1/cluster", nil, &after) != nil || before.ClusterID != after.ClusterID || !slices.Equal(keys, b.keysInUse()) {
		return false
	}
	if status.Backup.Continuous == nil || status.Backup.Continuous.SavedIndex == 0 {
		return false
	}

	saved := status.Backup.Continuous.SavedIndex
	request := chain.Request{ClusterID: after.ClusterID, BeforeIndex: saved + 1, Identities: keys}
	if err := b.restoreSaved(frozen, request); err != nil && !b.prunedByUnawareClone(frozen, request) {
		b.violation("backup", "status calls index %d of cluster %s saved: %v", saved, after.ClusterID, err)
	}
	if len(keys) > 0 && keys[0] != b.identities()[0] {
		b.reach(savedWithNewKey)
	}
	return true
}

func (b *backups) restoreSaved(frozen *store, request chain.Request) error {
	fetched, err := fetchOwnHistory(frozen, request)
	if err != nil {
		return err
	}
	if fetched.Header.Index != request.BeforeIndex-1 {
		return fmt.Errorf("the restore ends at index %d", fetched.Header.Index)
	}
	if len(frozen.byClone) == 0 {
		return nil
	}

	// The cluster may rely on a clone's upload of entries that both have. Otherwise the clone must make no difference.
	alone, err := chain.Fetch(context.Background(), readerOf(frozen.withoutClones()), request)
	if err != nil || alone.Header.Index != fetched.Header.Index {
		return nil
	}
	if alone.Header.StateHash != fetched.Header.StateHash {
		return errors.New("the restore has the state of a clone")
	}
	b.reach(savedBesideClone)
	return nil
}

// prunedByUnawareClone recognizes a known limit: a clone prunes as usual until it sees an upload of the cluster, so it can
// delete the saved moment of a cluster that cannot reach the bucket. That only excuses a failed restore if a later
// moment remains, and nothing else is missing. See docs/internals/design/backup.md#authenticating-the-backup-chain.
func (b *backups) prunedByUnawareClone(frozen *store, request chain.Request) bool {
	catalogs := made(chain.List(context.Background(), readerOf(frozen), request.ClusterID))
	saved := seenState{clusterID: request.ClusterID, index: request.BeforeIndex - 1}

	// What remains need not begin after the saved moment. The cluster continues the deleted chain until its next check, and
	// calls those moments saved too. A clone with a new key also uploads older entries again, for that key.
	deletedTo := newestIndex(made(chain.List(context.Background(), readerOf(&store{objects: frozen.prunedUnaware}), request.ClusterID)))
	laterMomentRemains := deletedTo > 0 && deletedTo < newestIndex(catalogs)
	if !beginsAfter(catalogs, saved) && !laterMomentRemains {
		return false
	}

	// Undoing the deletions also brings back the branches of earlier clones, so the cluster's own uploads may suffice instead.
	unpruned := frozen.frozen()
	maps.Copy(unpruned.objects, frozen.prunedUnaware)
	if b.restoreSaved(unpruned, request) != nil && b.restoreSaved(unpruned.withoutClones(), request) != nil {
		return false
	}

	b.reach(savedPrunedByClone)
	return true
}

// newestIndex returns the latest index that a full backup and the log after it reach, or 0.
func newestIndex(catalogs []*chain.Catalog) (index uint64) {
	for _, catalog := range catalogs {
		for _, span := range catalog.Spans() {
			index = max(index, span.To.Index)
		}
	}
	return index
}

// fetchOwnHistory acts like an operator, who chooses the history that does not end with an upload of a clone.
func fetchOwnHistory(frozen *store, request chain.Request) (*chain.Fetched, error) {
	ctx := context.Background()
	fetched, err := chain.Fetch(ctx, readerOf(frozen), request)
	fork, forked := errors.AsType[*chain.ForkError](err)
	if !forked || len(frozen.byClone) == 0 {
		return fetched, err
	}

	own := frozen.withoutClones()
	for key := range own.objects {
		for _, history := range fork.Histories {
			if strings.Contains(key, history.Link+"-") {
				request.History = history.Link
				return fetchAcrossGap(frozen, request)
			}
		}
	}

	// Every history ends with an upload of a clone, so the cluster has uploaded nothing since the last clones were made.
	// Only these continue the cluster's newest upload, and each of them has all its saved moments.
	catalogs, err := chain.List(ctx, readerOf(own), request.ClusterID)
	if err != nil {
		return nil, err
	}
	for _, catalog := range catalogs {
		for _, span := range catalog.Summary().Spans {
			request.History = span.To.Link
		}
	}

	fetched, err = chain.Fetch(ctx, readerOf(frozen), request)
	if fork, forked = errors.AsType[*chain.ForkError](err); forked {
		request.History = fork.Histories[0].Link
		return chain.Fetch(ctx, readerOf(frozen), request)
	}
	return fetched, err
}

// fetchAcrossGap fetches a moment of the chosen history. If the moment is on the other side of a gap, where a clone has
// continued the uploads or has forked from them, it follows the advice to choose another history. Of several, it takes one that
// has the cluster's own entry at that moment.
func fetchAcrossGap(frozen *store, request chain.Request) (*chain.Fetched, error) {
	ctx := context.Background()
	fetched, err := chain.Fetch(ctx, readerOf(frozen), request)

	var advised []chain.Moment
	if other, ok := errors.AsType[*chain.OtherHistoryError](err); ok {
		advised = other.Histories
	} else if fork, ok := errors.AsType[*chain.ForkError](err); ok {
		advised = fork.Histories
	} else {
		return fetched, err
	}

	// As in restoreSaved, there is nothing to compare with if the cluster relies on a clone's upload of entries that both have.
	request.History = ""
	own, ownErr := chain.Fetch(ctx, readerOf(frozen.withoutClones()), request)
	for _, history := range advised {
		request.History = history.Link
		if fetched, err := chain.Fetch(ctx, readerOf(frozen), request); err == nil && (ownErr != nil || fetched.Header.StateHash == own.Header.StateHash) {
			return fetched, nil
		}
	}
	return nil, fmt.Errorf("no history has the cluster's own state: %w", err)
}

// withoutClones returns a frozen store without the objects of clones.
func (s *store) withoutClones() *store {
	rest := &store{objects: maps.Clone(s.objects)}
	maps.DeleteFunc(rest.objects, func(key string, _ []byte) bool { return s.byClone[key] })
	return rest
}

func readerOf(frozen *store) bucketClient {
	return bucketClient{frozen, &process{life: context.Background()}}
}
