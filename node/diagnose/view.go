package diagnose

import (
	"cmp"
	"context"
	"math"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/cluster"
	"penstock/cluster/fitness"
	"penstock/fsm"
	"penstock/internal/calendar"
	"penstock/internal/delivery"
	"penstock/internal/limit/cores"
	"penstock/node/dispatch/deadletter"
	"penstock/node/dispatch/owner"
	"penstock/node/history"
	"penstock/node/ingest/source"
)

// MayConsume reports whether the caller may read the events of a channel, and therefore also text that comes from other
// systems.
type MayConsume func(channel string) bool

// view is all that is known at one moment, for one caller.
type view struct {
	deps     *Deps
	consumer MayConsume
	now      time.Time
	calendar calendar.Calendar

	started time.Time // of this node, by the cluster's time
	cluster cluster.Status
	members []cluster.Member
	reports map[string]*report
	owned   map[ownedKey]*ownedEmitter
	recent  map[history.Series]history.Figures // with the times of all owners
	seconds float64                            // that recent covers

	relocated  map[delivery.EmitterRef]owner.Relocated
	mismatches *mismatches
	misread    *misreadSchemas
	tracker    *tracker
	readEvent  func(channelIndex, seq uint64) *apitype.FindingEvent // nil if it cannot be read now

	// declaredAt fills these from the audit trail when it first needs them. All are stamps.
	applied     map[string]int64 // by channel
	auditBegins int64
}

type ownedKey struct {
	node string
	ref  delivery.EmitterRef
}

// newView gathers the reports of all nodes into a view. It releases the caller's core while it waits for them.
func (s *Service) newView(ctx context.Context, consumer MayConsume) (*view, error) {
	cores.Leave(ctx)
	v := &view{
		deps:       &s.deps,
		mismatches: &s.mismatches,
		misread:    &s.misread,
		consumer:   consumer,
		reports:    s.allReports(),
		owned:      map[ownedKey]*ownedEmitter{},
		relocated:  map[delivery.EmitterRef]owner.Relocated{},
	}
	if err := cores.Step(ctx); err != nil {
		return nil, err
	}

	v.now = s.deps.Cluster.Now().UTC()
	v.calendar = s.deps.Machine.Calendar()
	v.started = v.now.Add(-time.Since(s.started))
	v.tracker = &s.tracker
	v.readEvent = s.eventReader(ctx)
	v.cluster = s.deps.Cluster.Status()

	v.members = slices.Clone(s.deps.Cluster.Members())
	for i := range v.members {
		v.members[i].Reachable = v.members[i].Reachable || v.reports[v.members[i].ID] != nil
	}

	v.recent, v.seconds = s.deps.Rings.Recent(v.now)
	if v.isCutOff() { // Its last samples are from before the outage.
		v.recent, v.seconds = map[history.Series]history.Figures{}, 0
	}

	for node, r := range v.reports {
		for _, moved := range r.Relocated {
			v.relocated[moved.Ref] = moved
		}

		for i := range r.Emitters {
			e := &r.Emitters[i]
			v.owned[ownedKey{node, e.Ref}] = e
			if node == s.deps.NodeID {
				continue
			}
			for _, series := range []history.Series{e.Ref, {ChannelIndex: e.Ref.ChannelIndex}, {}} {
				v.recent[series] = v.recent[series].WithTimes(e.Recent)
			}
		}
	}
	return v, nil
}

// isCutOff reports whether this node has been without a leader for so long that it has stopped sending and measuring.
func (v *view) isCutOff() bool { return v.cluster.Leader == "" && !v.cluster.Lease }

// Emitters returns the emitters of a channel, or of all if channel is "".
func (s *Service) Emitters(ctx context.Context, channel string, consumer MayConsume) (apitype.EmitterList, error) {
	v, err := s.newView(ctx, consumer)
	if err != nil {
		return apitype.EmitterList{}, err
	}

	out := apitype.EmitterList{Emitters: []apitype.Emitter{}, Silent: silentOf(v.members, v.reports)}
	for _, e := range v.emitters(channel) {
		convertEmitter(v.calendar, &e.Emitter)
		out.Emitters = append(out.Emitters, e.Emitter)
	}
	return out, nil
}

