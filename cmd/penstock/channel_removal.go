package main

import (
	"fmt"
	"strings"

	"penstock/client/apitype"
	"penstock/internal/humanize"
	"penstock/internal/spec"
)

// discardNotice ends the question for --discard, because the counts before it are already out of date.
const discardNotice = "--discard also drops the events that arrive in the meantime, and aborts unfinished jobs"

func sourceNames(c spec.Channel) []string {
	return mapSlice(c.Sources, func(s spec.Source) string { return s.Name })
}

// removedSources includes a renamed source, because sources are matched by name.
func removedSources(channel apitype.ChannelPreview) []string {
	var names []string
	for _, change := range channel.Changes {
		rest, isSource := strings.CutPrefix(change.Path, "sources[")
		name, field, _ := strings.Cut(rest, "]")
		if isSource && field == "" && len(change.To) == 0 {
			names = append(names, name)
		}
	}
	return names
}

// sourcesAtRisk explains why the removal of sources needs a flag.
func sourcesAtRisk(names []string) string {
	return fmt.Sprintf("would lose %s (%s), which can drop a replication slot with changes that were not read yet",
		humanize.Count(len(names), "source"), strings.Join(names, ", "))
}

// checkSourceRemovals returns an error for each channel that would lose sources, whether it is changed or pruned.
func checkSourceRemovals(diff *channelsDiff) []error {
	var errs []error
	check := func(channel string, removed []string) {
		if len(removed) > 0 {
			errs = append(errs, fmt.Errorf("channel %q %s; if that is intended, pass --remove-sources", channel, sourcesAtRisk(removed)))
		}
	}

	for _, channel := range diff.Channels {
		check(channel.Name, removedSources(channel))
	}
	for _, channel := range diff.Undeclared {
		check(channel.Name, channel.Sources)
	}
	return errs
}

// describeSources returns a line of a question for each source that would be deleted with its channel.
func describeSources(channel string, sources []string) []string {
	return mapSlice(sources, func(source string) string {
		return channel + "/" + source + ": the source is removed with its position, which can also drop a replication slot unless you pause the source first"
	})
}

// withLosses adds to the result of a change what the cluster has really given up.
func withLosses(result string, c apitype.Applied) string {
	parts := []string{result}
	if c.Discarded > 0 {
		parts = append(parts, "discarded "+humanize.Count(c.Discarded, "event"))
	}
	if c.AbortedJobs > 0 {
		parts = append(parts, "aborted "+humanize.Count(c.AbortedJobs, "job"))
	}
	for _, source := range c.RemovedSources {
		parts = append(parts, "removed source "+source)
	}
	return strings.Join(parts, ", ")
}
