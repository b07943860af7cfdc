package diagnose

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/internal/humanize"
	"penstock/internal/spec"
)

// The rules for rejected requests are in docs/operate/runbook.md, for operators, and in
// docs/internals/design/observability.md#findings, with their reasons.
const (
	// rejectionGrace is how long a channel must have rejected everything before that is critical.
	rejectionGrace = time.Minute
	// fewestRejections keeps a single bad request to a quiet channel from being critical.
	fewestRejections = 3
)

// reasonText explains one reason of rejections.
type reasonText struct {
	why, remedy string
	// retried marks a reason after which a sender tries again by itself, so that single rejections are normal.
	retried bool
}

const fixTheSender = "Correct the sender, and have it resend these events."

var reasonTexts = map[string]reasonText{
	ReasonRevoked:            {why: "with a revoked token", remedy: "Give the sender a valid token, and have it resend these events."},
	ReasonExpired:            {why: "with an expired token", remedy: "Give the sender a valid token, and have it resend these events."},
	"unauthorized":           {why: "with an invalid token", remedy: "Give the sender a valid token, and have it resend these events."},
	"challenge":              {why: "without a token", remedy: "Give the sender a token, or the shared secret for an inbound URL, and have it resend these events.", retried: true},
	reasonForbidden:          {why: "without the permission", remedy: "Give the sender the producer role for this channel, and have it resend these events."},
	"signature":              {why: "with a wrong signature", remedy: "Make sure that inbound.secrets has the sender's signing secret, and have the sender redeliver its webhooks."},
	"inbound":                {why: "from a sender of webhooks", remedy: "See the sender's log for the response, and let it redeliver its webhooks."},
	"bad-event":              {why: "with an invalid event", remedy: "Correct the sender, or the channel's types and schema. The response to the sender names the field."},
	"bad-request":            {why: "with invalid query parameters", remedy: fixTheSender},
	"too-large":              {why: "over a size limit", remedy: "Send smaller requests. The response to the sender names the limit that was exceeded."},
	"unsupported-media-type": {why: "with an unsupported content type or encoding", remedy: fixTheSender},
	"conflict":               {why: "with an offset that Penstock cannot store", remedy: fixTheSender},
	ReasonReusedID:           {why: "with the id of an earlier event that has other content or was cancelled", remedy: "Let the sender give each event its own id. Replay the events that were kept as poison, and send the others again. The response to the sender names the id."},
	reasonHandshake:          {why: "with a failed TLS handshake", remedy: "Check that the sender uses https and trusts the nodes' certificates, and check its own certificate. Handshakes also time out on an overloaded node, so check its CPU and the sender's timeout. The log level debug shows the error.", retried: true},
	ReasonNoChannel:          {why: "for this name", remedy: "Create the channel, or correct its name in the sender."},
	ReasonFull:               {why: "for lack of space"},
	"quota":                  {why: "over the sender's quota", remedy: "Raise the quota in the token file, or send less.", retried: true},
	"unverified":             {why: "with a token that the node could not verify", remedy: "Check that the nodes reach the OIDC issuer.", retried: true},
	"upload":                 {why: "with an incomplete body", remedy: "Check the network and the proxies between the sender and Penstock.", retried: true},
}

func textOf(reason string) reasonText {
	if text, ok := reasonTexts[reason]; ok {
		return text
	}
	return reasonText{
		why:     "with the problem " + reason,
		remedy:  "Look for an overloaded or unready node. Senders should retry these requests.",
		retried: true,
	}
}

// commandFor returns the command that shows an example, or else what the sender must match.
func (v *view) commandFor(r rejected) string {
	if !r.Original.IsZero() {
		return "penstock explain " + v.deps.Machine.MessageID(r.Original)
	}
	switch r.Reason {
	case ReasonRevoked, ReasonExpired, "unauthorized", "challenge", "forbidden", "quota":
		return "penstock token list"
	}
	return "penstock channel show " + r.Channel
}

