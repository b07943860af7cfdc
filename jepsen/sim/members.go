package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/cluster/datadir"
	"penstock/jepsen/client"
	"penstock/node/storage"
	"penstock/node/storage/backup"
)

// memberFaults take data or a vote from a node, or move the leadership.
var memberFaults = []kind{
	{name: "damage", targets: spareNodes, do: damageDisk, serial: true},
	{name: "damage-only-copy", targets: loneNode, do: damageOnlyCopy, serial: true},
	{name: "lost-disk", targets: spareNodes, do: loseDisks, serial: true},
	{name: "replace-all", targets: func(p plan) []string { return only(p.Nodes > 2, []string{"all"}) }, do: loseDisks, serial: true},
	{name: "remove", targets: spareVoters, do: removeMember, serial: true},
	{name: "demote", targets: spareVoters, do: demoteMember, serial: true},
	{name: "transfer", targets: peers, do: transfer},
	{name: "snapshot", targets: oneNode, do: snapshot, harmless: true},
	{name: "restore", targets: restorable, do: restore, alone: true},
}

func spareVoters(p plan) []string { return only(p.Nodes > 2, oneNode(p)) }
func spareNodes(p plan) []string  { return only(p.Nodes > 2 || p.Bucket, oneNode(p)) }
func loneNode(p plan) []string    { return only(p.Nodes == 1, []string{"n1"}) }

// restorable excludes the channels whose promises a restore cannot keep, and the clients that cannot be held.
func restorable(p plan) []string {
	atMostOnce := slices.ContainsFunc(p.Channels, func(c channel) bool { return c.Semantics == "at-most-once" })
	return only(!p.Bucket && !p.Timed && !p.Tight && !p.Flood && !p.Offsets && !atMostOnce, []string{"all"})
}

// damageDisk allows an exit for lack of another copy until the end, because the node may find the damage much later.
func damageDisk(a *action) {
	h := a.hosts[0]
	h.allow(datadir.ExitDamage)
	h.allow(datadir.ExitLateDamage)
	if a.plan.Bucket {
		h.allow(datadir.ExitFailed) // the next start reads the log from the bucket again
	}

	a.lasting(h.hold(func() {
		h.kill("killed")
		h.disk = h.disk.Fork()

		part := pick(a.dice, ".seg", ".seg", ".seg", "snapshots", "fsm.db", "fsm.db", "wal/mark")
		s, found := drawSpot(a.dice, h.disk, part)
		switch {
		case found && a.oneIn(4):
			s.cut(h.disk)
			a.confirm("cut at %v", s)
		case found:
			s.flip(h.disk, 1<<a.IntN(8))
			if strings.Contains(s.path, ".seg") {
				h.flipped = append(h.flipped, s.at)
			}
			a.confirm("a bit in %v", s)
		}
	}))

	a.until("the cluster heals", a.healthy)
	time.Sleep(h.config().WAL.Scrub.Duration())
	a.until("the cluster heals", a.healthy)
}

// damageOnlyCopy flips a bit in the log of a cluster of one, and later flips it back. Meanwhile the node may fail to
// run, but it may not drop the entry and go on.
func damageOnlyCopy(a *action) {
	h := a.hosts[0]
	bit := byte(1 << a.IntN(8))
	defer h.allow(datadir.ExitDamage)()

	var s spot
	found := false
	h.hold(func() {
		h.kill("killed")
		if s, found = drawSpot(a.dice, h.disk, ".seg"); found {
			s.flip(h.disk, bit)
			a.confirm("a bit in %v", s)
		}
	})()

	a.lasting()
	h.hold(func() {
		h.kill("killed")
		if found {
			s.fix(h.disk, bit)
		}
	})()
}

// loseDisks replaces one machine after the other.
func loseDisks(a *action) {
	for _, h := range a.hosts {
		loseDisk(a, h)
	}

	// The next serial step may damage any node, and the cluster only promises to survive that if the data is there twice.
	a.awaitDispensable(a.run.hosts...)
}

