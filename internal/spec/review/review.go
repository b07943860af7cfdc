// Package review finds what looks like a mistake in a change that a node would accept. "penstock channel apply" and the
// console's editor both stop at its findings until their user agrees.
//
// It works from the result of a dry run instead of being a part of it, so that it also protects the changes to a node of an
// earlier release.
package review

import (
	"fmt"
	"strings"

	"penstock/client/apitype"
	"penstock/internal/humanize"
)

// Kind says what a Refusal is about. Its value is the name of the flag that overrides the refusal.
type Kind string

// The kinds of refusals.
const (
	RemovesSources  Kind = "remove-sources"
	RemovesEmitters Kind = "remove-emitters"
	FailsTrial      Kind = "ignore-trial"
)

// Refusal is a reason not to apply a change, unless its author says that it is intended.
type Refusal struct {
	Kind Kind
	Text string // continues a sentence that begins with the channel
}

// Refusals returns at most one refusal of each kind.
func Refusals(preview apitype.ChannelPreview) []Refusal {
	all := SourceRefusals(RemovedSources(preview))

	if removed := RemovedEmitters(preview); len(removed) > 0 {
		text := fmt.Sprintf("would lose %s missing from its file (%s)", humanize.Count(len(removed), "emitter"), strings.Join(removed, ", "))
		all = append(all, Refusal{RemovesEmitters, text})
	}
	if preview.TrialFailed {
		all = append(all, Refusal{FailsTrial, "has an expression that fails on its latest events"})
	}
	return all
}

// SourceRefusals returns the refusal to remove these sources, if there are any. It also applies to the deletion of their channel.
func SourceRefusals(removed []string) []Refusal {
	if len(removed) == 0 {
		return nil
	}

	text := fmt.Sprintf("would lose %s (%s), which can drop a replication slot with changes that were not read yet",
		humanize.Count(len(removed), "source"), strings.Join(removed, ", "))
	return []Refusal{{RemovesSources, text}}
}

// RemovedEmitters returns the names of the emitters that a change removes, which includes renaming them.
func RemovedEmitters(preview apitype.ChannelPreview) []string {
	return removedFrom("emitters", preview)
}

// RemovedSources returns the names of the sources that a change removes, which includes renaming them.
func RemovedSources(preview apitype.ChannelPreview) []string { return removedFrom("sources", preview) }

func removedFrom(list string, preview apitype.ChannelPreview) (names []string) {
	for _, change := range preview.Changes {
		name, field, inList := splitPath(list, change.Path)
		if inList && field == "" && len(change.To) == 0 {
			names = append(names, name)
		}
	}
	return names
}

// splitPath splits a path such as emitters[billing].delay. field is "" if the path names the whole member of the list.
func splitPath(list, path string) (member, field string, inList bool) {
	rest, inList := strings.CutPrefix(path, list+"[")
	member, field, _ = strings.Cut(rest, "]")
	return member, strings.TrimPrefix(field, "."), inList
}
