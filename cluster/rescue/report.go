package rescue

import (
	"fmt"
	"slices"
	"time"

	"penstock/cluster/replica"
)

// UnknownEntry is an entry that the state machine of this version does not know.
type UnknownEntry struct {
	Index uint64 `json:"index"`
	Why   string `json:"why"`
}

// LostEntries is a run of entries that cannot be read, inclusive.
type LostEntries struct {
	First uint64 `json:"first"`
	Last  uint64 `json:"last,omitempty"`
}

// Recovery reports the effects of a recovery and its possible losses.
type Recovery struct {
	At           time.Time `json:"at"`
	Node         string    `json:"node"`
	Cluster      string    `json:"cluster"`
	OldClusterID string    `json:"old_cluster_id"`
	NewClusterID string    `json:"new_cluster_id,omitempty"` // once it is done

	// The log holds FirstIndex to LastIndex. Term is the highest term, and State the index of the newest state.
	FirstIndex uint64 `json:"first_index"`
	LastIndex  uint64 `json:"last_index"`
	Term       uint64 `json:"term"`
	State      uint64 `json:"state_index"`
	Floor      uint64 `json:"floor"`

	// Voters were those of the newest configuration in the log; they are replaced by this node alone.
	Voters []string `json:"voters"`
	// Unproven counts the entries after the state. They all become committed, even if they were never acknowledged.
	Unproven uint64 `json:"unproven_entries"`

	// Others lists the last known log ends of the other members.
	Others []Peer        `json:"others"`
	Holes  []LostEntries `json:"holes,omitempty"` // unreadable or gone, covered by the state: only their payload is lost
	CutAt  uint64        `json:"cut_at,omitempty"`

	// Unknown is an entry that this version cannot apply. Recovery is only possible if CutAt removes it.
	Unknown *UnknownEntry `json:"unknown_entry,omitempty"`
	// Rebuilt names damaged or missing files. Recovery renames and recreates them.
	Rebuilt []string `json:"rebuilt,omitempty"`
	// Doubt is set if the log may lack entries that this node acknowledged.
	Doubt *Doubt `json:"doubt,omitempty"`

	// StateTerms maps the last index of each state on this disk to its term.
	StateTerms map[uint64]uint64 `json:"-"`
	// ConfigIndex is the entry that makes this node the only voter, once it is done.
	ConfigIndex uint64 `json:"config_index,omitempty"`

	cut uint64 // the last entry that is kept
}

// Doubt is the evidence that a log lacks acknowledged entries. Recovery gives those entries up.
type Doubt struct {
	Why string `json:"why"`
	// Reached is the highest index that the log is known to have had, or 0. At least Missing entries are gone.
	Reached uint64    `json:"log_reached,omitempty"`
	Missing uint64    `json:"missing,omitempty"`
	Since   time.Time `json:"since,omitzero"`
}

func (d *Doubt) String() string {
	out := "This node is in doubt: its own log may lack entries that it acknowledged (" + d.Why + ")."
	if d.Missing > 0 {
		return out + fmt.Sprintf(" It reached %d: at least %d entries are missing, and the cluster will lose them.", d.Reached, d.Missing)
	}
	return out + " Their number is unknown. The cluster will lose them."
}

// Peer is a member that the recovery removes.
type Peer struct {
	ID string `json:"id"`
	// LastIndex is where its log ended when this node last heard of it, which may be long ago.
	LastIndex uint64 `json:"last_index"`
	// Missing is a lower bound for the entries that it has and this node lacks.
	Missing uint64 `json:"missing"`
}

// MayLose describes the possible losses for the operator.
func (r *Recovery) MayLose() []string {
	out := []string{
		"Acknowledged events that never reached this disk are lost for good. This node cannot know how many there are.",
	}

	if r.Doubt != nil {
		out = append(out, r.Doubt.String())
	}
	for _, p := range r.Others {
		if p.Missing > 0 {
			out = append(out, fmt.Sprintf("Node %s held at least %d entries that are not here (its log ended at %d). If its disk can be read, recover that node instead.", p.ID, p.Missing, p.LastIndex))
		}
	}

	if u := r.Unknown; u != nil && u.Index == r.CutAt {
		out = append(out, fmt.Sprintf("The log is cut at entry %d, which this version does not know (%s). It and the %d entries after it are lost for the cluster. No node "+
			"of this version acknowledged any of them; a leader of a later version may have.", u.Index, u.Why, r.LastIndex-u.Index))
	} else if r.CutAt > 0 {
		out = append(out, fmt.Sprintf("The log of this node is damaged at %d, above its state: it is cut there. The later entries are saved as files, but the cluster loses them.", r.CutAt))
	}
	for _, h := range r.Holes {
		out = append(out, fmt.Sprintf("Entries %d to %d of this node's log are damaged or gone. Their effects are in its state; their payload is lost, for reading and for delivery.", h.First, h.Last))
	}

	for _, name := range r.Rebuilt {
		line := fmt.Sprintf("The file %s is damaged or missing and will be recreated.", name)
		if name == replica.PeersName {
			line += " The length of the other nodes' logs is unknown."
		}
		out = append(out, line)
	}

	if r.Unproven > 0 {
		out = append(out, fmt.Sprintf("The last %d entries of the log become committed, also those whose producers never got a response.", r.Unproven))
	}

	if r.wasAlone() {
		return out
	}
	return append(out, "The other nodes must never start again from their present disks. They do not start if they reach this node, but two that reach only each other would continue as the old cluster.")
}

// wasAlone reports whether the node is known to have been its cluster's only member.
func (r *Recovery) wasAlone() bool {
	onlyVoter := slices.Equal(r.Voters, []string{r.Node})
	knowsItsPeers := !slices.Contains(r.Rebuilt, replica.PeersName)
	return onlyVoter && knowsItsPeers && len(r.Others) == 0
}
