package diagnose

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/cluster"
	"penstock/internal/humanize"
	"penstock/node/dispatch/deadletter"
)

func severity(critical bool) string {
	if critical {
		return apitype.Critical
	}
	return apitype.Warning
}

// ranked sorts the findings, the most urgent first. It never returns nil.
func ranked(all []apitype.Finding) []apitype.Finding {
	slices.SortStableFunc(all, func(a, b apitype.Finding) int {
		// The severities sort alphabetically, which puts "critical" before "warning".
		return cmp.Or(cmp.Compare(a.Severity, b.Severity), cmp.Compare(kind(a.Kind).rank(), kind(b.Kind).rank()))
	})
	return append([]apitype.Finding{}, all...)
}

// findings returns all that is wrong with nodes, channels, emitters and sources.
func (v *view) findings(nodes []apitype.Node, emitters []emitter, sources []apitype.ChannelSource, groups []*deadletter.Group) []apitype.Finding {
	all := append(v.clusterFindings(nodes), v.reportedFindings()...)
	all = append(all, v.holdFindings()...)
	all = append(all, v.stateFindings()...)
	all = append(all, v.seedFindings()...)
	all = append(all, v.restoreFindings()...)
	all = append(all, v.heldOffsetFindings()...)
	all = append(all, v.bypassFindings()...)
	all = append(all, v.schemaFindings()...)
	all = append(all, v.secretFindings()...)
	all = append(slices.DeleteFunc(all, levelHeld.is), v.levelFindings()...) // The reported one is meant for older nodes.
	if v.calendar.Unconfirmed() {
		all = append(slices.DeleteFunc(all, timeOffset.is), jumpFinding(v.calendar, v.now))
	}
	all = append(all, tokenFindings(v.tokens(), time.Now())...)
	all = append(all, v.allEmitterFindings(emitters, groups)...)

	for _, s := range sources {
		if s.State == "failing" || !s.GapSince.IsZero() {
			// Replace the finding from the metrics, which does not give a cause.
			all = slices.DeleteFunc(all, func(f apitype.Finding) bool { return f.Channel == s.Channel && f.Source == s.Name })
			all = append(all, sourceFinding(s))
		}
	}

	if f, ok := v.logFinding(); ok {
		all = append(all, f)
	}
	for _, f := range v.channelFindings() {
		// Once the channel is full, it is too late to warn that it is filling up.
		if channelFull.is(f) {
			all = slices.DeleteFunc(all, func(early apitype.Finding) bool {
				return early.Channel == f.Channel && (logFilling.is(early) || backlogFilling.is(early) || idsNearlyFull.is(early))
			})
		}
		all = append(all, f)
	}
	return all
}

// reportedFindings returns the conditions that the nodes have found. If several nodes report the same one, it becomes a
// single finding, with the text from the node where it is worst.
func (v *view) reportedFindings() (all []apitype.Finding) {
	bySubject := map[string][]heldCondition{}
	for _, node := range slices.Sorted(maps.Keys(v.reports)) {
		for _, held := range v.reports[node].Conditions {
			bySubject[held.Subject] = append(bySubject[held.Subject], held)
		}
	}

	for _, subject := range slices.Sorted(maps.Keys(bySubject)) {
		reported := bySubject[subject]
		f := slices.MaxFunc(reported, func(a, b heldCondition) int { return cmp.Compare(a.Value, b.Value) }).Finding

		var others []string
		for _, held := range reported {
			if held.Finding.Node != f.Node {
				others = append(others, held.Finding.Node)
			}
		}
		if len(others) > 0 {
			f.Cause = "It also affects " + strings.Join(others, " and ") + "."
			f.Node = ""
		}
		all = append(all, f)
	}
	return all
}

const (
	// electionGrace is how long an election may take before it is critical.
	electionGrace = 10 * time.Second
	// restartGrace is how long a node that has not crashed may be away before that is critical.
	restartGrace = 90 * time.Second
)

func (v *view) clusterFindings(nodes []apitype.Node) (all []apitype.Finding) {
	voters, reachable := 0, 0
	for _, m := range v.members {
		if m.Suffrage == "voter" {
			voters++
			if m.Reachable {
				reachable++
			}
		}
	}
	spare := reachable - (voters/2 + 1)

	if v.cluster.Leader == "" || (spare < 0 && voters > 0) {
		all = append(all, v.noLeaderFinding(nodes, voters, reachable))
	}

	anyReady := slices.ContainsFunc(nodes, func(n apitype.Node) bool { return n.State == apitype.NodeReady })
	for _, n := range nodes {
		switch {
		case n.State == apitype.NodeSilent:
			all = append(all, v.silentNodeFinding(n, spare))
		case n.State == apitype.NodeNotReady:
			all = append(all, notReadyFinding(n, !anyReady && v.cluster.Leader != ""))
		case n.Slow:
			all = append(all, slowNodeFinding(n, nodes))
		}
	}

	if spare == 0 && voters > 1 && reachable == voters {
		all = append(all, noSpareVoter.of(apitype.Warning, apitype.Finding{
			Title:       "The cluster has only two voters",
			Consequence: "If one of them fails, the cluster stops.",
			Remedy:      "Join a third node.",
			Command:     "penstock cluster status",
		}))
	}
	return all
}