// Emitter returns one emitter. ok is false if it does not exist.
func (s *Service) Emitter(ctx context.Context, channel, name string, consumer MayConsume) (out apitype.EmitterDetail, ok bool, err error) {
	v, err := s.newView(ctx, consumer)
	if err != nil {
		return out, false, err
	}

	all := v.emitters(channel)
	i := slices.IndexFunc(all, func(e emitter) bool { return e.Name == name })
	if i < 0 {
		return out, false, nil
	}

	groups, err := s.deps.Catalog.Groups(ctx, deadletter.Every(channel, name), v.now)
	if err != nil {
		return out, false, err
	}

	out = apitype.EmitterDetail{Emitter: all[i].Emitter, Findings: v.emitterFindings(&all[i], groups.All)}
	for _, f := range v.reportedFindings() {
		if f.Channel == channel && f.Emitter == name {
			out.Findings = append(out.Findings, f)
		}
	}

	out.Backlog = new(v.backlog(&all[i]).Response())
	out.Findings = ranked(out.Findings)
	if left, grows := v.secondsLeft(&all[i]); grows {
		out.Backlog.CoversSeconds = new(math.Floor(left))
	}

	convertEmitter(v.calendar, &out.Emitter)
	convertFindings(v.calendar, out.Findings)
	return out, true, nil
}

// maxFindings limits the findings in a Status.
const maxFindings = 100

// Status returns the findings, with the first top channels, emitters and sources.
//
// Unless pattern is empty, it covers only the matching channels and the cluster itself. A pattern is a name, or a prefix
// followed by *.
func (s *Service) Status(ctx context.Context, pattern string, top int, consumer MayConsume) (apitype.Status, error) {
	out, _, err := s.fullStatus(ctx, pattern, top, consumer)
	out.MoreFindings = max(0, len(out.Findings)-maxFindings)
	out.Findings = out.Findings[:min(len(out.Findings), maxFindings)]
	return out, err
}

// fullStatus is Status without a limit on the findings. It also returns the findings for the alerts.
func (s *Service) fullStatus(ctx context.Context, pattern string, top int, consumer MayConsume) (apitype.Status, []apitype.Finding, error) {
	groups := s.allGroups(ctx)
	v, err := s.newView(ctx, consumer)
	if err != nil {
		return apitype.Status{}, nil, err
	}

	emitters := v.emitters("")
	channels := v.channels(emitters)
	nodes := v.nodes(emitters)
	backup := v.backups()
	backupFindings := v.backupFindings(backup, len(channels))

	// Narrow the view before the findings are made, because one finding can stand for several emitters.
	emitters = slices.DeleteFunc(emitters, func(e emitter) bool { return excludes(pattern, e.Channel) })
	channels = slices.DeleteFunc(channels, func(c apitype.ChannelRate) bool { return excludes(pattern, c.Name) })
	sources := slices.DeleteFunc(v.sources(), func(s apitype.ChannelSource) bool { return excludes(pattern, s.Channel) })
	rejections := slices.DeleteFunc(v.recentRejections(), func(r apitype.Rejections) bool { return excludes(pattern, r.Channel) })

	out := apitype.Status{
		Cluster:  v.cluster.ClusterName,
		NodeID:   s.deps.Name,
		At:       v.now,
		Nodes:    nodes,
		Backup:   backup,
		Totals:   v.totals(pattern, channels, emitters),
		Channels: channels[:min(len(channels), top)],
		Sources:  sources[:min(len(sources), top)],
		Emitters: []apitype.Emitter{},
	}
	out.Rejections = rejections[:min(len(rejections), top)]
	out.MoreRejections = len(rejections) - len(out.Rejections)
	dropped := slices.DeleteFunc(v.droppedParameters(), func(d apitype.DroppedParameters) bool { return excludes(pattern, d.Channel) })
	out.DroppedParameters = dropped[:min(len(dropped), top)]
	out.Totals.Sources = len(sources)

	findings := append(v.findings(nodes, emitters, sources, groups.All), backupFindings...)
	out.Findings = ranked(slices.DeleteFunc(findings, func(f apitype.Finding) bool { return excludes(pattern, f.Channel) }))
	out.Headline = headline(out.Findings, emitters, out.Totals)
	if pattern != "" && len(channels) == 0 {
		out.Headline = "No channel matches " + pattern
	}
	out.Summary = summary(out.Findings, out.Nodes)

	slices.SortStableFunc(emitters, func(a, b emitter) int {
		return cmp.Or(cmp.Compare(b.trouble(), a.trouble()), cmp.Compare(roughly(b.Recent.Delivered), roughly(a.Recent.Delivered)))
	})
	for _, e := range emitters[:min(len(emitters), top)] {
		out.Emitters = append(out.Emitters, e.Emitter)
	}

	convertStatus(v.calendar, &out)
	return out, v.reliable(out.Findings), nil
}

