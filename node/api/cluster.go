package api

import (
	"net/http"

	"penstock/cluster"
)

// clusterAPI serves the routes about the cluster: status, members, health and the audit trail.
type clusterAPI struct{ *backend }

type clusterAnswer struct {
	ClusterID    string `json:"cluster_id"`
	Cluster      string `json:"cluster"`
	NodeID       string `json:"node_id"`
	State        string `json:"state"`
	Leader       string `json:"leader"`
	Term         uint64 `json:"term"`
	CommitIndex  uint64 `json:"commit_index"`
	AppliedIndex uint64 `json:"applied_index"`
	FirstIndex   uint64 `json:"first_index"`
	LastIndex    uint64 `json:"last_index"`
	BaseIndex    uint64 `json:"base_index"`
	Floor        uint64 `json:"floor"`
	Horizon      uint64 `json:"horizon"`
	Installs     uint64 `json:"installs"`
	Lease        bool   `json:"lease"`
	FeatureLevel uint64 `json:"feature_level"`
	// InDoubt means that this node may lack acknowledged entries. It does not vote or lead until it has caught up.
	InDoubt bool `json:"in_doubt"`
	// DamagedEntries counts the entries of this node's log that await repair.
	DamagedEntries uint64         `json:"damaged_entries"`
	Dedup          dedupAnswer    `json:"dedup"`
	Waiting        string         `json:"waiting_for,omitempty"`
	StateHash      stateHash      `json:"state_hash"`
	Hashes         []ringHash     `json:"hashes"`
	Members        []memberAnswer `json:"members"`
	// Known lists the nodes seen in gossip that are not members: candidates and removed members.
	Known []outsiderAnswer `json:"known"`
}

// stateHash is the hash of the state at Index. Nodes at the same index have the same hash (I4).
type stateHash struct {
	Index  uint64            `json:"index"`
	Hash   string            `json:"hash"`
	Tables map[string]string `json:"tables"`
}

// ringHash is taken before the first command at or after index K*4096, so nodes can be compared under load.
type ringHash struct {
	K     uint64 `json:"k"`
	Index uint64 `json:"index"`
	Hash  string `json:"hash"`
}

type memberAnswer struct {
	ID              string `json:"id"`
	Suffrage        string `json:"suffrage"`
	VoterID         string `json:"voter_id,omitempty"`
	Replacement     string `json:"replacement,omitempty"` // the new voter id of a node that lost its disk
	Raft            string `json:"raft"`
	HTTP            string `json:"http"`
	Leader          bool   `json:"leader"`
	Reachable       bool   `json:"reachable"`
	LastIndex       uint64 `json:"last_index"`
	AppliedIndex    uint64 `json:"applied_index"`
	Lag             uint64 `json:"lag"`
	Incarnation     uint64 `json:"incarnation"`
	PayloadComplete bool   `json:"payload_complete"`
	Health          string `json:"health"`
	metaAnswer
}

// metaAnswer is a node's gossip metadata.
type metaAnswer struct {
	Version    string `json:"version,omitempty"`
	Zone       string `json:"zone,omitempty"`
	FeatureMin uint32 `json:"feature_min,omitempty"`
	FeatureMax uint32 `json:"feature_max,omitempty"`
}

func metaOf(t cluster.NodeInfo) metaAnswer {
	return metaAnswer{Version: t.Version, Zone: t.Zone, FeatureMin: t.FeatureMin, FeatureMax: t.FeatureMax}
}

type outsiderAnswer struct {
	ID        string `json:"id"`
	Raft      string `json:"raft"`
	HTTP      string `json:"http"`
	Health    string `json:"health"`
	WasMember bool   `json:"was_member"`
	metaAnswer
}

func (a clusterAPI) clusterStatus(r *http.Request) (any, *problem) {
	s := a.deps.Cluster.Status()
	first, _ := a.deps.Log.FirstIndex()
	last, _ := a.deps.Log.LastIndex()
	base, _ := a.deps.Log.Base()
	out := clusterAnswer{
		ClusterID: s.ClusterID, Cluster: s.ClusterName, NodeID: a.deps.NodeID, State: s.State, Leader: s.Leader, Term: s.Term,
		CommitIndex: s.CommitIndex, AppliedIndex: s.AppliedIndex, FirstIndex: first, LastIndex: last, BaseIndex: base,
		Floor: a.deps.Machine.Floor(), Horizon: a.deps.Machine.Horizon(), Installs: s.Installs,
		Lease: a.deps.Cluster.Lease().Valid(), Waiting: s.Waiting, InDoubt: s.InDoubt, DamagedEntries: s.DamagedEntries,
		Dedup: dedupOf(a.deps.Machine.Dedup()), FeatureLevel: a.deps.Machine.Feature(),
		Hashes: []ringHash{}, Members: []memberAnswer{}, Known: []outsiderAnswer{},
	}
	out.StateHash.Index, out.StateHash.Hash, out.StateHash.Tables = a.deps.Machine.StateHash()
	for _, h := range a.deps.Machine.Hashes() {
		out.Hashes = append(out.Hashes, ringHash{K: h.K, Index: h.Index, Hash: h.Hash})
	}
	for _, m := range a.deps.Cluster.Members() {
		out.Members = append(out.Members, memberOf(m, last))
	}
	for _, o := range a.deps.Cluster.Outsiders() {
		out.Known = append(out.Known, outsiderAnswer{
			ID: o.ID, Raft: o.RaftAddr, HTTP: o.HTTPAddr, Health: string(o.Health), WasMember: o.Was, metaAnswer: metaOf(o.NodeInfo),
		})
	}
	return out, nil
}

func memberOf(m cluster.Member, last uint64) memberAnswer {
	out := memberAnswer{
		ID: m.ID, Suffrage: m.Suffrage, Raft: m.RaftAddr, HTTP: m.HTTPAddr, Leader: m.Leader, Reachable: m.Reachable,
		LastIndex: m.LastIndex, AppliedIndex: m.Applied, Incarnation: m.Incarnation, PayloadComplete: m.PayloadComplete,
		Health: string(m.Health), metaAnswer: metaOf(m.NodeInfo), VoterID: m.VoterID, Replacement: m.Replacement,
	}
	if last > m.LastIndex {
		out.Lag = last - m.LastIndex
	}
	return out
}

// snapshot takes a snapshot on this node.
func (a clusterAPI) snapshot(r *http.Request) (any, *problem) {
	if err := a.deps.Cluster.TakeSnapshot(); err != nil {
		return nil, newProblem(http.StatusConflict, kindConflict, "no snapshot taken", err.Error())
	}
	return map[string]string{"status": "ok"}, nil
}
