package diagnose

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/internal/humanize"
	"penstock/node/storage/backup/chain"
)

// backupGrace is how long the bucket may fail, or be late beyond backup.log_every, before that is a finding.
const backupGrace = time.Minute

// backupReporter returns the node that knows most about the continuous backup: the leader, or else the node that has
// heard of the newest upload. The state is nil if no node has backup.s3.
func (v *view) backupReporter() (node string, state *chain.State) {
	var leader *chain.State
	if r := v.reports[v.cluster.Leader]; r != nil {
		leader = r.Backup.Continuous
	}
	if leader != nil && leader.Saved.Index > 0 {
		return v.cluster.Leader, leader
	}

	// After a change of the keys, a node that still has the old ones knows only of a chain that the new ones cannot read.
	hasOtherKeys := func(s *chain.State) bool {
		return leader != nil && !leader.Unencrypted && s.Recipients != leader.Recipients
	}
	for _, id := range slices.Sorted(maps.Keys(v.reports)) {
		s := v.reports[id].Backup.Continuous
		if s == nil || hasOtherKeys(s) {
			continue
		}
		if state == nil || s.Saved.Index > state.Saved.Index {
			node = id
			state = s
		}
	}
	return node, state
}

func (v *view) continuousBackup() *apitype.ContinuousBackup {
	_, s := v.backupReporter()
	if s == nil {
		return nil
	}
	return &apitype.ContinuousBackup{
		Saved:        s.Saved.ClusterTime(),
		SavedIndex:   s.Saved.Index,
		UnsavedSince: s.UnsavedSince,
		LogEvery:     apitype.Duration(s.LogEvery),
	}
}

func (v *view) continuousBackupFindings(b apitype.ContinuousBackup) (all []apitype.Finding) {
	var leader chain.State
	if r := v.reports[v.cluster.Leader]; r != nil && r.Backup.Continuous != nil {
		leader = *r.Backup.Continuous
	}
	if !leader.Fork.Since.IsZero() {
		all = append(all, forkFinding(leader))
	}

	if leader.Unencrypted {
		all = append(all, v.unencryptedFinding())
	} else if f, behind := v.backupBehindFinding(b, leader); behind {
		all = append(all, f)
	} else if since := leader.Failure.Since; !since.IsZero() && v.now.Sub(since) > backupGrace {
		all = append(all, backupFailed.of(apitype.Warning, apitype.Finding{
			Title:       "The backup to the bucket fails",
			Node:        v.nameOf(v.cluster.Leader),
			Since:       since,
			Cause:       capitalize(leader.Failure.Error, ""),
			Consequence: "Without new full backups and deletions, the bucket grows, and a restore takes longer.",
			Remedy:      "Fix the cause, and the leader will retry automatically.",
		}))
	}

	var gap chain.Failure
	for _, r := range v.reports {
		if s := r.Backup.Continuous; s != nil && s.Gap.Since.After(gap.Since) {
			gap = s.Gap
		}
	}
	if !gap.Since.IsZero() {
		all = append(all, backupGap.of(apitype.Warning, apitype.Finding{
			Title:       "The backup in the bucket has a gap",
			Since:       gap.Since,
			Cause:       capitalize(gap.Error, ""),
			Consequence: "The moments between the gap and the next full backup cannot be restored.",
			Remedy:      "The leader starts a new chain by itself. Unless the bucket was unreachable, find out what is deleting its objects.",
			Command:     "penstock backup list --help",
		}))
	}

	if len(leader.LeftOver) > 0 {
		all = append(all, leftOverFinding(leader.LeftOver))
	}
	return all
}

func leftOverFinding(clusterIDs []string) apitype.Finding {
	return backupLeftOver.of(apitype.Warning, apitype.Finding{
		Title:       "The bucket has backups of this cluster under another id",
		Cause:       "A restore or a recovery gives a cluster a new id, and backup.s3.prefix still has backups under " + strings.Join(clusterIDs, ", "),
		Consequence: "This cluster never prunes them, so they keep payloads that it has erased. A restore needs --cluster-id.",
		Remedy: "Verify this cluster's own backup, and make sure that no cluster with such an id is running. " +
			"Then delete the objects under PREFIX/ID/, or move them out of the prefix.",
		Command: "penstock backup list --help",
	})
}