// reliable returns only this node's own findings while it knows no leader. Its state is then old, and would raise
// alerts about emitters and nodes that are well.
func (v *view) reliable(findings []apitype.Finding) []apitype.Finding {
	if v.cluster.Leader != "" {
		return findings
	}
	return slices.DeleteFunc(slices.Clone(findings), func(f apitype.Finding) bool {
		aboutEmitters := f.Emitter != "" || emitterBlocked.is(f) // A merged finding names no emitter.
		return f.Node != v.deps.Name || aboutEmitters
	})
}

// roughly returns a rate's order of magnitude, so that similar rates don't swap places with every response.
func roughly(rate float64) (magnitude int) {
	for ; rate >= 0.1; rate /= 4 {
		magnitude++
	}
	return magnitude
}

// allGroups returns the groups of dead letters for the findings. It caches them, so that it uses at most 1% of a core.
// The findings take their counts from the ledger, so only a cause can be slightly stale.
func (s *Service) allGroups(ctx context.Context) deadletter.Groups {
	// Release the core, because we may have to wait for another request that is computing the groups.
	cores.Leave(ctx)
	return s.groups.get(func() (deadletter.Groups, time.Duration) {
		// Charge the work to the node. If it were charged to the first caller, it could wait for that caller's quota and
		// hold up the others.
		ctx, cancel := context.WithTimeout(cores.Begin(context.Background(), s.deps.Cores, "node: groups for findings"), responseTimeout)
		defer cancel()
		defer cores.Leave(ctx)

		began := time.Now()
		groups, err := s.deps.Catalog.Groups(ctx, deadletter.Every("", ""), s.deps.Cluster.Now())
		if err != nil || len(groups.All) == 0 || !groups.Complete {
			return groups, 0
		}
		return groups, min(100*(time.Since(began)-groups.Waited), 10*time.Second)
	})
}

func (v *view) nodes(emitters []emitter) []apitype.Node {
	owns := map[string]int{}
	for i := range emitters {
		owns[emitters[i].Ledger.Owner]++
	}

	members := v.members
	if !slices.ContainsFunc(members, func(m cluster.Member) bool { return m.ID == v.deps.NodeID }) {
		members = append(slices.Clone(members), cluster.Member{ID: v.deps.NodeID})
	}

	var all []apitype.Node
	for _, m := range members {
		n := apitype.Node{
			ID:     v.nameOf(m.ID),
			Voter:  m.Suffrage == "voter",
			Leader: m.Leader,
			State:  apitype.NodeReady,
			Owns:   owns[m.ID],
		}
		switch r := v.reports[m.ID]; {
		case r == nil && m.Reachable:
			n.State = apitype.NodeSilent
			n.Reason = "it is running but did not report its status, so it may be overloaded"
		case r == nil:
			n.State = apitype.NodeSilent
			n.Reason = "it is down, or " + v.deps.Name + " cannot reach it"
		case r.NotReady != "":
			n.State = apitype.NodeNotReady
			n.Reason = r.NotReady
		}
		if r := v.reports[m.ID]; r != nil {
			n.Resources = r.Resources
		}
		if n.State != apitype.NodeSilent && v.cluster.Leader != "" && m.Lag >= 0 {
			n.LagSeconds = new(m.Lag.Seconds())
			n.Slow = m.Fitness != fitness.Fit
		}
		all = append(all, n)
	}
	return all
}

