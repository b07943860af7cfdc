package api

import (
	"context"
	"fmt"
	"net/http"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/secret"
	"penstock/internal/signature"
	"penstock/internal/spec"
)

func tagChannel(w http.ResponseWriter, c apitype.Channel) { w.Header().Set("ETag", c.ETag()) }

// tagApplied sets the ETag, and the status 201 for a new channel. A dry run has neither.
func tagApplied(w http.ResponseWriter, response putResponse) {
	c := response.usual
	if c == nil {
		return
	}

	w.Header().Set("ETag", apitype.ChannelETag(c.Index, c.Version))
	if c.Changed && c.Version == 1 {
		setJSONHeaders(w)
		w.WriteHeader(http.StatusCreated)
	}
}

// ifMatch evaluates the header If-Match (RFC 9110, section 13.1.1) for a channel, which is zero if it does not exist.
// It returns the version that the state machine must still find, or 0 for any.
func ifMatch(r *http.Request, ch fsm.ChannelInfo) (version uint64, prob *problem) {
	lines := r.Header.Values("If-Match")
	if len(lines) == 0 {
		return 0, nil
	}
	if ch.Version == 0 {
		return 0, preconditionFailed("the channel does not exist")
	}

	current := apitype.ChannelETag(ch.Index, ch.Version)
	for tag := range strings.SplitSeq(strings.Join(lines, ","), ",") {
		if tag = strings.TrimSpace(tag); tag == "*" || originalTag(tag) == current {
			return ch.Version, nil
		}
	}
	return 0, preconditionFailed("the channel's ETag is " + current)
}

// putCondition evaluates the preconditions of a PUT, and returns the IfVersion of its command.
func putCondition(r *http.Request, ch fsm.ChannelInfo) (version uint64, prob *problem) {
	version, prob = ifMatch(r, ch)
	if prob != nil || r.Header.Get("If-None-Match") != "*" {
		return version, prob
	}

	if ch.Version != 0 {
		return 0, preconditionFailed("the channel exists")
	}
	return command.IfAbsent, nil
}

// proxiedTag matches a channel's ETag as a proxy that compresses responses may pass it on. nginx and Envoy make the tag weak,
// while Caddy and Apache append the name of the encoding.
var proxiedTag = regexp.MustCompile(`^(?:W/)?"(\d+-\d+)(?:-+[a-z][a-z0-9]*)*"$`)

// originalTag undoes a proxy's changes to an ETag. The RFC wants a strong comparison, but this is as safe, because the tag names
// a version of the channel rather than the bytes of a response.
func originalTag(tag string) string { return proxiedTag.ReplaceAllString(tag, `"$1"`) }

// mentionRetry adds a hint to a 412 if the channel already is as wanted. The change that the client has not seen is
// then probably its own.
func (a channelAPI) mentionRetry(prob *problem, want *spec.Channel) *problem {
	if _, same := a.machine.ChannelIs(want.Name, want.Canonical()); same {
		prob.Detail += "; the channel already has this spec, perhaps from an earlier attempt of this request"
	}
	return prob
}

func preconditionFailed(detail string) *problem {
	return newProblem(http.StatusPreconditionFailed, apitype.KindPrecondition, "channel not changed", detail).notCommitted()
}

// changeWarnings lists the likely mistakes in a valid spec that differs from the stored one. They concern the spec itself,
// so there is no need to repeat them when the same spec is applied again.
func (a channelAPI) changeWarnings(have fsm.ChannelInfo, want *spec.Channel) []string {
	out := removalWarnings(have, want)
	out = append(out, a.startWarnings(have, want)...)
	out = append(out, want.InboundWarnings()...)
	out = append(out, want.SchemeWarnings()...)
	out = append(out, a.movedEvents(have, want)...)
	out = append(out, a.keptBatches(have, want)...)
	out = append(out, a.expiringEvents(have, want)...)
	out = append(out, a.barrierWarnings(want)...)
	out = append(out, a.skipWarnings(have, want)...)
	out = append(out, lossWarnings(a.wouldLose(have, want))...)
	out = append(out, drainingWarnings(have, want)...)
	return append(out, a.localFileWarnings(want)...)
}

// removalWarnings names the emitters and sources that want omits, because the caller may have expected a PUT to merge the specs.
func removalWarnings(have fsm.ChannelInfo, want *spec.Channel) []string {
	var out []string
	for _, old := range have.Spec.Emitters {
		if !slices.ContainsFunc(want.Emitters, func(e spec.Emitter) bool { return e.Name == old.Name }) {
			out = append(out, "this change removes emitter "+old.Name+", which is missing from the spec, so it gets no further events")
		}
	}
	return append(out, sourceRemovalWarnings(&have.Spec, want)...)
}

// startWarnings names the new emitters that start in the past while another one drains, which looks like a rename.
func (a channelAPI) startWarnings(have fsm.ChannelInfo, want *spec.Channel) (out []string) {
	// A file may still list an emitter that has finished draining, which the state machine ignores.
	anotherDrains := slices.ContainsFunc(want.Emitters, func(e spec.Emitter) bool {
		_, exists := a.machine.EmitterNamed(have.Index, e.Name)
		return e.Draining && exists
	})
	if have.Seq == 0 || !anotherDrains {
		return nil
	}

	for _, e := range want.Emitters {
		if a.startsInThePast(have, &e) {
			out = append(out, fmt.Sprintf("new emitter %s has start: %s, so it repeats events that also go to a draining emitter; "+
				"to rename or replace an emitter, leave out start", e.Name, e.Start))
		}
	}
	return out
}