// noLeaderFinding says where to look for the cause, given the number of voters and of those that this node reaches.
func (v *view) noLeaderFinding(nodes []apitype.Node, voters, reachable int) apitype.Finding {
	const stopped = "It accepts no events, and its counts may be old. "
	f := apitype.Finding{
		Title:       v.deps.Name + " knows no leader",
		Node:        v.deps.Name,
		Command:     "penstock cluster status",
		Cause:       fmt.Sprintf("It reaches %d of %s", reachable, humanize.Count(voters, "voter")),
		Consequence: stopped + "Acknowledged events are safe as long as a majority of the voters still have their disks.",
		Remedy:      "Start or reconnect the missing nodes. A majority of the voters must reach each other. If their disks are lost, see docs/operate/recover.md.",
	}

	// A node that has just died still counts as reachable for a moment, but it sends no status.
	missing := slices.ContainsFunc(nodes, func(n apitype.Node) bool { return n.Voter && n.State == apitype.NodeSilent })
	switch {
	case v.cluster.MajorityLost != "":
		f.Cause = v.cluster.MajorityLost
		f.Consequence = stopped + "Some acknowledged events may exist only on the lost disks."
		f.Remedy = "Try to bring the disks back first, because a recovery keeps only the events that have reached the recovered node."
	case voters == 0:
		f.Title = v.deps.Name + " has not joined a cluster yet"
		f.Cause = "It is waiting for " + cmp.Or(v.cluster.Waiting, "an operator to join it")
		f.Consequence = "It accepts no events, and knows no channels."
		f.Remedy = "For a new cluster, start all of its seeds. To add this node to a running cluster, join it. " +
			"To restore a backup, see docs/operate/recover.md."
	case !missing:
		f.Cause += ", so slow disks may be holding up the election." + describeFsyncs(nodes)
		f.Remedy = "Check the latency of the nodes' disks, because each vote must be written to them. The election continues by itself."
	}

	electing := reachable > voters/2 && min(time.Since(v.cluster.LeaderSince), v.now.Sub(v.started)) < electionGrace
	return noLeader.of(severity(!electing), f)
}

// slowNodeFinding describes a node that is ready, but from which the leader keeps work away.
func slowNodeFinding(n apitype.Node, nodes []apitype.Node) apitype.Finding {
	return nodeSlow.of(apitype.Warning, apitype.Finding{
		Title:       n.ID + " is slower than the other nodes",
		Node:        n.ID,
		Cause:       "It has had a slow disk or fallen behind within the last minute." + describeFsyncs(nodes),
		Consequence: "The other nodes take over its work. If one of them stops, the cluster may slow down to this node's speed.",
		Remedy:      "Check its disk and its network. It gets its emitters back a minute after it has recovered.",
		Command:     "penstock status",
	})
}

// describeFsyncs returns a sentence with the known fsync times, after a space. It returns "" if there are none.
func describeFsyncs(nodes []apitype.Node) string {
	var times []string
	for _, n := range nodes {
		if n.Resources != nil && n.Resources.FsyncSeconds > 0 {
			times = append(times, humanize.Latency(n.Resources.FsyncSeconds)+" on "+n.ID)
		}
	}
	if len(times) == 0 {
		return ""
	}
	return " An fsync now takes " + strings.Join(times, ", ") + "."
}

// notReadyFinding describes a node that is not ready. noneLeft means that the cluster has a leader but no node that accepts
// events, which is critical.
func notReadyFinding(n apitype.Node, noneLeft bool) apitype.Finding {
	f := apitype.Finding{
		Title:       n.ID + " is not ready",
		Node:        n.ID,
		Cause:       capitalize(n.Reason, n.ID),
		Consequence: "It may reject new events.",
		Remedy:      "If the node does not recover on its own, check its log.",
		Command:     "penstock cluster status",
	}
	if noneLeft {
		f.Consequence = "No node is ready, so new events may be rejected."
	}
	return nodeNotReady.of(severity(noneLeft), f)
}

// silentNodeFinding describes a node that has sent no report. spare is the number of further voters that may fail before
// the cluster loses its majority.
func (v *view) silentNodeFinding(n apitype.Node, spare int) apitype.Finding {
	f := apitype.Finding{
		Title:   n.ID + " does not respond",
		Node:    n.ID,
		Cause:   capitalize(n.Reason, n.ID),
		Command: "penstock cluster status",
	}

	if slices.ContainsFunc(v.members, func(m cluster.Member) bool { return v.nameOf(m.ID) == n.ID && m.Reachable }) {
		f.Consequence = "The state of its emitters is not known."
		f.Remedy = "Check again in a moment. If an upgrade is in progress, finish it."
		return nodeSilent.of(apitype.Warning, f)
	}

	f.Remedy = "Start the node, or see its log. If its disk is gone for good, replace the node."
	if expiry, expired := v.expiredCertificate(n.ID); expired {
		f.Cause = "The last certificate that it presented expired at " + expiry.UTC().Format(time.RFC3339) + ", so the other nodes reject it"
		f.Remedy = "Replace its certificate files, which it loads within a second. Start the node if it is down."
	}
	if slices.ContainsFunc(v.stateFindings(), func(differs apitype.Finding) bool { return differs.Node == n.ID }) {
		f.Remedy = "Its state differs from that of the majority, so leave it stopped and replace it " + differenceRunbook + "."
	}

	switch {
	case !n.Voter || spare > 0:
		f.Consequence = "The other nodes keep working without it."
	case spare == 0:
		f.Consequence = "The other nodes keep working without it, but one more failure stops the cluster."
	default:
		f.Consequence = "Too few voters are left."
	}

	critical := n.Voter && (spare < 0 || (spare == 0 && !v.mayBeRestarting(n.ID)))
	return nodeSilent.of(severity(critical), f)
}

