package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"path/filepath"
	"reflect"
	"slices"
	"time"

	"penstock/client/apitype"
	"penstock/jepsen/check"
	"penstock/jepsen/client"
	"penstock/jepsen/collect"
	"penstock/jepsen/destination"
	"penstock/jepsen/history"
	"penstock/jepsen/oracle"
	"penstock/jepsen/workload"
)

// readAll reads every channel on every node, and then the audit trail, the ledgers and the dead letters.
func (r *run) readAll() {
	var nodes []*client.Client
	var status apitype.Cluster
	r.within("a leader at the end", healthTimeout, func(ctx context.Context) (err error) {
		nodes = r.serving(ctx)
		status, err = r.leaderStatus(ctx)
		return err
	})
	r.within("one state", healthTimeout, func(ctx context.Context) error { return r.observer.SameState(ctx, nodes) })

	for _, c := range nodes {
		for _, name := range r.plan.judged() {
			reader := made(workload.NewReader(r.env, "final-"+name+"-"+c.Node, c, name))
			r.within("final read", healthTimeout, func(ctx context.Context) error { return reader.Whole(ctx, status.AppliedIndex) })
		}
		if r.plan.Offsets {
			r.within("final offsets", healthTimeout, made(workload.NewOffsetReader(r.env, "final-positions-"+c.Node, c, r.offsetWriters)).Every)
		}
	}

	for _, h := range r.hosts {
		r.checkDamageFindings(context.Background(), h)
	}

	r.within("audit trail read", healthTimeout, r.readAudit)

	// Scheduled replays keep running, so the ledgers count only if they are the same before and after the dead letters are
	// listed.
	r.within("books at rest", resolveTimeout, func(ctx context.Context) error {
		before, err := r.readLedgers(ctx, nodes)
		err = errors.Join(err, r.readLetters(ctx))
		r.final.Ledgers, _ = r.readLedgers(ctx, nodes)
		if err == nil && !sameCounts(before, r.final.Ledgers) {
			return errors.New("the ledgers still change")
		}
		return err
	})
}

func (r *run) readAudit(ctx context.Context) error {
	r.final.Audited = []string{}
	for query := (url.Values{"order": {"oldest"}}); ; {
		var page apitype.AuditPage
		if err := r.anyClient().GetJSON(ctx, "/v1/audit", query, &page); err != nil {
			return err
		}

		for _, record := range page.Records {
			r.final.Audited = append(r.final.Audited, record.Reason)
		}
		if page.Next == 0 {
			return nil
		}
		query.Set("after", fmt.Sprint(page.Next))
	}
}

type ledgers = map[string]map[string]client.Ledger // by node and channel

func (r *run) readLedgers(ctx context.Context, nodes []*client.Client) (ledgers, error) {
	all := ledgers{}
	for _, c := range nodes {
		all[c.Node] = map[string]client.Ledger{}
		for _, name := range r.plan.judged() {
			ledger, err := c.Ledger(ctx, name)
			if err != nil {
				return nil, err
			}
			all[c.Node][name] = ledger
		}
	}
	return all, nil
}

func sameCounts(a, b ledgers) bool {
	return maps.EqualFunc(a, b, func(a, b map[string]client.Ledger) bool {
		return maps.EqualFunc(a, b, func(a, b client.Ledger) bool { return reflect.DeepEqual(a.Emitters, b.Emitters) })
	})
}

func (r *run) readLetters(ctx context.Context) (err error) {
	r.final.ListedAt = time.Now().UnixNano()
	r.final.DeadLetters = map[string][]client.DeadLetter{}

	for _, name := range r.plan.judged() {
		if r.final.DeadLetters[name], err = r.anyClient().AllDeadLetters(ctx, url.Values{"channel": {name}}); err != nil {
			return err
		}
	}
	return nil
}

// evidence cuts the power of all nodes, so that only durable data counts, and gathers the input of the checkers.
func (r *run) evidence() check.Input {
	in := check.Input{Began: r.began.UnixNano(), Expect: r.expect(), Logs: map[string]*oracle.Log{}}
	for _, h := range r.hosts {
		h.hold(func() { h.cutPower(0, 0) })
	}

	for _, name := range slices.Sorted(maps.Keys(r.contracts)) {
		e := *r.contracts[name]
		e.HoldsFrom = max(e.HoldsFrom, r.parksFrom)
		in.Emitters = append(in.Emitters, e)
	}
	if r.plan.Offsets {
		in.Emitters = append(in.Emitters, check.EmitterInfo{Channel: workload.Offsets, Name: "offsets-hook", Kind: "webhook"})
	}
	for _, a := range r.actions {
		in.Actions = append(in.Actions, *a)
	}
	in.DiscardCounts = r.discards
	in.Recoveries = r.recovered
	in.Changes = r.changed

	// Wait for the attempts and uploads that are still in flight.
	time.Sleep(maxRequestLatency)

	r.readDisks(&in)
	r.readHistories(&in)
	return in
}

