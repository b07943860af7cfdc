package api

import (
	"net/http"

	"penstock/client/apitype"
	"penstock/cluster"
)

// clusterAPI serves the routes about the cluster: status, members, health and the audit trail.
type clusterAPI struct{ *backend }

func metaOf(t cluster.NodeInfo) apitype.NodeMeta {
	return apitype.NodeMeta{Version: t.Version, FeatureMin: uint64(t.FeatureMin), FeatureMax: uint64(t.FeatureMax)}
}

func (a clusterAPI) clusterStatus(r *http.Request) (apitype.Cluster, *problem) {
	s := a.deps.Cluster.Status()
	first, _ := a.deps.Log.FirstIndex()
	last, _ := a.deps.Log.LastIndex()
	base, _ := a.deps.Log.Base()

	out := apitype.Cluster{
		ClusterID:      s.ClusterID,
		Cluster:        s.ClusterName,
		NodeID:         a.deps.NodeID,
		State:          s.State,
		Leader:         s.Leader,
		Term:           s.Term,
		CommitIndex:    s.CommitIndex,
		AppliedIndex:   s.AppliedIndex,
		FirstIndex:     first,
		LastIndex:      last,
		BaseIndex:      base,
		Floor:          a.deps.Machine.Floor(),
		Horizon:        a.deps.Machine.Horizon(),
		Installs:       s.Installs,
		Lease:          a.deps.Cluster.Lease().Valid(),
		WaitingFor:     s.Waiting,
		InDoubt:        s.InDoubt,
		DamagedEntries: s.DamagedEntries,
		Dedup:          dedupOf(a.deps.Machine.Dedup()),
		FeatureLevel:   a.deps.Machine.Feature(),
		Hashes:         []apitype.RingHash{},
		Members:        []apitype.Member{},
		Known:          []apitype.Outsider{},
	}

	out.StateHash.Index, out.StateHash.Hash, out.StateHash.Tables = a.deps.Machine.StateHash()
	for _, h := range a.deps.Machine.Hashes() {
		out.Hashes = append(out.Hashes, apitype.RingHash{K: h.K, Index: h.Index, Hash: h.Hash})
	}

	for _, m := range a.deps.Cluster.Members() {
		out.Members = append(out.Members, memberOf(m, last))
	}
	for _, o := range a.deps.Cluster.Outsiders() {
		out.Known = append(out.Known, apitype.Outsider{
			ID:        o.ID,
			Raft:      o.RaftAddr,
			HTTP:      o.HTTPAddr,
			Health:    string(o.Health),
			WasMember: o.Was,
			NodeMeta:  metaOf(o.NodeInfo),
		})
	}
	return out, nil
}

func memberOf(m cluster.Member, last uint64) apitype.Member {
	out := apitype.Member{
		ID:              m.ID,
		Suffrage:        m.Suffrage,
		Raft:            m.RaftAddr,
		HTTP:            m.HTTPAddr,
		Leader:          m.Leader,
		Reachable:       m.Reachable,
		LastIndex:       m.LastIndex,
		AppliedIndex:    m.Applied,
		Incarnation:     m.Incarnation,
		PayloadComplete: m.PayloadComplete,
		Health:          string(m.Health),
		NodeMeta:        metaOf(m.NodeInfo),
		VoterID:         m.VoterID,
		Replacement:     m.Replacement,
	}
	if last > m.LastIndex {
		out.Lag = last - m.LastIndex
	}
	return out
}

// snapshot takes a snapshot on this node.
func (a clusterAPI) snapshot(r *http.Request) (apitype.SnapshotTaken, *problem) {
	if err := a.deps.Cluster.TakeSnapshot(); err != nil {
		return apitype.SnapshotTaken{}, newProblem(http.StatusConflict, apitype.KindConflict, "no snapshot taken", err.Error())
	}
	return apitype.SnapshotTaken{Status: "ok"}, nil
}
