package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/internal/vfs"
	"penstock/jepsen/client"
	"penstock/node/storage/backup"
)

var checkpointFault = kind{name: "damage-checkpoint", targets: checkpointNodes, do: damageCheckpoint, serial: true}

const (
	checkpointPath = dataDir + "/fsm.db"
	// damageFinding is the kind of finding that a node has from noticing a damaged checkpoint until it restarts.
	damageFinding = "checkpoint-damaged"
	// findingDelay is a little more than the interval at which a node derives findings from its metrics.
	findingDelay = 31 * time.Second
)

// checkpointNodes leaves out the standby of a bucket, which has no state.
func checkpointNodes(p plan) []string {
	if p.Bucket {
		return []string{"leader"}
	}
	return oneNode(p)
}

// drawCheckpointDamage gives one in three plans such a step.
func (p *plan) drawCheckpointDamage(d dice) {
	if !d.oneIn(3) {
		return
	}

	p.Steps = append(p.Steps, step{
		At:     d.upTo(p.Time),
		For:    d.upTo(pick(d, 0, time.Second, 10*time.Second)),
		Kind:   checkpointFault.name,
		Target: pick(d, checkpointNodes(*p)...),
		Seed:   d.Uint64(),
	})
	slices.SortStableFunc(p.Steps, func(a, b step) int { return cmp.Compare(a.At, b.At) })
}

// damageCheckpoint flips a bit in the state on the disk of a running node, and then does what could spread the damage.
// It returns when the damage is gone, so that it never meets the damage of another step.
func damageCheckpoint(a *action) {
	h := a.hosts[0]

	// A young node has not written a checkpoint yet.
	if !a.takeSnapshot(h) {
		return
	}

	// An earlier step may have damaged the snapshots that are there already.
	older := h.snapshots()
	installs := a.statusOf(h).Installs

	p, checkpoint := h.openCheckpoint()
	if p == nil {
		return
	}
	defer checkpoint.Close()

	damaged, at, found := flipRow(a.dice, checkpoint)
	if !found {
		return
	}
	p.damaged.Store(true)
	h.everDamaged.Store(true)
	a.confirm("a bit in byte %d, in the row with the key %x", at, damaged.content[:damaged.keyBytes])
	a.lasting()

	for range a.IntN(3) {
		pick(a.dice, spreadBySnapshot, spreadByBackup, spreadByBackup, spreadByInstall, spreadByRestart)(a, h)
		a.requireSnapshotsLoad(h, older)
	}

	// A start checks the rows too, so a restart also ends the damage.
	a.until("the node takes a snapshot again", func(context.Context) error {
		switch {
		case h.running() != p:
			return nil
		case !a.takeSnapshot(h):
			return errors.New("it fails")
		case !h.hasSnapshotBesides(older):
			// The request also succeeds if nothing was applied since the last snapshot, but then it reads no row.
			return errors.New("it has no new one")
		}
		return nil
	})
	a.requireSnapshotsLoad(h, older)

	// The node cannot have missed the damage, unless it has overwritten the row or installed another node's state. After a
	// rewrite, checkpoint is still the old file.
	status := a.statusOf(h)
	sameState := h.running() == p && status.NodeID != "" && status.Installs == installs
	if sameState && readBolt(checkpoint).has(damaged) {
		a.reach(snapshotMetDamage)
		time.AfterFunc(findingDelay, func() { p.knowsDamage.Store(true) })
	}

	if a.oneIn(3) {
		spreadByRestart(a, h)
	}
}

// openCheckpoint returns the running process and its checkpoint, or nil if the node lacks either.
func (h *host) openCheckpoint() (*process, *os.File) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if info, err := h.disk.Stat(checkpointPath); h.process == nil || err != nil || info.Size() == 0 {
		return nil, nil
	}
	return h.process, made(h.disk.OpenMapped(checkpointPath, os.O_RDWR, 0))
}

func spreadBySnapshot(a *action, h *host) { a.takeSnapshot(h) }

func spreadByRestart(_ *action, h *host) { h.hold(func() { h.kill("killed") })() }