// channelFindings returns what is wrong with the traffic of each channel: that it is full, rejects requests, gets
// duplicates or events for nobody, or is silent.
func (v *view) channelFindings() (all []apitype.Finding) {
	byChannel := v.rejectedByChannel(time.Time{})
	severities := map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(byChannel)) {
		if f, ok := v.rejectionFinding(name, byChannel[name]); ok {
			all = append(all, f)
			severities[name] = f.Severity
		}
	}

	for _, c := range v.deps.Machine.Channels() {
		// Conflicts count as duplicates too, and their finding says more.
		if severities[c.Name] == "" && !c.Spec.Accepts(spec.WarningDuplicates) {
			if f, ok := v.duplicatesFinding(c.Name, c.Index); ok {
				all = append(all, f)
			}
		}
		if f, ok := v.unroutedFinding(&c); ok {
			all = append(all, f)
		}

		silenceExplained := severities[c.Name] == apitype.Critical || v.deps.Machine.Held()
		if c.Spec.SilentAfter != 0 && !silenceExplained {
			if f, ok := v.silenceFinding(c); ok {
				all = append(all, f)
			}
		}
	}
	return all
}

// rejectedByChannel adds up what the nodes remember, because a load balancer spreads one sender over them. The most
// frequent reason comes first. It leaves out bursts that ended before since.
func (v *view) rejectedByChannel(since time.Time) map[string][]rejected {
	byChannel := map[string][]rejected{}
	for _, node := range slices.Sorted(maps.Keys(v.reports)) {
		for _, r := range v.reports[node].Rejected {
			if r.All.Last.Before(since) {
				continue
			}
			if channel, _ := v.deps.Machine.Channel(r.Channel); r.After != channel.LastStamp {
				r.recovered = r.Streak.Count == r.All.Count && v.isSustained(r.Streak)
				r.Streak = tally{}
				r.After = channel.LastStamp
			}

			known := byChannel[r.Channel]
			i := slices.IndexFunc(known, func(k rejected) bool { return k.Reason == r.Reason && k.Authenticated == r.Authenticated })
			if i < 0 {
				byChannel[r.Channel] = append(known, r)
			} else {
				known[i] = known[i].plus(r)
			}
		}
	}

	for _, all := range byChannel {
		slices.SortFunc(all, func(a, b rejected) int {
			return cmp.Or(cmp.Compare(b.All.Count, a.All.Count), cmp.Compare(a.Reason, b.Reason))
		})
	}
	return byChannel
}

// recentRejections lists the bursts that reach into the last hour, whether or not they are a finding. Those of producers
// come first, so that unauthenticated callers cannot crowd them out.
func (v *view) recentRejections() []apitype.Rejections {
	var producers, others []apitype.Rejections
	byChannel := v.rejectedByChannel(v.now.Add(-time.Hour))
	for _, name := range slices.Sorted(maps.Keys(byChannel)) {
		_, exists := v.deps.Machine.Channel(name)
		for _, r := range byChannel[name] {
			count := apitype.Rejections{Channel: name, Reason: r.Reason, Requests: r.All.Count, Seconds: v.now.Sub(r.All.First).Seconds()}
			if exists && r.byProducer() {
				producers = append(producers, count)
			} else if r.Reason != reasonHandshake {
				others = append(others, count)
			}
		}
	}
	return append(producers, others...)
}

// hasEnded reports whether a burst of rejections is over. A shorter pause is enough once the channel accepts events again.
func (v *view) hasEnded(r rejected) bool {
	pause := v.now.Sub(r.All.Last)
	if pause > burstsEndAfter || (r.Streak.Count == 0 && pause > recently) {
		return true
	}
	return !r.All.ongoing(v.now) && !r.Streak.ongoing(v.now)
}

// plus adds what another node has seen.
func (r rejected) plus(other rejected) rejected {
	if other.All.Last.After(r.All.Last) {
		r.Rejection = other.Rejection
	}
	r.recovered = r.recovered && other.recovered
	r.All = r.All.plus(other.All)
	r.Streak = r.Streak.plus(other.Streak)
	r.UsualGap = cmp.Or(r.UsualGap, other.UsualGap)
	r.Noise = max(r.Noise, other.Noise)
	r.NoiseSeconds = max(r.NoiseSeconds, other.NoiseSeconds)
	r.EarlierRate += other.EarlierRate
	r.Track = r.Track.Plus(other.Track)
	return r
}

