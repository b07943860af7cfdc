package console

import (
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/humanize"
)

// discardTimeout limits how long a single click keeps discarding.
const discardTimeout = 20 * time.Second

// leftTheGroup ends a sentence about events that a page has counted, but that its action did not find. The API doesn't say why.
const leftTheGroup = "have left the group since it was counted. They were delivered or discarded, or they may have failed again " +
	"and now be in another group."

func (v *visit) tryOne() error {
	id := v.Param("id")
	out, err := v.api.Replay(v.ctx, apitype.ActionRequest{IDs: []string{id}, Reason: v.field("reason")})
	if err != nil {
		return err
	}

	n := outcomeOf(v.Param("channel"), out.Results[0])
	n.Text = sentences(n.Text, sentences(out.Warnings...))
	n.Command = command("dlq", "replay", "--id", id)
	return v.done("dead-letters", n)
}

// confirmed returns the selector of an action on a group, and the count that its button has named. The API rejects the
// action if it selects more.
func (v *visit) confirmed() (apitype.Selector, uint64, error) {
	s := v.selector()
	count, err := strconv.ParseUint(v.Param("count"), 10, 64)
	if err != nil || count == 0 || s.Until == "" || s.Fingerprint == "" {
		return s, 0, errNoSuchAction
	}
	return s, count, nil
}

func (v *visit) replay() error {
	s, count, err := v.confirmed()
	if err != nil {
		return err
	}

	request := replayRequest(s)
	request.AtMost = count
	request.Force = v.Param("force") != ""
	request.Reason = v.field("reason")
	request.Rate = rateOf(v.field("rate"))

	job, err := v.startJob(request)
	if err != nil {
		return err
	}
	return v.showStarted(job, replayCommand(request))
}

func (v *visit) discard() error {
	s, count, err := v.confirmed()
	if err != nil {
		return err
	}

	var total uint64
	var last apitype.Discarded
	deadline := time.Now().Add(discardTimeout)
	for {
		last, err = v.api.DiscardSelected(v.ctx, apitype.DiscardRequest{
			Selector: s,
			AtMost:   count - total,
			Reason:   v.field("reason"),
		})
		total += last.Discarded

		finished := last.Remaining == 0 || last.Discarded == 0 || total >= count
		if err != nil || finished || time.Now().After(deadline) {
			break
		}
	}

	n := notice{Title: "Discarded " + humanize.Count(total, "event"), Command: dlqCommand("discard", s, "--reason", v.field("reason"))}
	switch left := last.Remaining + last.InReplay; {
	case err != nil && total == 0:
		return err
	case err != nil:
		n.Tone, n.Text = "warn", "A later request failed, so some events may remain."
	case total == 0 && left == 0:
		n.Tone, n.Title, n.Text = "warn", "Nothing was discarded", "These events "+leftTheGroup
	case left > 0:
		n.Tone, n.Text = "warn", fmt.Sprintf("The group still has %s, of which a replay is holding %s.", humanize.Count(left, "event"), humanize.Number(last.InReplay))
	case total < count:
		n.Title += " of the " + humanize.Number(count) + " that you confirmed"
		n.Tone, n.Text = "warn", "The others "+leftTheGroup
	}
	return v.done("dead-letters", n)
}

func (v *visit) export() error {
	s, _, err := v.confirmed()
	if err != nil {
		return err
	}

	name := strings.Join([]string{s.Channel, s.Emitter, s.State, time.Now().UTC().Format("20060102T150405Z")}, "-") + ".ndjson"
	sent, err := v.download(name, func(w io.Writer) error {
		return v.api.Export(v.ctx, client.DeadLetterFilter{Selector: s}, w)
	})
	if sent || err != nil {
		return err
	}

	return v.done(link("dead-letters", selectorPairs(s)...), notice{
		Title:   "There was nothing to export",
		Tone:    "warn",
		Command: dlqCommand("export", s),
		Text:    "These dead letters " + leftTheGroup,
	})
}
