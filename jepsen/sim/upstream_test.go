package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/jepsen/history"
	"penstock/plugin"
)

func TestAfterARollbackASourceResumesAtTheCheckpointOfTheCopy(t *testing.T) {
	for checkpoint, violates := range map[string]bool{"1": true, "2": false} {
		r := &run{dir: t.TempDir(), clock: history.NewClock()}
		r.logs = newLogs(r)
		u := &upstream{run: r, records: make([]record, 4), acked: 2}
		r.upstreams = map[string]*upstream{"a": u}

		rewind := r.rememberCheckpoints()
		(&reader{upstream: u}).ack(&plugin.AckRequest{Receipt: []byte("2 4"), Checkpoint: []byte("4")})
		rewind()

		_, err := u.open(&plugin.OpenSourceRequest{Checkpoint: []byte(checkpoint)})
		require.NoError(t, err)
		require.Equal(t, violates, r.failed(), "opened at checkpoint %s", checkpoint)
	}
}