// rejectionFinding returns the most serious finding about a channel's rejections, or false if they need no attention.
func (v *view) rejectionFinding(name string, all []rejected) (apitype.Finding, bool) {
	c, exists := v.deps.Machine.Channel(name)
	all = slices.DeleteFunc(all, func(r rejected) bool {
		return exists == (r.Reason == ReasonNoChannel) || (r.Reason == apitype.KindNoLeader && v.cluster.Leader == "")
	})

	// A missing channel and a full one have findings of their own, for as long as requests keep coming.
	for _, r := range all {
		switch {
		case v.hasEnded(r):
		case !exists:
			return v.unknownChannelFinding(r), true
		case r.Reason == ReasonFull:
			return v.fullFinding(r), true
		}
	}
	all = slices.DeleteFunc(all, func(r rejected) bool { return !exists || r.Reason == ReasonFull })

	if i := slices.IndexFunc(all, func(r rejected) bool { return v.replacesTraffic(r, c) }); i >= 0 {
		return channelRejecting.of(apitype.Critical, v.rejectsAll(all[i], c)), true
	}
	if i := slices.IndexFunc(all, v.failsTotally); i >= 0 {
		return outcomesChanged.of(apitype.Warning, v.rejectsAll(all[i], c)), true
	}

	if c.Spec.Accepts(spec.WarningRejections) {
		return apitype.Finding{}, false
	}
	if i := slices.IndexFunc(all, v.isLockedOut); i >= 0 {
		return outcomesChanged.of(apitype.Warning, v.locksOut(all[i])), true
	}
	if risen := slices.DeleteFunc(all, func(r rejected) bool { return !r.hasRisen() }); len(risen) > 0 {
		return outcomesChanged.of(apitype.Warning, v.rejectsSome(risen)), true
	}
	return apitype.Finding{}, false
}

// isSustained reports whether rejections are more than one burst.
func (v *view) isSustained(t tally) bool {
	return t.Count >= fewestRejections && t.span() >= rejectionGrace/2 && v.now.Sub(t.First) >= rejectionGrace
}

// failsTotally reports whether the channel has only rejected requests since its last event. That needs no history,
// except to tell a sender with a stale secret from the strangers who have always been trying.
func (v *view) failsTotally(r rejected) bool {
	isNoise := r.isRoutine() && !r.exceedsRoutine()
	isOver := textOf(r.Reason).retried && !r.Streak.ongoing(v.now)
	return v.isSustained(r.Streak) && !isNoise && !isOver
}

// isRoutine reports whether such rejections usually come from strangers, beside the events that the channel accepts.
func (r rejected) isRoutine() bool { return !r.byProducer() && r.Noise >= usualNoise }

// exceedsRoutine reports whether there have been markedly more rejections since the channel's last event than the
// strangers account for, as when the real sender has joined them.
func (r rejected) exceedsRoutine() bool {
	// Noise gives a lower bound for their rate, in case they were not at work just before the streak.
	perSecond := max(r.EarlierRate, r.Noise/max(r.NoiseSeconds, 100*readInterval.Seconds()))

	// The margin allows for chance, which matters most while the counts are small.
	expected := perSecond * r.Streak.span().Seconds()
	return float64(r.Streak.Count) > 1.5*expected+10
}

// replacesTraffic reports whether the channel is rejecting the events that it used to accept. A caller who may not send
// to the channel cannot bring that about alone, because steady traffic must have stopped just as the rejections began.
func (v *view) replacesTraffic(r rejected, c fsm.ChannelInfo) bool {
	if c.Accepted == 0 || r.isRoutine() || !v.failsTotally(r) || !r.Streak.ongoing(v.now) {
		return false
	}
	if r.byProducer() {
		return true
	}

	overdueAt := time.Unix(0, c.LastStamp).Add(overdueGaps * r.UsualGap)
	return r.UsualGap > 0 && !r.Streak.First.After(overdueAt) && v.now.After(overdueAt)
}

// isLockedOut reports whether a former sender keeps trying with a token that is no longer valid. That is total failure
// for this sender, however small its share of the channel's traffic is.
func (v *view) isLockedOut(r rejected) bool {
	hadToken := r.Reason == ReasonRevoked || r.Reason == ReasonExpired
	return hadToken && v.isSustained(r.All) && r.All.ongoing(v.now)
}