// excuseStray accepts a stray sector in a block where a step has flipped a bit. A running node reads no unused space, so
// a bit in a spare segment stays until an entry overwrites it. The log then counts as whole, and is checked in full.
func excuseStray(l *oracle.Log, flipped []int) *oracle.Log {
	if l.StrayAt > 0 && slices.ContainsFunc(flipped, func(at int) bool { return at-at%blockBytes == l.StrayAt }) {
		l.Problem, l.StrayAt = "", 0
	}
	return l
}

func (r *run) readDisks(in *check.Input) {
	for _, h := range r.hosts {
		// The log of a lost voter may end with entries that were never committed.
		if !r.plan.Bucket && h != r.lost.Load() {
			in.Logs[h.name] = excuseStray(oracle.Read(h.disk, h.name, dataDir+"/wal"), h.flipped)
		}
		must(collect.DeadLetters(&r.final, h.disk, h.name, deadDir))
		must(collect.DeadLetters(&r.final, h.disk, h.name, deadDir+"-before"))
		for _, e := range in.Emitters {
			must(collect.Files(&r.final, h.disk, h.name, e.Name, filesDir+"/"+e.Name))
		}
	}

	if r.plan.Bucket {
		r.bucket.mu.Lock()
		defer r.bucket.mu.Unlock()
		in.Logs["bucket"] = oracle.ReadObjects(r.bucket.written, func(_, _ uint64, _ []byte) error { return nil })
	}

	// The checkers compare stamps with the true time.
	for _, log := range in.Logs {
		for i := range log.Entries {
			if e := &log.Entries[i]; e.Stamp != 0 {
				e.Stamp -= int64(r.plan.FirstClocks)
			}
		}
	}

	in.Final = r.final
}

func (r *run) readHistories(in *check.Input) {
	must(r.observations.Close())
	in.Observations = made(history.ReadWhole[history.Observation](filepath.Join(r.dir, "observations.jsonl")))

	var err error
	if in.Ops, err = history.ReadOps(r.env.Dir); err != nil {
		in.Holes = []string{err.Error()}
	}
	for _, u := range r.upstreams {
		u.mu.Lock()
		in.Ops = append(in.Ops, u.ops...)
		u.mu.Unlock()
	}
	slices.SortStableFunc(in.Ops, func(a, b history.Op) int { return cmp.Compare(a.T, b.T) })

	r.destinations.locked(func() {
		in.TimedAttempts, in.Attempts = workload.SplitAttempts(r.destinations.attempts, workload.TimedHook)
		in.ReminderAttempts, in.Attempts = workload.SplitAttempts(in.Attempts, workload.RemindersHook)
	})
	for _, e := range r.plan.progressEmitters() {
		_, in.Attempts = workload.SplitAttempts(in.Attempts, e.Name) // their step has judged them
	}
	for _, k := range recoveries {
		_, in.Attempts = workload.SplitAttempts(in.Attempts, k.name) // in.Recoveries has their arrivals
	}

	var ofChanges []destination.Attempt
	ofChanges, in.Attempts = workload.SplitAttempts(in.Attempts, changesName)
	if in.Changes != nil {
		in.Changes.Attempts = ofChanges
	}

	r.events.Lock()
	defer r.events.Unlock()
	in.Faults = slices.Clone(r.events.faults)
}

// expect returns what the checkers should require of this run.
func (r *run) expect() check.Expect {
	p := r.plan
	e := check.Expect{
		Swarm:        true,
		Channels:     p.judged(),
		MinFinalRead: len(r.liveClients()),
		Bucket:       p.Bucket,
		Trimmed:      !p.Keep || p.Tight || r.restored.Load(),
		Expired:      max(int64(time.Since(r.began)-p.keep()), r.cutAt),
		Quiet:        slices.ContainsFunc(r.final.Liveness, func(l check.Liveness) bool { return l.Name == "deliveries resolved" && l.OK }),
	}

	if p.Bucket {
		e.MinFinalRead = 1
	}
	if !p.Bucket && !p.Tight { // a follower whose log is full rightly takes no entries
		e.FeedNanos = int64(feedTimeout)
	}
	if p.Timed {
		e.WindowNanos = int64(timedWindow)
		e.TTLNanos = int64(timedWindow / 2)
		e.BackoffNanos = int64(workload.TimedBackoff)
	}
	return e
}