// expiredCertificate reports whether the last certificate that a member has presented to this node has expired.
func (v *view) expiredCertificate(id string) (expiry time.Time, expired bool) {
	if v.deps.CertificateExpiry != nil {
		expiry = v.deps.CertificateExpiry(id)
	}
	return expiry, !expiry.IsZero() && time.Now().After(expiry)
}

// mayBeRestarting reports whether a member has been away only briefly, and gossip has not seen it crash.
func (v *view) mayBeRestarting(id string) bool {
	i := slices.IndexFunc(v.members, func(m cluster.Member) bool { return m.ID == id })
	if i < 0 || v.members[i].Health == cluster.HealthDead {
		return false
	}

	away := v.members[i].LastContact
	if away < 0 {
		away = v.now.Sub(v.started)
	}
	return away < restartGrace
}

// capitalize begins a sentence with a capital letter, unless it begins with the name.
func capitalize(text, name string) string {
	if text == "" || strings.HasPrefix(text, name+" ") {
		return text
	}
	return strings.ToUpper(text[:1]) + text[1:]
}

func sourceFinding(s apitype.ChannelSource) apitype.Finding {
	f := apitype.Finding{
		Channel:     s.Channel,
		Source:      s.Name,
		Cause:       capitalize(s.Error, s.Name),
		Since:       s.GapSince,
		Command:     "penstock source list " + s.Channel,
		Title:       "Source " + s.Channel + "/" + s.Name + " is not reading",
		Consequence: "Records pile up in the other system.",
		Remedy:      "Fix the cause, and the source will retry automatically.",
	}
	if s.Critical {
		f.Consequence = "The other system retains a growing log for the source, such as a database's WAL, which can fill its disk."
	}
	if !s.GapSince.IsZero() {
		f.Title = "Source " + s.Channel + "/" + s.Name + " has stopped at a gap"
		f.Remedy = "Repair the other system and retry the source, or skip the gap and accept the loss."
	}
	return sourceFailing.of(severity(s.Critical || !s.GapSince.IsZero()), f)
}

// headline answers "is anything wrong?" in one line.
func headline(findings []apitype.Finding, all []emitter, t apitype.Totals) string {
	emitters := map[string]bool{}
	others := 0
	for _, f := range findings {
		if f.Emitter == "" {
			others++
		} else {
			emitters[f.Channel+"/"+f.Emitter] = true
		}
	}

	switch {
	case len(findings) == 0 && t.Channels == 0:
		return "Penstock is ready, and has no channel yet"
	case len(findings) == 0 && slices.ContainsFunc(all, func(e emitter) bool { return e.State == apitype.EmitterFailing || e.State == apitype.EmitterDown }):
		return "Some attempts are failing, but no action is needed yet"
	case len(findings) == 0:
		return "All is well"
	case noLeader.is(findings[0]) || clusterHeld.is(findings[0]) || (len(findings) == 1 && others == 1):
		return findings[0].Title
	case others > 0:
		return humanize.Count(len(findings), "thing") + " need attention"
	case len(emitters) == 1:
		return "1 emitter needs attention"
	}
	return humanize.Count(len(emitters), "emitter") + " need attention"
}

// summary counts the findings if any is critical, and otherwise describes what is healthy.
func summary(findings []apitype.Finding, nodes []apitype.Node) string {
	critical := 0
	for _, f := range findings {
		if f.Severity == apitype.Critical {
			critical++
		}
	}
	switch warnings := len(findings) - critical; {
	case critical > 0 && warnings > 0:
		return humanize.Count(critical, "critical finding") + ", and " + humanize.Count(warnings, "warning") + "."
	case critical > 0:
		return humanize.Count(critical, "critical finding") + "."
	}

	ready := 0
	for _, n := range nodes {
		if n.State == apitype.NodeReady {
			ready++
		}
	}

	text := fmt.Sprintf("%d of %d nodes are ready", ready, len(nodes))
	switch {
	case len(nodes) == 1 && !nodes[0].Voter:
		text = nodes[0].ID + " knows no other node yet"
	case len(nodes) == 1:
		text = nodes[0].ID + " is the only node"
	case ready == len(nodes):
		text = fmt.Sprintf("All %d nodes are ready", ready)
	}
	return text + ", and every ledger balances."
}
