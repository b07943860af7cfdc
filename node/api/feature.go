package api

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/cluster"
	"penstock/fsm"
	"penstock/fsm/command"
)

// requireEnabled refuses a command above the cluster's feature level, and names the members that keep the level
// down. The leader checks again, but it may run an older version.
func (b *backend) requireEnabled(c command.Command, title string) *problem {
	err := b.deps.Machine.CheckEnabled(command.Encode(c))
	if err == nil {
		return nil
	}
	var behind []string
	for _, m := range b.deps.Cluster.Members() {
		if m.FeatureLimit() < fsm.FeatureLevel {
			behind = append(behind, m.ID)
		}
	}
	detail := fmt.Sprintf("%v; it rises once all members are upgraded and running without cluster.max_feature_level", err)
	if len(behind) > 0 {
		detail += " (waiting for " + strings.Join(behind, ", ") + ")"
	}
	return newProblem(http.StatusConflict, apitype.KindConflict, title, detail).notCommitted()
}

// featureWait limits awaitFeatures. The leader needs a fraction of it.
const featureWait = 3 * time.Second

// awaitFeatures waits while the leader is about to raise the feature level. A new cluster is ready a moment before
// that, and its first channels must get the same defaults and features as later ones.
func (b *backend) awaitFeatures(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, featureWait)
	defer cancel()
	// A live member with the level 0 has not been heard by gossip yet.
	holds := func(m cluster.Member) bool { return m.Down || m.FeatureMax != 0 && m.FeatureMax < fsm.FeatureLevel }
	for ctx.Err() == nil {
		changed := b.deps.Machine.Changed()
		if b.deps.Machine.Feature() >= fsm.FeatureLevel || slices.ContainsFunc(b.deps.Cluster.Members(), holds) {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}
