package audit

import (
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"penstock/internal/spec"
)

// The actions whose records have changes. Each has one target.
const (
	ChannelPut     = "channel.put"
	ChannelRestore = "channel.restore"
	ConnectorCheck = "connector.check"
)

// ChannelDelete is the action that deletes a channel.
const ChannelDelete = "channel.delete"

// The intent has no field for changes, so they follow its target in pieces. They are never cut short, because an
// admin could otherwise hide a change behind others.
const (
	pieceBytes = 1024
	// maxChangeBytes fits the 1000 targets of an intent.
	maxChangeBytes = 960 << 10
)

// CheckChanges returns an error if the changes are too large for a record.
func (a Action) CheckChanges() error {
	size := 0
	for _, line := range a.Changes {
		size += len(line) + 1
	}
	if size > maxChangeBytes {
		return fmt.Errorf("the audit record would have %d bytes of changes, more than %d; change fewer fields at once", size, maxChangeBytes)
	}
	return nil
}

// loggedChanges returns the beginning of the changes for the node's log, which others than admins may read.
func (a Action) loggedChanges() string {
	lines := make([]string, len(a.Changes))
	for i, line := range a.Changes {
		lines[i] = spec.RedactAuditedChange(line)
	}
	return fmt.Sprintf("%.2048s", strings.Join(lines, "; "))
}

// stored returns the targets of the action's intent.
func (a Action) stored() []string {
	all := slices.Clone(a.Targets)
	for text := strings.Join(a.Changes, "\n"); text != ""; {
		n := min(len(text), pieceBytes)
		for n < len(text) && !utf8.RuneStart(text[n]) {
			n--
		}
		all = append(all, text[:n])
		text = text[n:]
	}
	return all
}

// splitStored is the inverse of Action.stored.
func splitStored(action string, stored []string) (targets, changes []string) {
	if targets = targetsIn(action, stored); len(targets) == len(stored) {
		return targets, nil
	}
	return targets, strings.Split(strings.Join(stored[len(targets):], ""), "\n")
}

func targetsIn(action string, stored []string) []string {
	if action == ChannelPut || action == ChannelRestore || action == ConnectorCheck {
		return stored[:min(len(stored), 1)]
	}
	return stored
}
