package main

import (
	"context"
	"crypto/md5"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"penstock/jepsen/oracle"
	"penstock/wal/bucket"
)

// store is the bucket of a run.
type store struct {
	mu      sync.Mutex
	objects map[string][]byte
	written []oracle.Object // the objects of the log, in the order of their arrival
	// away and flaky count the faults between the store and each machine.
	away, flaky map[*host]int
	// byClone has the keys of the objects that a clone has written.
	byClone map[string]bool
	// prunedUnaware has the objects that a clone deleted before it had seen that the cluster is still running.
	prunedUnaware map[string][]byte
}

func newStore() *store {
	return &store{
		objects:       map[string][]byte{},
		away:          map[*host]int{},
		flaky:         map[*host]int{},
		byClone:       map[string]bool{},
		prunedUnaware: map[string][]byte{},
	}
}

// frozen returns a copy of the objects, without faults.
func (s *store) frozen() *store {
	s.mu.Lock()
	defer s.mu.Unlock()
	return &store{objects: maps.Clone(s.objects), byClone: maps.Clone(s.byClone), prunedUnaware: maps.Clone(s.prunedUnaware)}
}

func troubleBucket(a *action, faults *map[*host]int) {
	add := func(n int) {
		a.bucket.mu.Lock()
		defer a.bucket.mu.Unlock()
		for _, h := range a.hosts {
			(*faults)[h] += n
		}
	}

	add(1)
	a.confirm("for %d nodes", len(a.hosts))
	if a.oneIn(2) {
		time.Sleep(30 * time.Second) // long enough for the standby to take over
	}

	a.lasting(func() { add(-1) })
	if a.Kind == "bucket-flaky" {
		time.Sleep(maxRequestLatency)
	}
}

// maxRequestLatency is the longest time for which a request can be on its way.
const maxRequestLatency = 15 * time.Second

// bucketClient is one process's connection to the store. It implements bucket.Store.
type bucketClient struct {
	*store
	process *process
}

// request calls effect with the store's lock held. Once sent, a request takes effect even if its sender is gone.
func (c bucketClient) request(ctx context.Context, effect func() error) error {
	c.mu.Lock()
	away, flaky := c.away[c.process.host] > 0, c.flaky[c.process.host] > 0
	c.mu.Unlock()

	latency := 5*time.Millisecond + rand.N(30*time.Millisecond)
	chance := rand.N(10)
	if flaky && chance == 0 {
		latency = rand.N(maxRequestLatency)
	}
	if away || (flaky && chance == 1) || c.process.life.Err() != nil {
		effect = func() error { return errors.New("503 SlowDown") }
	}

	done := make(chan error, 1)
	time.AfterFunc(latency, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		done <- effect()
	})

	select {
	case err := <-done:
		if flaky && chance == 2 {
			return errors.New("connection reset")
		}
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func versionOf(data []byte) string {
	if data == nil {
		return bucket.Absent
	}
	return fmt.Sprintf("%x", md5.Sum(data))
}

func (c bucketClient) Put(ctx context.Context, key string, data []byte, ifVersion string) (string, error) {
	data = append([]byte{}, data...)
	return versionOf(data), c.request(ctx, func() error {
		if ifVersion != bucket.Any && versionOf(c.objects[key]) != ifVersion {
			return bucket.ErrCondition
		}

		c.objects[key] = data
		if c.process.clone != nil {
			c.byClone[key] = true
		}
		if strings.HasPrefix(key, "log/") {
			c.written = append(c.written, oracle.Object{Node: c.process.host.name, Stored: time.Now().UnixNano(), Data: data})
		}
		return nil
	})
}

func (c bucketClient) Get(ctx context.Context, key string, _ func()) ([]byte, string, error) {
	found := make(chan []byte, 1)
	err := c.request(ctx, func() error {
		found <- slices.Clone(c.objects[key])
		if c.objects[key] == nil {
			return bucket.ErrNotFound
		}
		return nil
	})
	if err != nil {
		return nil, "", err
	}

	data := <-found
	return data, versionOf(data), nil
}

func (c bucketClient) Delete(ctx context.Context, key string) error {
	return c.request(ctx, func() error {
		if clone := c.process.clone; clone != nil && !clone.sawCluster && c.objects[key] != nil {
			c.prunedUnaware[key] = c.objects[key]
		}
		delete(c.objects, key)
		return nil
	})
}

// cloneView is what a clone knows about the bucket. The store's mutex guards it.
type cloneView struct {
	atStart    map[string][]byte // the objects when the disk was copied
	sharedUpTo uint64            // an index that the cluster had applied by then, or 0
	sawCluster bool              // it has listed an upload of the cluster that it can tell from its own history
}

func (c bucketClient) noteListed(key string) {
	clone := c.process.clone
	if clone == nil || clone.atStart[key] != nil || c.byClone[key] {
		return
	}

	// A cluster that catches up after an outage first uploads entries that the clone has too, so they reveal nothing.
	// Neither does the object with the cluster's name.
	var base, end uint64
	_, err := fmt.Sscanf(path.Base(key), "%d-%d", &base, &end)
	hasOnlySharedEntries := strings.Contains(key, "/name/") || (err == nil && end <= clone.sharedUpTo)
	clone.sawCluster = clone.sawCluster || !hasOnlySharedEntries
}

// List has small pages, so that every reader needs several.
func (c bucketClient) List(ctx context.Context, prefix, page string) ([]bucket.Listed, string, error) {
	const pageSize = 50
	found := make(chan []bucket.Listed, 1)
	err := c.request(ctx, func() error {
		var list []bucket.Listed
		for _, key := range slices.Sorted(maps.Keys(c.objects)) {
			if strings.HasPrefix(key, prefix) && key > page && len(list) < pageSize {
				list = append(list, bucket.Listed{Key: key, Bytes: int64(len(c.objects[key]))})
				c.noteListed(key)
			}
		}
		found <- list
		return nil
	})
	if err != nil {
		return nil, "", err
	}

	list := <-found
	if len(list) < pageSize {
		return list, "", nil
	}
	return list, list[pageSize-1].Key, nil
}