// drainingWarnings names the emitters that are draining from the start, which the state machine never creates. An emitter that
// has finished draining is not among them, because it stays in the stored spec.
func drainingWarnings(have fsm.ChannelInfo, want *spec.Channel) []string {
	var out []string
	for _, e := range want.Emitters {
		isListed := slices.ContainsFunc(have.Spec.Emitters, func(old spec.Emitter) bool { return old.Name == e.Name })
		if e.Draining && !isListed {
			out = append(out, "new emitter "+e.Name+" has draining: true, so it is not created and gets no events; "+
				"if it should get them, remove draining")
		}
	}
	return out
}

const localFilesAdvice = "set file.directory to shared storage, or copy the files elsewhere and set accept_warnings: [" + spec.WarningLocalFiles + "]"

// localFileWarnings lists the file emitters whose files are likely to be lost after they count as delivered. On a cluster,
// checkDirectory leaves only those that were stored before.
func (a channelAPI) localFileWarnings(want *spec.Channel) []string {
	var out []string
	for _, e := range want.Emitters {
		if e.File == nil || e.Accepts(spec.WarningLocalFiles) {
			continue
		}

		switch {
		case a.inDataDir(e):
			out = append(out, fmt.Sprintf("emitter %s writes the only copy of its files into one node's data directory, so they are lost "+
				"with that node; %s", e.Name, localFilesAdvice))
		case isTemporaryDir(e.File.Directory):
			out = append(out, fmt.Sprintf("emitter %s writes its files into a temporary directory, so under systemd they are deleted "+
				"whenever the node stops; %s", e.Name, localFilesAdvice))
		}
	}
	return out
}

// isTemporaryDir reports whether dir is in one of the directories that systemd's PrivateTmp= replaces.
func isTemporaryDir(dir string) bool {
	dir = path.Clean(dir) + "/"
	return strings.HasPrefix(dir, "/tmp/") || strings.HasPrefix(dir, "/var/tmp/")
}

// warnings lists what a valid spec needs and this node lacks. An unreadable secret is not an error, because it may be
// installed later, or only on other nodes.
func (a channelAPI) warnings(ctx context.Context, want *spec.Channel) []string {
	out := a.queueWarnings(want)
	if longest := a.deadline.LongestKeep(); a.deadline > 0 && want.Retention.Keep.Duration() > longest {
		out = append(out, fmt.Sprintf("retention.keep is %s, but node %s has a wal.max_age of %s, so events may be deleted after %s; shorten keep, or raise wal.max_age on all nodes",
			want.Retention.Keep, a.nodeID, spec.Duration(a.deadline), spec.Duration(longest.Truncate(time.Second))))
	}

	ctx, cancel := context.WithTimeout(ctx, secretCheckTimeout)
	defer cancel()

	refs := secret.References(string(want.Canonical()))
	slices.Sort(refs)
	for _, ref := range slices.Compact(refs) {
		if text, err := a.secrets.Read(ctx, ref); err != nil {
			out = append(out, fmt.Sprintf("node %s cannot read the secret %s: %v", a.nodeID, ref, err))
		} else if err := checkSigningKey(want, ref, text); err != nil {
			out = append(out, fmt.Sprintf("node %s cannot use the secret %s for signatures: %v", a.nodeID, ref, err))
		}
		if ctx.Err() != nil {
			break
		}
	}
	return out
}

// checkSigningKey returns an error if the channel signs or verifies with the secret ref, and text is not a valid key for
// that scheme.
func checkSigningKey(c *spec.Channel, ref, text string) error {
	if c.Inbound != nil && (slices.Contains(c.Inbound.Secrets, ref) || c.Inbound.VerifyToken == ref) {
		if _, err := signature.Key(c.Inbound.Scheme, text); err != nil {
			return err
		}
	}

	for _, e := range c.Emitters {
		if e.Webhook == nil || !slices.Contains(e.Webhook.Secrets, ref) {
			continue
		}
		if _, err := signature.Key(e.Webhook.SignatureScheme().Name, text); err != nil {
			return err
		}
	}
	return nil
}

func (a channelAPI) queueWarnings(want *spec.Channel) (out []string) {
	if want.HasQueue() && !a.servesSQS {
		out = append(out, "node "+a.nodeID+" has no node.sqs, so workers cannot reach a queue through it")
	}

	for _, e := range want.Emitters {
		if e.Queue == nil || e.Queue.Redrive == "" {
			continue
		}
		if to, exists := a.machine.Queue(e.Queue.Redrive); !exists {
			out = append(out, fmt.Sprintf("emitter %s has no redrive until the queue %s exists", e.Name, e.Queue.Redrive))
		} else if !to.Spec.Queue.AllowsRedriveFrom(e.Queue.Name) {
			out = append(out, fmt.Sprintf("emitter %s has no redrive until the RedriveAllowPolicy of the queue %s allows it", e.Name, e.Queue.Redrive))
		}
	}
	return out
}

func (a channelAPI) filesInDataDir(c *spec.Channel) (emitters []string) {
	for _, e := range c.Emitters {
		if a.inDataDir(e) {
			emitters = append(emitters, e.Name)
		}
	}
	return emitters
}

// secretCheckTimeout limits the time for reading a spec's secrets, so that a hanging file system cannot block a change.
const secretCheckTimeout = time.Second
