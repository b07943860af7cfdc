package source

import (
	"log/slog"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/internal/limit/cores"
	"penstock/node/ingest"
	"penstock/plugin/pluginv1"
)

// versions returns a batch with one record for each text. All have the same id.
func versions(texts ...string) *pluginv1.SourceBatch {
	var events []*pluginv1.Event
	for _, text := range texts {
		events = append(events, &pluginv1.Event{
			Id:       "id",
			Source:   "/s",
			Type:     "t",
			Data:     []byte(text),
			DataKind: pluginv1.DataKind_DATA_KIND_TEXT,
		})
	}
	return batchOf(events...)
}

func TestARecordThatReusesAnIDIsKeptOnceEvenIfResponsesAreLost(t *testing.T) {
	for lost := range 4 {
		withRig(t, func(r *rig) {
			r.Commit(command.Feature{Level: 2})
			r.service.deps.Ingest = ingest.New(ingest.Config{}, ingest.Deps{
				Machine: r.Machine,
				Cluster: r,
				Log:     r.Log,
				Cores:   cores.New(1),
				Metrics: prometheus.NewRegistry(),
				Logger:  slog.New(slog.DiscardHandler),
			})

			responses := 0
			r.at("response", -1, func() error {
				if responses++; responses == lost+1 {
					return broken()
				}
				return nil
			})
			r.play(versions("a"), versions("a", "b", "c"), versions("b"))

			status := r.run(time.Minute)[0]
			require.EqualValues(t, 3, status.Accepted)
			require.EqualValues(t, 2, status.Poisoned)
			require.EqualValues(t, 2, status.Duplicates)
		})
	}
}
