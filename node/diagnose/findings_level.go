package diagnose

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/cluster"
)

// levelGrace is how long a cluster must have run without a restart or an election before it is said to wait for a member.
// Until then, it is probably starting, or its nodes are being upgraded one after the other.
const levelGrace = 20 * time.Second

// levelReport is what a node says about feature levels. A node of 0.3.0 says nothing, which leaves all fields zero.
type levelReport struct {
	Applied   uint64 `json:"applied"`          // the cluster's level, as far as this node has applied the log
	Supported uint64 `json:"supported"`        // the highest level that its binary knows
	Pinned    uint64 `json:"pinned,omitempty"` // its cluster.max_feature_level
}

func (s *Service) levelReport() levelReport {
	return levelReport{Applied: s.deps.Machine.Feature(), Supported: s.deps.SupportedLevel, Pinned: s.deps.PinnedLevel}
}

// heldLevel describes a feature level that is lower than some member supports, with the members that keep it there.
type heldLevel struct {
	level     uint64
	supported uint64

	pinned []string // these have cluster.max_feature_level
	older  []string // these run a binary without a higher level
	absent []string // these are not known to run, so they may return with any binary
}

// levelFindings warns if the feature level will not rise until an operator acts.
func (v *view) levelFindings() []apitype.Finding {
	// Only a leader raises the level, and a missing one has a finding of its own.
	if v.cluster.Leader == "" {
		return nil
	}

	// Take the highest level that any node has applied, because this node may still be catching up.
	var held heldLevel
	steadyFor := time.Since(v.cluster.LeaderSince)
	for _, r := range v.reports {
		held.level = max(held.level, r.Level.Applied)
		held.supported = max(held.supported, r.Level.Supported)
		steadyFor = min(steadyFor, r.Uptime)
	}
	if held.level >= held.supported {
		return nil
	}

	for _, m := range v.members {
		held.add(v.nameOf(m.ID), m, v.reports[m.ID])
	}

	// A pin needs no grace, because it never ends by itself.
	waitsForMember := len(held.older)+len(held.absent) > 0 && steadyFor >= levelGrace
	if len(held.pinned) == 0 && !waitsForMember {
		return nil
	}
	return []apitype.Finding{held.finding()}
}

// add notes a member if it holds the level back. Its report is nil if it has not sent one.
func (h *heldLevel) add(name string, m cluster.Member, r *report) {
	switch {
	case r != nil && r.Level.Pinned > 0 && r.Level.Pinned <= h.level && r.Level.Supported > h.level:
		h.pinned = append(h.pinned, name)
	case uint64(m.FeatureLimit()) > h.level:
		// This member allows a higher level.
	case r != nil && r.Level.Supported <= h.level:
		h.older = append(h.older, name)
	case r == nil || m.FeatureLimit() == 0:
		h.absent = append(h.absent, name)
	}
}

// levelConditions returns the finding in the form of a condition, for the members that run 0.3.0. They cannot make the
// finding themselves, but they show any condition that another node reports. Later versions ignore this one.
func (s *Service) levelConditions() []heldCondition {
	held := heldLevel{level: s.deps.Machine.Feature(), supported: s.deps.SupportedLevel}
	if held.level >= held.supported {
		return nil
	}

	status := s.deps.Cluster.Status()
	if status.Leader == "" || time.Since(status.LeaderSince) < levelGrace {
		return nil
	}

	// Without the members' reports, only the version tells an older binary from a pin.
	for _, m := range s.deps.Cluster.Members() {
		runsOtherVersion := m.Version != "" && m.Version != s.deps.Version
		if runsOtherVersion && uint64(m.FeatureLimit()) == held.level {
			held.older = append(held.older, m.ID)
		}
	}
	if len(held.older) == 0 {
		return nil
	}
	return []heldCondition{{Subject: string(levelHeld), Finding: held.finding()}}
}

func (h *heldLevel) finding() apitype.Finding {
	// The remedies are in the order in which to apply them, so the pin comes last.
	var causes, remedies []string
	if names := enumerate(h.absent); names != "" {
		causes = append(causes, "The cluster has no steady contact with "+names+".")
		remedies = append(remedies, "Start or reconnect "+names+", or remove a member that is gone for good.")
	}
	if names := enumerate(h.older); names != "" {
		causes = append(causes, "An older version is still running on "+names+".")
		remedies = append(remedies, "Upgrade "+names+".")
	}
	if names := enumerate(h.pinned); names != "" {
		causes = append(causes, "The setting cluster.max_feature_level pins the level on "+names+".")
		remedies = append(remedies, "Once you no longer need to roll back, remove the setting or PENSTOCK_CLUSTER_MAX_FEATURE_LEVEL from "+
			names+", and restart one node at a time.")
	} else {
		remedies = append(remedies, "You can't roll back after that, unless you set cluster.max_feature_level first.")
	}

	f := apitype.Finding{
		Title:       fmt.Sprintf("The cluster stays at feature level %d", h.level),
		Cause:       strings.Join(causes, " "),
		Consequence: fmt.Sprintf("The features and fixes of level %d stay switched off.", h.supported),
		Remedy:      strings.Join(remedies, " "),
		Command:     "penstock cluster status",
	}
	if all := slices.Concat(h.absent, h.older, h.pinned); len(all) == 1 {
		f.Node = all[0]
	}
	return levelHeld.of(apitype.Warning, f)
}

// enumerate lists names as in "n1, n2 and n3".
func enumerate(names []string) string {
	last := len(names) - 1
	if last < 1 {
		return strings.Join(names, "")
	}
	return strings.Join(names[:last], ", ") + " and " + names[last]
}