// hasRisen reports whether a sender loses markedly more events than usual, while the channel accepts others.
func (r rejected) hasRisen() bool {
	if r.isAnonymous() || r.recovered || textOf(r.Reason).retried {
		return false
	}
	return r.Track.HasChanged(lossRule)
}

// describe returns sentences about the rejections that t counts, without the last full stop.
func (v *view) describe(r rejected, t tally) string {
	text := "It has rejected " + humanize.Count(t.Count, "request") + " " + textOf(r.Reason).why
	if r.Reason == reasonHandshake {
		text = "An address that used to send to it has had " + humanize.Count(t.Count, "failed TLS handshake")
	}

	when := v.ago(t.Last)
	if t.Count == 1 {
		return fmt.Sprintf("%s %s, from %s", text, when, r.Caller)
	}
	return fmt.Sprintf("%s in %s. The latest was %s, from %s", text, humanize.Duration(max(v.now.Sub(t.First), time.Second)), when, r.Caller)
}

func (v *view) ago(t time.Time) string {
	if ago := v.now.Sub(t); ago >= time.Second {
		return humanize.Duration(ago) + " ago"
	}
	return "just now"
}

// notStored says what is known about the events of the rejected requests.
func notStored(r rejected) string {
	if r.Reason == reasonHandshake {
		return "Penstock cannot tell whether those connections were meant to send events."
	}
	if r.Reason == "inbound" {
		return "Their events were not stored. Only a webhook that got 504 may have been stored."
	}
	return "Their events were not stored."
}

// fullFinding describes a channel that is out of space. It is only a warning while the rejections may be a single burst,
// because that is normal backpressure.
func (v *view) fullFinding(r rejected) apitype.Finding {
	const burst = 15 * time.Second
	lasts := r.All.span() >= burst || (r.Streak.Count > 0 && v.now.Sub(r.Streak.First) >= burst)
	f := apitype.Finding{
		Title:       r.Channel + " is full, and rejects events",
		Channel:     r.Channel,
		Since:       r.All.First.UTC(),
		Cause:       capitalize(r.Limit, r.Channel),
		Consequence: v.describe(r, r.All) + ". " + notStored(r),
		Remedy: "Find the events that are using the space and get them delivered, or raise the limit. You can also discard an emitter's " +
			"whole backlog (penstock emitter purge). Senders should retry these requests.",
		Command: "penstock channel show " + r.Channel,
	}

	// Other files may have filled the disk, in which case discarding events would not help.
	if r.StorageFull {
		f.Title = r.Node + " rejects events for " + r.Channel + " for lack of space"
		f.Remedy = "Add disk space where it is short. If a backlog has filled the log, deliver it or raise wal.max_bytes. Senders should retry these requests at another node."
	}
	return channelFull.of(severity(lasts), f)
}

func (v *view) rejectsAll(r rejected, c fsm.ChannelInfo) apitype.Finding {
	f := apitype.Finding{
		Title:       "All requests to channel " + c.Name + " are being rejected",
		Channel:     c.Name,
		Since:       r.Streak.First.UTC(),
		Cause:       v.describe(r, r.Streak),
		Consequence: "It has accepted nothing for " + humanize.Duration(v.now.Sub(time.Unix(0, c.LastStamp))) + ". " + notStored(r),
		Remedy:      textOf(r.Reason).remedy,
		Command:     v.commandFor(r),
	}

	switch {
	case r.Reason == reasonHandshake:
		f.Title = "Channel " + c.Name + " gets no events, and TLS handshakes are failing"
	case !r.Streak.ongoing(v.now):
		f.Title = "The latest requests to channel " + c.Name + " were all rejected"
	}
	if c.Accepted == 0 {
		f.Consequence = "It has never accepted an event. " + notStored(r)
	}
	if r.isAnonymous() && r.Reason != reasonHandshake {
		f.Cause += ". Penstock cannot tell whether that is your sender or a stranger"
	}
	return f
}

