package api

import (
	"net/http"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/node/storage/logread"
)

type installedState struct{ logread.State }

func (installedState) Applied() (index, term uint64) { return 9, 1 }
func (installedState) Horizon() uint64               { return 0 }

func TestAReaderIsToldToTryAgainWhileTheLogCatchesUp(t *testing.T) {
	_, err := logread.New(raft.NewInmemStore(), installedState{}, 0).Entry(5)
	require.Equal(t, http.StatusServiceUnavailable, readProblem(err).Status)
}