func (v *view) unencryptedFinding() apitype.Finding {
	leader := v.nameOf(v.cluster.Leader)
	return backupUnencrypted.of(apitype.Critical, apitype.Finding{
		Title:       "The backup has stopped, because " + leader + " would not encrypt it",
		Node:        leader,
		Cause:       "The bucket has encrypted backups, but the leader " + leader + " has no backup.encrypt_to",
		Consequence: "Nothing is uploaded. Losing all disks now would lose everything since the last upload.",
		Remedy:      "Set backup.encrypt_to on " + leader + ", and restart it. To turn encryption off, give all nodes a new backup.s3.prefix.",
	})
}

func forkFinding(leader chain.State) apitype.Finding {
	f := apitype.Finding{
		Title:       "Another copy of this cluster has written to its backup",
		Since:       leader.Fork.Since,
		Cause:       capitalize(leader.Fork.Error, ""),
		Consequence: "The bucket has more than one history, so a restore asks which one you want.",
		Remedy:      "Find the clone and stop it, or give it another backup.s3.prefix.",
	}
	if leader.Saved.Link != "" {
		f.Consequence += " This cluster's is --history " + leader.Saved.Link + "."
	}
	return backupForked.of(apitype.Warning, f)
}

// backupSettingsFindings compares the nodes' settings, because the backup follows those of whichever node leads.
func (v *view) backupSettingsFindings() []apitype.Finding {
	// These are the names of the nodes, by the key of a setting and then by its value.
	nodes := map[string]map[string][]string{}
	for _, id := range slices.Sorted(maps.Keys(v.reports)) {
		for key, value := range v.reports[id].Backup.Settings {
			if nodes[key] == nil {
				nodes[key] = map[string][]string{}
			}
			nodes[key][value] = append(nodes[key][value], v.nameOf(id))
		}
	}

	var differences []string
	for _, key := range slices.Sorted(maps.Keys(nodes)) {
		var groups []string
		for _, names := range nodes[key] {
			groups = append(groups, strings.Join(names, ", "))
		}
		if len(groups) > 1 {
			slices.Sort(groups)
			differences = append(differences, key+" has one value on "+strings.Join(groups, " and another on "))
		}
	}
	if len(differences) == 0 {
		return nil
	}

	return []apitype.Finding{backupSettingsDiffer.of(apitype.Warning, apitype.Finding{
		Title:       "The nodes have different backup settings",
		Cause:       "The setting " + strings.Join(differences, "; "),
		Consequence: "Where the backup goes, who can read it and how long it is kept depend on which node takes it.",
		Remedy:      "Give all nodes the same settings, and restart those that you change.",
	})}
}

func (v *view) backupBehindFinding(b apitype.ContinuousBackup, leader chain.State) (f apitype.Finding, behind bool) {
	node, reporter := v.backupReporter()
	f = apitype.Finding{
		Cause:  v.whyBackupIsBehind(leader),
		Remedy: "Fix the cause, and the backup will catch up automatically. Ingest and delivery are not affected.",
	}

	switch age := v.now.Sub(b.UnsavedSince); {
	case b.Saved.IsZero() && v.reports[node].Uptime > backupGrace:
		f.Title = "No backup is known in the bucket"
		f.Consequence = "If all disks are lost, so are the channels and all undelivered events."
	case !b.UnsavedSince.IsZero() && age > reporter.LogEvery+backupGrace:
		f.Title = "The backup in the bucket is " + humanize.Duration(age) + " behind"
		f.Since = b.UnsavedSince
		f.Consequence = "If all disks are lost, so is all that happened since."
	default:
		return f, false
	}

	if reporter.GaveUp != "" {
		f.Consequence += " The nodes no longer keep the missing entries for it, because " + reporter.GaveUp + ". So it may get a gap."
	}
	return backupBehind.of(apitype.Warning, f), true
}

func (v *view) whyBackupIsBehind(leader chain.State) string {
	switch r := v.reports[v.cluster.Leader]; {
	case r == nil:
		return "Only the leader uploads, and no leader responds"
	case r.Backup.Continuous == nil:
		return "Only the leader uploads, and " + v.nameOf(v.cluster.Leader) + " has no backup.s3"
	}
	return capitalize(cmp.Or(leader.Failure.Error, "an upload is still running: the bucket is slow, or does not respond"), "")
}
