package main

import (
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
