package diagnose

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/internal/spec"
	"penstock/internal/words"
)

// requestsRejected is never critical, because anyone who reaches a node can cause it.
var requestsRejected = kind{"requests-rejected", []string{"RequestsRejected"}}

// rejectedWindow is how long a rejected request stays a finding.
const rejectedWindow = 15 * time.Minute

// lastingReasons explains the reasons after which events may never arrive. After the others, a producer retries its
// request by itself.
var lastingReasons = map[string]string{
	"unauthorized":           "with an invalid token",
	"forbidden":              "without the permission",
	"bad-event":              "with an invalid event",
	"bad-request":            "with a wrong query",
	"too-large":              "over a limit",
	"unsupported-media-type": "with a content type or an encoding that Penstock does not take",
	"conflict":               "with an offset that Penstock cannot store",
	"no-such-channel":        "with a wrong name in the path",
	"signature":              "with a wrong signature",
	"inbound":                "from a sender of webhooks, who might not retry them",
}

// rejectedCounts holds the requests that were rejected within rejectedWindow, by channel and then by reason.
type rejectedCounts map[string]map[string]uint64

func (c rejectedCounts) add(channel, reason string, n uint64) {
	if c[channel] == nil {
		c[channel] = map[string]uint64{}
	}
	c[channel][reason] += n
}

func rejectedIn(r *readings) rejectedCounts {
	counts := rejectedCounts{}
	for _, s := range r.series("node_rejected_requests_total") {
		channel, reason := s.labels["channel"], s.labels["reason"]
		if channel == "" || lastingReasons[reason] == "" {
			continue
		}
		if n, _ := r.change(s, rejectedWindow); n > 0 {
			counts.add(channel, reason, uint64(n))
		}
	}
	return counts
}

// rejectedFindings adds up the counts of all nodes, because a load balancer spreads one sender over them.
func (v *view) rejectedFindings() (all []apitype.Finding) {
	sums := rejectedCounts{}
	for _, r := range v.reports {
		for channel, reasons := range r.Rejected {
			for reason, n := range reasons {
				sums.add(channel, reason, n)
			}
		}
	}
	for _, channel := range slices.Sorted(maps.Keys(sums)) {
		all = append(all, rejectedFinding(channel, sums[channel]))
	}
	return all
}

func rejectedFinding(channel string, reasons map[string]uint64) apitype.Finding {
	var causes []string
	total := uint64(0)
	for _, reason := range slices.Sorted(maps.Keys(reasons)) {
		causes = append(causes, fmt.Sprintf("%s %s (%s)", words.Number(reasons[reason]), lastingReasons[reason], reason))
		total += reasons[reason]
	}
	f := apitype.Finding{
		Title:       "Penstock has rejected " + words.Count(total, "request") + " for unknown channels",
		Cause:       "In the last " + words.Duration(rejectedWindow) + ": " + strings.Join(causes, "; "),
		Consequence: "Their events were not stored.",
		Remedy:      `Correct the sender or the channel. The nodes log the sender's address with the words "events rejected".`,
	}
	if reasons["inbound"] > 0 {
		f.Consequence += " Only a webhook that got 504 may have been stored."
	}
	if spec.ValidName(channel) {
		f.Channel = channel
		f.Title = channel + " has rejected " + words.Count(total, "request")
	}
	return requestsRejected.of(apitype.Warning, f)
}