// spreadByBackup allows a backup to fail, but not to succeed with a state that cannot be restored.
func spreadByBackup(a *action, h *host) {
	file := a.clientOf(h).Do(a.ctx, http.MethodPost, "/v1/cluster/backup", url.Values{"reason": {a.reason()}}, "", nil)
	if file.Outcome != client.Done {
		return
	}

	plain, _, err := a.backups.identities().Decrypt(bytes.NewReader(file.Body))
	if err == nil {
		_, err = backup.Verify(plain)
	}
	if err != nil {
		a.violation(h.name, "its backup cannot be restored: %v", err)
	}
}

// spreadByInstall replaces another machine, whose successor needs a snapshot if the log has been cut.
func spreadByInstall(a *action, h *host) {
	a.takeSnapshot(h)
	if a.plan.Nodes > 2 && !a.plan.Keep {
		loseDisk(a, pick(a.dice, a.others(h)...))
	}
}

// snapshots returns the node's snapshot files by their paths.
func (h *host) snapshots() map[string][]byte {
	h.mu.Lock()
	defer h.mu.Unlock()

	files := map[string][]byte{}
	for _, path := range filesBelow(h.disk, dataDir+"/snapshots") {
		if !strings.HasSuffix(path, ".snap") {
			continue
		}
		if content, err := vfs.ReadFile(h.disk, path); err == nil { // the node may have deleted it meanwhile
			files[path] = content
		}
	}
	return files
}

func (h *host) hasSnapshotBesides(older map[string][]byte) bool {
	for path := range h.snapshots() {
		if older[path] == nil {
			return true
		}
	}
	return false
}

// requireSnapshotsLoad loads the state from each snapshot that the node keeps, except for the older ones.
func (a *action) requireSnapshotsLoad(h *host, older map[string][]byte) {
	// See docs/internals/format/cluster.md for the layout of the file.
	const dataAt, stateAt, lengthFromEnd = 8, 36, 20

	for path, file := range h.snapshots() {
		if older[path] != nil {
			continue
		}

		dataBytes := binary.LittleEndian.Uint64(file[len(file)-lengthFromEnd:])
		if _, err := fsm.InspectSnapshot(bytes.NewReader(file[stateAt : dataAt+dataBytes])); err != nil {
			a.violation(h.name, "it keeps the snapshot %s, which cannot be loaded: %v", path, err)
		}
	}
}

// checkDamageFindings asks one node for its findings. They may blame only the checkpoints that a step has damaged, and
// must blame the node's own one exactly until it restarts.
func (r *run) checkDamageFindings(ctx context.Context, asked *host) {
	p := asked.running()
	if p == nil {
		return
	}

	required := p.knowsDamage.Load()
	var status apitype.Status
	if r.clientOf(asked).GetJSON(ctx, "/v1/status", nil, &status) != nil || asked.running() != p {
		return
	}

	for _, h := range r.hosts {
		// A node's id begins with the name of its machine.
		blamed := slices.ContainsFunc(status.Findings, func(f apitype.Finding) bool {
			return f.Kind == damageFinding && strings.HasPrefix(f.Node, h.name)
		})

		switch {
		case blamed && !h.everDamaged.Load():
			r.violation(asked.name, "it has the finding %s for %s, whose checkpoint no step has damaged", damageFinding, h.name)
		case h != asked:
			// The news of a finding or a restart may not have arrived yet.
		case blamed && !p.damaged.Load():
			r.violation(h.name, "it still has the finding %s after a restart", damageFinding)
		case !blamed && required:
			r.violation(h.name, "a snapshot has met its damaged checkpoint, but it lacks the finding %s", damageFinding)
		case blamed:
			r.reach(damageReported)
		}
	}
}

// checkRewrite is called when a node has rewritten its checkpoint. Without damage, its rows must have differed from its memory
// by a fault of its own. The findings would not show that if the node restarts before the end.
func (r *run) checkRewrite(name string) {
	if !slices.ContainsFunc(r.hosts, func(h *host) bool { return h.name == name && h.everDamaged.Load() }) {
		r.violation(name, "it has rewritten a checkpoint that no step has damaged")
	}
}
