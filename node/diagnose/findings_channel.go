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
	"penstock/internal/words"
)

// The rules for rejected requests are in docs/operate/findings.md, for operators, and in DESIGN 4.29, with their reasons.
const (
	// rejectsFor is how long a channel must have rejected everything before that is critical.
	rejectsFor = time.Minute
	// fewestRejections keeps a single bad request to a quiet channel from being critical.
	fewestRejections = 3
	// newsFor is how long rejections that anyone can cause are a warning. After that, they are the noise of the network.
	newsFor = 3 * time.Minute
)

// reasonText explains one reason of rejections.
type reasonText struct {
	why, remedy string
	// retried marks a reason after which a sender tries again by itself, so that single rejections are normal.
	retried bool
}

const fixTheSender = "Correct the sender, and let it send these events again."

var reasonTexts = map[string]reasonText{
	ReasonRevoked:            {why: "with a revoked token", remedy: "Give the sender a valid token, and let it send these events again."},
	ReasonExpired:            {why: "with an expired token", remedy: "Give the sender a valid token, and let it send these events again."},
	"unauthorized":           {why: "with an invalid token", remedy: "Give the sender a valid token, and let it send these events again."},
	"challenge":              {why: "without a token", remedy: "Give the sender a token, and let it send these events again.", retried: true},
	reasonForbidden:          {why: "without the permission", remedy: "Give the sender the role producer for this channel, and let it send these events again."},
	"signature":              {why: "with a wrong signature", remedy: "Give the sender and inbound.secrets the same secret, and let the sender redeliver its webhooks."},
	"inbound":                {why: "from a sender of webhooks", remedy: "See the sender's log for the response, and let it redeliver its webhooks."},
	"bad-event":              {why: "with an invalid event", remedy: "Correct the sender, or the channel's types and schema. The sender's response names the field."},
	"bad-request":            {why: "with a wrong query", remedy: fixTheSender},
	"too-large":              {why: "over a size limit", remedy: "Send smaller requests, or raise the limit that the sender's response names."},
	"unsupported-media-type": {why: "with a content type or an encoding that Penstock does not take", remedy: fixTheSender},
	"conflict":               {why: "with an offset that Penstock cannot store", remedy: fixTheSender},
	ReasonReusedID:           {why: "with the id of an earlier event, but other content", remedy: "Let the sender give each event its own id, and send these events again. The sender's response names the id."},
	reasonHandshake:          {why: "with a failed TLS handshake", remedy: "Check that the sender uses https and trusts the nodes' certificates, and check its own certificate. The log level debug shows the error."},
	ReasonNoChannel:          {why: "for this name", remedy: "Create the channel, or correct its name in the sender."},
	ReasonFull:               {why: "for lack of space"},
	"quota":                  {why: "over the sender's quota", remedy: "Raise the quota in the token file, or send less.", retried: true},
	"unverified":             {why: "with a token that the node could not verify", remedy: "Check that the nodes reach the OIDC issuer.", retried: true},
	"upload":                 {why: "with a body that broke off", remedy: "Check the network and the proxies between the sender and Penstock.", retried: true},
}

func textOf(reason string) reasonText {
	if text, ok := reasonTexts[reason]; ok {
		return text
	}
	return reasonText{why: "with the problem " + reason, remedy: "Look for an overloaded or unready node. Senders should retry these requests.", retried: true}
}

// commandFor returns the command that shows what the sender must match.
func commandFor(r rejected) string {
	switch r.Reason {
	case ReasonRevoked, ReasonExpired, "unauthorized", "challenge", "forbidden", "quota":
		return "penstock token list"
	}
	return "penstock channel show " + r.Channel
}

// channelFindings returns at most one finding for each channel: that it is full, rejects requests, or is silent.
func (v *view) channelFindings() (all []apitype.Finding) {
	byChannel := v.rejectedByChannel()
	explained := map[string]bool{}
	for _, name := range slices.Sorted(maps.Keys(byChannel)) {
		if f, ok := v.rejectionFinding(name, byChannel[name]); ok {
			all = append(all, f)
			explained[name] = f.Severity == apitype.Critical
		}
	}
	for _, c := range v.deps.Machine.Channels() {
		if c.Spec.SilentAfter == 0 || explained[c.Name] {
			continue
		}
		if f, ok := v.silenceFinding(c); ok {
			all = append(all, f)
		}
	}
	return all
}