// loseDisk first starts the node under its old id, which the others must reject.
func loseDisk(a *action, h *host) {
	// The new node has only the entries before its snapshot to copy, and a quiet plan seldom takes one by itself.
	if a.plan.cutsLog() {
		for _, other := range a.others(h) {
			a.takeSnapshot(other)
		}
	}
	if !a.awaitDispensable(h) {
		return
	}

	defer h.allow(datadir.ExitForeign)()
	a.lasting(h.hold(func() { h.kill("lost its disk"); h.wipe() }))
	a.confirm("the data directory is empty")
	if a.plan.Bucket {
		return
	}

	old := h.nodeID()
	for end := time.Now().Add(a.upTo(8 * time.Second)); time.Now().Before(end); time.Sleep(500 * time.Millisecond) {
		if c := a.clientOf(h); c.Ready(a.ctx) {
			a.violation(h.name, "it is ready under its old id, on an empty disk")
		}
	}

	h.hold(func() { h.kill("renamed"); h.wipe(); h.id = fmt.Sprint(h.name, "r", a.id) })()
	awaitCrash := func() {}
	if a.plan.cutsLog() && a.oneIn(2) {
		awaitCrash = a.crashDuringCopy(h)
	}

	replaced := a.join(h) && a.remove(old)
	awaitCrash()
	_ = replaced && a.until("the cluster heals", a.healthy)
}

func removeMember(a *action) {
	h := a.hosts[0]
	defer h.allow(datadir.ExitRemoved)()
	if a.awaitDispensable(h) && a.remove(h.nodeID()) {
		a.confirm("%s is no member", h.nodeID())
		a.lasting()
		_ = a.join(h) && a.until("the cluster heals", a.healthy)
		time.Sleep(time.Minute) // a drain that began before the join still ends with an exit
	}
}

func demoteMember(a *action) {
	h := a.hosts[0]
	if a.until("the cluster is healthy before", a.healthy) && a.demote(h) {
		var ends []func()
		distance := pick[time.Duration](a.dice, 0, 150) * time.Millisecond // as a warm copy in another region
		for _, other := range a.others(h) {
			ends = append(ends, a.net.Delay(h.ip, other.ip, distance), a.net.Delay(other.ip, h.ip, distance))
		}

		a.confirm("%s has no vote, and is up to %v away", h.nodeID(), distance)
		a.lasting(ends...)
		_ = a.join(h) && a.until("the cluster heals", a.healthy)
	}
}

func (a *action) demote(h *host) bool {
	return a.changeMember(h.nodeID(), "nonvoter", func(ctx context.Context) error {
		return a.post(ctx, "/v1/cluster/members/"+h.nodeID()+"/demote", apitype.DemoteRequest{Force: true, Reason: a.reason()}, nil)
	})
}

// join makes a node a voter. A former member is refused as a voter until it has been added as a nonvoter.
func (a *action) join(h *host) bool {
	askFor := func(ctx context.Context, suffrage string) client.Response {
		body := fmt.Appendf(nil, `{"id":%q,"suffrage":%q}`, h.nodeID(), suffrage)
		return a.anyClient().Do(ctx, http.MethodPost, "/v1/cluster/members", nil, "application/json", body)
	}

	return a.changeMember(h.nodeID(), "voter", func(ctx context.Context) error {
		response := askFor(ctx, "voter")
		if response.Status == http.StatusConflict {
			response = askFor(ctx, "nonvoter")
		}
		return errorOf(response)
	})
}

// remove uses force, because a cluster of three has no voter to spare. That would also give up the member's sole history.
func (a *action) remove(id string) bool {
	return a.changeMember(id, "", func(ctx context.Context) error {
		return errorOf(a.anyClient().Do(ctx, http.MethodDelete, "/v1/cluster/members/"+id, url.Values{"force": {"1"}, "reason": {a.reason()}}, "", nil))
	})
}

