package api

import (
	"fmt"
	"net/http"
	"strings"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/fsm/command"
)

// requireEnabled rejects a command above the cluster's feature level, and names the members that keep the level
// down. The leader checks again, but it may run an older version.
func (b *backend) requireEnabled(c command.Command, title string) *problem {
	err := b.machine.CheckEnabled(command.Encode(c))
	if err == nil {
		return nil
	}

	var behind []string
	for _, m := range b.cluster.Members() {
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