// nameOf returns the name under which people know a member.
func (v *view) nameOf(id string) string {
	if id == v.deps.NodeID {
		return v.deps.Name
	}
	return id
}

// channels returns all channels, the busiest first.
func (v *view) channels(emitters []emitter) []apitype.ChannelRate {
	oldest := map[string]float64{}
	for i := range emitters {
		e := &emitters[i]
		oldest[e.Channel] = max(oldest[e.Channel], e.Recent.OldestSeconds)
	}

	all := []apitype.ChannelRate{}
	for _, c := range v.deps.Machine.Channels() {
		recent := v.recent[history.Series{ChannelIndex: c.Index}].Rates(v.seconds)
		recent.OldestSeconds = max(recent.OldestSeconds, oldest[c.Name])
		all = append(all, apitype.ChannelRate{
			Name:     c.Name,
			Accepted: c.Accepted,
			Emitters: len(c.Spec.Emitters),
			Sources:  len(c.Spec.Sources),
			Inbound:  c.Spec.Inbound != nil,
			Recent:   recent,
		})
	}
	slices.SortStableFunc(all, func(a, b apitype.ChannelRate) int {
		return cmp.Compare(roughly(b.Recent.Accepted), roughly(a.Recent.Accepted))
	})
	return all
}

// sources returns all sources, those with an error first.
func (v *view) sources() []apitype.ChannelSource {
	all := []apitype.ChannelSource{}
	for _, info := range v.deps.Machine.Sources() {
		// The empty calendar leaves the times to convertStatus.
		status := source.StatusOf(info, v.sourcesOn(info), v.consumer(info.Channel), calendar.Calendar{})
		all = append(all, apitype.ChannelSource{Channel: info.Channel, Source: status})
	}
	slices.SortStableFunc(all, func(a, b apitype.ChannelSource) int { return cmp.Compare(min(len(b.Error), 1), min(len(a.Error), 1)) })
	return all
}

// sourcesOn returns the health of the sources on the node that owns the given source, or nil if that node does not respond.
func (v *view) sourcesOn(info fsm.SourceInfo) map[uint64]source.Health {
	if r := v.reports[info.Owner]; r != nil {
		return r.Sources
	}
	if info.Owner == "" {
		return map[uint64]source.Health{}
	}
	return nil
}

// excludes reports whether a status for the pattern leaves out a channel. It never leaves out what belongs to no channel.
func excludes(pattern, channel string) bool {
	if pattern == "" || channel == "" {
		return false
	}
	if prefix, isPrefix := strings.CutSuffix(pattern, "*"); isPrefix {
		return !strings.HasPrefix(channel, prefix)
	}
	return channel != pattern
}

// recentOf returns the sum of the recent figures of the channels that match the pattern.
func (v *view) recentOf(pattern string) (sum history.Figures) {
	// The cluster's own series is complete even if those of some channels did not fit.
	if pattern == "" {
		return v.recent[history.Series{}]
	}

	for _, c := range v.deps.Machine.Channels() {
		if !excludes(pattern, c.Name) {
			sum = sum.Plus(v.recent[history.Series{ChannelIndex: c.Index}])
		}
	}
	return sum
}

func (v *view) totals(pattern string, channels []apitype.ChannelRate, emitters []emitter) apitype.Totals {
	t := apitype.Totals{
		Channels: len(channels),
		Emitters: len(emitters),
		Balanced: true,
		Recent:   v.recentOf(pattern).Rates(v.seconds),
	}
	for _, c := range channels {
		t.Accepted += c.Accepted
		t.Recent.OldestSeconds = max(t.Recent.OldestSeconds, c.Recent.OldestSeconds)
	}
	for i := range emitters {
		l := &emitters[i].Ledger
		t.Pending += l.Pending
		t.Parked += l.Parked
		t.Dead += l.Dead
		t.Poison += l.Poison
		t.Balanced = t.Balanced && l.Balanced
	}
	return t
}