func (v *view) locksOut(r rejected) apitype.Finding {
	return apitype.Finding{
		Title:       "Channel " + r.Channel + " is rejecting one of its senders",
		Channel:     r.Channel,
		Since:       r.All.First.UTC(),
		Cause:       v.describe(r, r.All),
		Consequence: notStored(r),
		Remedy:      textOf(r.Reason).remedy,
		Command:     v.commandFor(r),
	}
}

func (v *view) rejectsSome(all []rejected) apitype.Finding {
	var causes []string
	for _, r := range all {
		causes = append(causes, fmt.Sprintf("It keeps rejecting requests %s. %s. The latest was %s, from %s",
			textOf(r.Reason).why, v.describeRise(r.Track), v.ago(r.All.Last), r.Caller))
	}

	first := all[0]
	return apitype.Finding{
		Title:       "Channel " + first.Channel + " keeps rejecting some events",
		Channel:     first.Channel,
		Since:       first.Track.Run.Since.UTC(),
		Cause:       strings.Join(causes, ". "),
		Consequence: "The rejected events were not stored.",
		Remedy:      textOf(first.Reason).remedy + acceptHint(spec.WarningRejections, "channel"),
		Command:     v.commandFor(first),
	}
}

// unknownChannelFinding describes requests to a missing channel. It leaves Channel empty, because there is nothing to link
// to.
func (v *view) unknownChannelFinding(r rejected) apitype.Finding {
	return channelUnknown.of(severity(v.isSustained(r.All) && r.All.ongoing(v.now)), apitype.Finding{
		Title:       "Penstock has no channel " + r.Channel + ", but events arrive for it",
		Since:       r.All.First.UTC(),
		Cause:       v.describe(r, r.All),
		Consequence: notStored(r),
		Remedy:      textOf(r.Reason).remedy,
		Command:     "penstock channel list",
	})
}

func (v *view) silenceFinding(c fsm.ChannelInfo) (apitype.Finding, bool) {
	since := time.Unix(0, c.LastStamp)
	if c.Accepted == 0 {
		since = v.declaredAt(c.Name)
	}

	silence := v.now.Sub(since)
	if silence <= c.Spec.SilentAfter.Duration() {
		return apitype.Finding{}, false
	}

	return channelSilent.of(apitype.Critical, apitype.Finding{
		Title:       c.Name + " has had no event for " + humanize.Duration(silence),
		Channel:     c.Name,
		Since:       since.UTC(),
		Cause:       fmt.Sprintf("Its silent_after is %v", c.Spec.SilentAfter),
		Consequence: "Its senders may be down, or may not reach Penstock.",
		Remedy:      "Check the senders. If such a pause is normal, raise silent_after.",
		Command:     "penstock channel show " + c.Name,
	}), true
}

// declaredAt returns when a channel was last applied. If the audit trail does not reach back that far, it returns the start
// of the trail.
func (v *view) declaredAt(channel string) time.Time {
	if v.applied == nil {
		v.applied = map[string]int64{}
		v.deps.Machine.ScanAudit(func(r *fsm.AuditRecord) {
			v.auditBegins = cmp.Or(v.auditBegins, r.At)
			if r.Action == "channel.put" && len(r.Targets) > 0 {
				v.applied[r.Targets[0]] = r.At
			}
		})
	}
	return time.Unix(0, cmp.Or(v.applied[channel], v.auditBegins, v.started.UnixNano()))
}

// logFinding warns once undelivered events and dead letters take half of the space that they may have in the log.
func (v *view) logFinding() (apitype.Finding, bool) {
	use, largest := v.deps.Forecast.Undelivered()
	if use.Ratio() <= 0.5 {
		return apitype.Finding{}, false
	}

	f := apitype.Finding{
		Title:   "Undelivered events take " + percent(min(use.Ratio(), 1)) + " of their space in the log",
		Channel: largest,
		Cause: fmt.Sprintf("They take %s, and %s has the most. From %s on, that channel rejects events",
			humanize.Bytes(use.Bytes), largest, humanize.Bytes(use.Limit)),
		Consequence: "A channel that rejects events relies on its senders to keep them.",
		Remedy:      "Get the emitters of " + largest + " to deliver, and replay or discard its dead letters. Or raise wal.max_bytes.",
		Command:     "penstock ledger " + largest,
	}
	return logFilling.of(severity(use.Ratio() >= 1), f), true
}
