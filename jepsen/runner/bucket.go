//go:build linux

package runner

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"penstock/internal/vfs"
	"penstock/jepsen/client"
	"penstock/jepsen/collect"
	"penstock/jepsen/control"
	"penstock/jepsen/destination"
	"penstock/jepsen/history"
	"penstock/jepsen/oracle"
	"penstock/jepsen/pair"
	"penstock/jepsen/replay"
	"penstock/jepsen/workload"
)

// BucketOptions select two nodes with their log in a bucket, instead of a cluster. See pair.Options.
type BucketOptions struct {
	On               bool   `json:"on"`
	Server           string `json:"server"`
	KeepDisks        bool   `json:"keep_disks,omitempty"`
	IgnoreConditions bool   `json:"ignore_conditions,omitempty"`
}

const objectsFile = "objects.jsonl"

func (o *Options) completeBucket() error {
	if len(o.Endpoints) > 0 || o.Compose != "" || o.Chaos || len(o.Clocks) > 0 || o.Window > 0 {
		return errors.New("bucket: --endpoints, --compose, --chaos, --clocks and --window do not go with it")
	}
	if o.Workload == "none" {
		return errors.New("bucket: a takeover is measured by a write, so it needs a workload")
	}

	known := slices.Sorted(maps.Keys(bucketFaults))
	o.Nodes = 2
	o.Kinds = o.Nemesis
	if slices.Contains(o.Nemesis, "mixed") {
		o.Kinds = known
	}

	for _, kind := range o.Kinds {
		if bucketFaults[kind] == nil {
			return fmt.Errorf("no nemesis of a bucket is named %q: want mixed, %s", kind, strings.Join(known, ", "))
		}
	}
	return nil
}

// layBucket prepares everything, but starts only the store and the destination.
func (r *run) layBucket(ctx context.Context) (err error) {
	defer func() {
		if err != nil {
			err = errors.Join(err, r.close(ctx))
		}
	}()

	if r.dir, err = filepath.Abs(r.dir); err != nil {
		return err
	}

	o := r.o
	r.pair, err = pair.Open(pair.Options{
		Binary:           o.Binary,
		Server:           o.Bucket.Server,
		DataDir:          r.path("data"),
		LogDir:           r.path("nodes"),
		Objects:          r.path(objectsFile),
		Segment:          o.Segment,
		Snapshot:         o.Snapshot,
		Trailing:         o.Trailing,
		Env:              o.Env,
		KeepDisks:        o.Bucket.KeepDisks,
		IgnoreConditions: o.Bucket.IgnoreConditions,
		Exited: func(node string, e control.Exit, expected bool) {
			r.exited(&control.Node{ID: node, Host: node}, e, expected)
		},
	})
	if err != nil {
		return err
	}

	for _, n := range r.pair.Nodes {
		r.clients = append(r.clients, client.New(n.Name, n.URL, requestTimeout))
	}
	r.admin = r.clients

	addr, err := freeAt("127.0.0.1")
	if err != nil {
		return err
	}
	for _, e := range webhooks() {
		r.bases[e] = "http://" + addr
	}
	return r.startDestination("d1", "", addr)
}

// specs returns the channels. On a bucket, files go to a directory that outlives the disks, and webhooks name their
// sender.
func (r *run) specs() map[string]string {
	specs := workload.Specs(func(e string) string { return r.bases[e] }, r.o.Keep)
	if r.pair == nil {
		return specs
	}

	adapt := strings.NewReplacer(
		`"directory":"out"`, fmt.Sprintf(`"directory":%q`, r.path("data", "out")),
		`"webhook":{`, fmt.Sprintf(`"webhook":{"headers":{%q:"${env:%s}"},`, destination.SenderHeader, pair.NameVariable))
	for name, spec := range specs {
		specs[name] = adapt.Replace(spec)
	}
	return specs
}

// healBucket kills both nodes under load and starts one, so that the final reads show the content of the bucket.
func (r *run) healBucket(ctx context.Context) error {
	r.pair.KillAll()
	if err := r.pair.Nodes[0].Revive(); err != nil {
		return err
	}

	r.clients, r.admin = r.clients[:1], r.admin[:1]
	r.within(ctx, "cold start", time.Minute, func(ctx context.Context) error { return poll(ctx, r.allReady) })
	return nil
}

// collectBucket reads the log from the recorded objects. Its state hashes count as those of one more node.
func (r *run) collectBucket() error {
	closeErr := r.pair.Close()
	objects, err := history.ReadWhole[oracle.Object](r.path(objectsFile))
	if err := errors.Join(closeErr, err); err != nil {
		return err
	}

	log, hashes, err := replay.Objects(objects, r.path("data", "replay.db"))
	if err != nil {
		return err
	}

	replayed := history.Observation{T: r.clock.Now(), Node: "replay", Hashes: map[string]string{}}
	for index, hash := range hashes {
		replayed.Hashes[workload.StateAt(index)] = hash
	}
	r.obs.Note(replayed)

	last := r.pair.Nodes[0]
	return errors.Join(writeJSON(r.path("logs", log.Node+".json"), log),
		collect.Files(&r.final, vfs.OS, "both", "files", r.path("data", "out")), collect.DeadLetters(&r.final, vfs.OS, last.Name, last.DeadLetters))
}