// rejectedByChannel adds up what the nodes remember, because a load balancer spreads one sender over them. It leaves out
// rejections that have ended. The most frequent reason comes first.
func (v *view) rejectedByChannel() map[string][]rejected {
	byChannel := map[string][]rejected{}
	for _, node := range slices.Sorted(maps.Keys(v.reports)) {
		for _, r := range v.reports[node].Rejected {
			if channel, _ := v.deps.Machine.Channel(r.Channel); r.After != channel.LastStamp {
				r.Background = r.Background.plus(r.Streak)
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
	for name, all := range byChannel {
		all = slices.DeleteFunc(all, v.hasEnded)
		slices.SortFunc(all, func(a, b rejected) int {
			return cmp.Or(cmp.Compare(b.All.Count, a.All.Count), cmp.Compare(a.Reason, b.Reason))
		})
		byChannel[name] = all
	}
	return byChannel
}

// hasEnded reports whether the next rejection is overdue. Once the channel accepts events again, it does not wait long for one.
func (v *view) hasEnded(r rejected) bool {
	if r.Streak.Count == 0 && v.now.Sub(r.All.Last) > recently {
		return true
	}
	return !r.All.goesOn(v.now) && !r.Streak.goesOn(v.now)
}

// plus adds what another node has seen.
func (r rejected) plus(other rejected) rejected {
	if other.All.Last.After(r.All.Last) {
		r.Rejection = other.Rejection
	}
	r.All = r.All.plus(other.All)
	r.Streak = r.Streak.plus(other.Streak)
	r.Background = r.Background.plus(other.Background)
	r.UsualGap = cmp.Or(r.UsualGap, other.UsualGap)
	return r
}

func (v *view) rejectionFinding(name string, all []rejected) (apitype.Finding, bool) {
	c, exists := v.deps.Machine.Channel(name)
	all = slices.DeleteFunc(all, func(r rejected) bool {
		return exists == (r.Reason == ReasonNoChannel) || r.Reason == apitype.KindNoLeader && v.cluster.Leader == ""
	})
	if len(all) == 0 {
		return apitype.Finding{}, false
	}
	if !exists {
		return v.unknownChannelFinding(all[0]), true
	}
	if i := slices.IndexFunc(all, func(r rejected) bool { return r.Reason == ReasonFull }); i >= 0 {
		return v.fullFinding(all[i]), true
	}
	if i := slices.IndexFunc(all, func(r rejected) bool { return v.replacesTraffic(r, c) }); i >= 0 {
		return v.rejectsAllFinding(all[i], c), true
	}
	all = slices.DeleteFunc(all, func(r rejected) bool { return !v.deservesWarning(r, c) })
	if len(all) == 0 {
		return apitype.Finding{}, false
	}
	return v.rejectsSomeFinding(all), true
}

// lasts reports whether rejections are more than one burst, and go on.
func (v *view) lasts(t tally) bool {
	return t.Count >= fewestRejections && t.span() >= rejectsFor/2 && v.now.Sub(t.First) >= rejectsFor && t.goesOn(v.now)
}

// replacesTraffic reports whether the channel rejects the events that it used to accept.
func (v *view) replacesTraffic(r rejected, c fsm.ChannelInfo) bool {
	if c.Accepted == 0 || !v.lasts(r.Streak) {
		return false
	}
	return r.byProducer() || r.beganAsTrafficStopped() && v.now.Sub(time.Unix(0, c.LastStamp)) > overdueGaps*r.UsualGap
}

func (v *view) deservesWarning(r rejected, c fsm.ChannelInfo) bool {
	switch {
	case textOf(r.Reason).retried:
		return false
	case r.Authenticated, r.Reason == ReasonRevoked, r.Reason == ReasonExpired:
		return true
	}
	beingSetUp := c.Accepted == 0
	return beingSetUp || v.now.Sub(r.All.First) < newsFor
}

// describe returns sentences about the rejections that t counts, without the last full stop.
func (v *view) describe(r rejected, t tally) string {
	text := "It has rejected " + words.Count(t.Count, "request") + " " + textOf(r.Reason).why
	when := "just now"
	if ago := v.now.Sub(t.Last); ago >= time.Second {
		when = words.Duration(ago) + " ago"
	}
	if t.Count == 1 {
		return fmt.Sprintf("%s %s, from %s", text, when, r.Caller)
	}
	return fmt.Sprintf("%s in %s. The last came %s, from %s", text, words.Duration(max(v.now.Sub(t.First), time.Second)), when, r.Caller)
}

func notStored(all ...rejected) string {
	if slices.ContainsFunc(all, func(r rejected) bool { return r.Reason == "inbound" }) {
		return "Their events were not stored. Only a webhook that got 504 may have been stored."
	}
	return "Their events were not stored."
}

// fullFinding is a warning while the rejections may be one burst, which backpressure is there for.
func (v *view) fullFinding(r rejected) apitype.Finding {
	const burst = 15 * time.Second
	lasts := r.All.span() >= burst || r.Streak.Count > 0 && v.now.Sub(r.Streak.First) >= burst
	return channelFull.of(severity(lasts), apitype.Finding{
		Title: r.Channel + " is full, and rejects events", Channel: r.Channel, Since: r.All.First.UTC(),
		Cause:       capital(r.Limit, r.Channel),
		Consequence: v.describe(r, r.All) + ". " + notStored(r),
		Remedy:      "See what takes the space. Deliver or discard that (for a queue: penstock emitter purge), or raise the limit. Senders should retry these requests.",
		Command:     "penstock channel show " + r.Channel,
	})
}

func (v *view) rejectsAllFinding(r rejected, c fsm.ChannelInfo) apitype.Finding {
	return channelRejecting.of(apitype.Critical, apitype.Finding{
		Title: c.Name + " rejects all events", Channel: c.Name, Since: r.Streak.First.UTC(), Cause: v.describe(r, r.Streak),
		Consequence: "It has accepted nothing for " + words.Duration(v.now.Sub(time.Unix(0, c.LastStamp))) + ". " + notStored(r),
		Remedy:      textOf(r.Reason).remedy, Command: commandFor(r),
	})
}

func (v *view) rejectsSomeFinding(all []rejected) apitype.Finding {
	var causes []string
	var total tally
	for _, r := range all {
		causes = append(causes, v.describe(r, r.All))
		total = total.plus(r.All)
	}
	channel := all[0].Channel
	return requestsRejected.of(apitype.Warning, apitype.Finding{
		Title: channel + " has rejected " + words.Count(total.Count, "request"), Channel: channel, Since: total.First.UTC(),
		Cause: strings.Join(causes, ". "), Consequence: notStored(all...), Remedy: textOf(all[0].Reason).remedy,
		Command: commandFor(all[0]),
	})
}

// unknownChannelFinding has no Channel, because there is none to link to.
func (v *view) unknownChannelFinding(r rejected) apitype.Finding {
	return channelUnknown.of(severity(v.lasts(r.All)), apitype.Finding{
		Title: "Penstock has no channel " + r.Channel + ", but events arrive for it", Since: r.All.First.UTC(), Cause: v.describe(r, r.All),
		Consequence: notStored(r), Remedy: textOf(r.Reason).remedy, Command: "penstock channel list",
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
		Title: c.Name + " has had no event for " + words.Duration(silence), Channel: c.Name, Since: since.UTC(),
		Cause:       fmt.Sprintf("Its silent_after is %v", c.Spec.SilentAfter),
		Consequence: "Its senders may be down, or may not reach Penstock.",
		Remedy:      "Check the senders. If such a pause is normal, raise silent_after.", Command: "penstock channel show " + c.Name,
	}), true
}

// declaredAt returns when a channel was last applied, or when the audit trail begins if that was earlier than its records.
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
		Title: "Undelivered events take " + percent(min(use.Ratio(), 1)) + " of their space in the log", Channel: largest,
		Cause: fmt.Sprintf("They take %s, and %s has the most. From %s on, that channel rejects events",
			words.Bytes(use.Bytes), largest, words.Bytes(use.Limit)),
		Consequence: "A channel that rejects events relies on its senders to keep them.",
		Remedy:      "Get the emitters of " + largest + " to deliver, and replay or discard its dead letters. Or raise wal.max_bytes.",
		Command:     "penstock ledger " + largest,
	}
	return logFilling.of(severity(use.Ratio() >= 1), f), true
}