// changeMember calls change until a leader that holds its lease reports the wanted suffrage for the node, where "" means
// that it is not a member. It returns false after a timeout.
func (a *action) changeMember(id, want string, change func(ctx context.Context) error) bool {
	return a.until(fmt.Sprintf("%s becomes %q", id, want), func(ctx context.Context) error {
		status, err := a.leaderStatus(ctx)
		if err != nil {
			return err
		}

		now := ""
		if i := slices.IndexFunc(status.Members, func(m apitype.Member) bool { return m.ID == id }); i >= 0 {
			now = status.Members[i].Suffrage
		}

		if now == want && status.CommitIndex == status.LastIndex {
			return nil
		}
		if now == want {
			return errors.New("the change may not be committed yet")
		}
		return errors.Join(fmt.Errorf("it is %q", now), change(ctx))
	})
}

func transfer(a *action) {
	if a.post(a.ctx, "/v1/cluster/transfer", apitype.TransferRequest{To: a.hosts[0].nodeID()}, nil) == nil {
		a.confirm("it leads")
	}
}

func snapshot(a *action) {
	if a.takeSnapshot(a.hosts[0]) {
		a.confirm("taken")
	}
}

// takeSnapshot asks the node for a snapshot, and reports whether it has taken one.
func (a *action) takeSnapshot(h *host) bool {
	return a.clientOf(h).Do(a.ctx, http.MethodPost, "/v1/cluster/snapshot", nil, "", nil).Outcome == client.Done
}

// restore loses all disks right after a backup, and builds a new cluster from it. The writers wait meanwhile, because
// a restore loses the events behind its backup by design. Deliveries go on, and the users of queues and reminders wait
// only from just before the backup until the restore.
func restore(a *action) {
	if a.restored.Swap(true) || !a.until("the cluster is healthy before", a.healthy) {
		return
	}

	a.env.Held.Store(true)
	defer a.env.Held.Store(false)
	time.Sleep(15 * time.Second) // for the requests in flight
	if !a.until("the sources are read", a.sourcesRead) {
		return
	}

	// The new cluster reuses indexes and terms for different entries.
	a.stopObserving()
	defer a.observe()

	resume := a.env.Quiesce()
	defer resume()
	var file client.Response
	if !a.until("a backup is taken", func(ctx context.Context) error {
		file = a.anyClient().Do(ctx, http.MethodPost, "/v1/cluster/backup", url.Values{"reason": {a.reason()}}, "", nil)
		return errorOf(file)
	}) {
		return
	}

	var releases []func()
	for _, h := range a.hosts {
		releases = append(releases, h.hold(func() { h.kill("lost its disk"); h.wipe() }))
	}
	a.destinations.forgetMarks()

	if err := a.hosts[0].restore(file.Body); err != nil {
		a.violation(a.hosts[0].name, "restore: %v", err)
	}
	a.confirm("from a backup of %d bytes", len(file.Body))

	releases[0]()
	resume()
	time.Sleep(2 * time.Second)
	for i, h := range a.hosts[1:] {
		releases[i+1]()
		a.join(h)
	}

	a.until("the cluster heals", a.healthy)
}

// restore restores the node, which must be down, from a backup file. A restore needs an empty dead-letter volume, so the
// old one is moved aside and kept for the checkers.
func (h *host) restore(file []byte) error {
	must(h.disk.Rename(deadDir, deadDir+"-before"))
	must(h.disk.SyncDir("/"))

	fatal := func(_ int, err error) { must(err) }
	plain, _, err := h.run.backups.identities().Decrypt(bytes.NewReader(file))
	if err != nil {
		return err
	}

	_, err = storage.Restore(h.config(), storage.Host{FS: h.disk, Clock: h.clock()}, plain,
		backup.RestoreOptions{NoPause: true, Actor: "sim", Reason: "all disks are lost"}, h.run.logs.of(h.name, context.Background()), fatal)
	return err
}
