package api

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/fsm/command"
	"penstock/internal/spec"
)

func jobKind(fromLog bool) string {
	if fromLog {
		return apitype.JobDelivered
	}
	return apitype.JobDeadLetters
}

// maxJobType leaves room for the rest of the selection in an audit record.
const maxJobType = 512

var jobError = regexp.MustCompile(`^([1-5](xx|[0-9]{2})|transient|permanent|auth|poison)?$`)

func validateJob(req *apitype.JobRequest) error {
	fromLog := req.Kind == apitype.JobDelivered
	switch {
	case req.Kind != jobKind(fromLog):
		return fmt.Errorf("kind %.64q: want %s or %s", req.Kind, apitype.JobDeadLetters, apitype.JobDelivered)
	case req.Channel == "" || req.Emitter == "":
		return errors.New("channel and emitter: both are required")
	case len(req.Type) > maxJobType:
		return fmt.Errorf("type: got %d bytes, want at most %d", len(req.Type), maxJobType)
	case strings.Contains(strings.TrimSuffix(req.Type, ".*"), "*"):
		return fmt.Errorf("type %.64q: * is allowed only at the end and after a dot, as in order.*", req.Type)
	case !jobError.MatchString(req.Error):
		return fmt.Errorf("error %.64q: want a status (404), a range (4xx), transient, permanent, auth or poison", req.Error)
	case fromLog && (req.To != "" || req.Error != "" || req.Force || req.IgnoreFilter):
		return errors.New("to, error, force and ignore_filter: only for dead letters")
	case fromLog && req.Since == "" && req.FromIndex == 0:
		return errors.New("since or from_index: one is required for delivered events")
	case req.To == req.Emitter:
		return errors.New("to: want another emitter; leave it out to replay to the same one")
	case req.NewIDs && !fromLog && req.To == "":
		return errors.New("new_ids: only for delivered events and copies, because a dead letter keeps its ids")
	}
	return nil
}

// jobCommand returns the job's command, without its id and emitters. A duration in since counts back from now.
func jobCommand(req *apitype.JobRequest, now time.Time) (c command.JobStart, err error) {
	if err := validateJob(req); err != nil {
		return c, err
	}
	c = command.JobStart{
		FromLog: req.Kind == apitype.JobDelivered, Force: req.Force, NewIDs: req.NewIDs, Type: req.Type, Error: req.Error, FromIndex: req.FromIndex,
		IgnoreFilter: req.IgnoreFilter,
	}
	if req.Rate != "" {
		rate, err := spec.ParseRate(req.Rate)
		if err != nil {
			return c, err
		}
		c.Interval = int64(rate.Interval())
	}
	if req.Since != "" {
		c.Since, err = parseSince(req.Since, now)
	}
	return c, err
}

// parseSince returns the stamp for a duration or a time.
func parseSince(text string, now time.Time) (int64, error) {
	age, err := time.ParseDuration(text)
	if at, timeErr := time.Parse(time.RFC3339, text); timeErr == nil {
		age, err = now.Sub(at), nil
	}
	if err != nil || age < 0 {
		return 0, fmt.Errorf("since %.64q: want a duration such as 2h, or a past time such as 2026-01-02T15:04:05Z", text)
	}
	return max(now.UnixNano()-int64(age), 0), nil
}

// selectionText lists the options that are set, for people.
func selectionText(c command.JobStart) string {
	var parts []string
	add := func(set bool, text string) {
		if set {
			parts = append(parts, text)
		}
	}
	add(c.Type != "", "type "+c.Type)
	add(c.Error != "", "error "+c.Error)
	add(c.Since > 0, "since "+apitype.Timestamp(c.Since))
	add(c.FromIndex > 0, fmt.Sprint("from index ", c.FromIndex))
	add(c.Interval > 0, fmt.Sprint("one event every ", time.Duration(c.Interval)))
	add(c.Force, "poison too")
	add(c.IgnoreFilter, "ignore_filter")
	add(c.NewIDs, "new ids")
	return strings.Join(parts, ", ")
}
