package api

import (
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/node/audit"
)

func TestExactlyTheRoutesOfAdminsMayUseTheirReserve(t *testing.T) {
	for _, r := range newSurface(t).api.routes {
		if r.action != "" {
			require.Equal(t, reflect.DeepEqual(r.need.Any, needAdmin.Any), audit.AdminAction(r.action), r.pattern)
		}
	}
}
