package ingest

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/secret"
	"penstock/node/ingest/inbound"
)

// sendWebhooks commits one webhook from GitHub for each text. All have the same id.
func sendWebhooks(t *testing.T, s *Service, ch fsm.ChannelInfo, texts ...string) {
	s.deps.Secrets = secret.NewStore(secret.Policy{Env: []string{"TEST_*"}})

	for _, text := range texts {
		request := inbound.Request{Header: http.Header{}, Body: []byte(`{"private": "` + text + `"}`), Received: time.Now()}
		mac := hmac.New(sha256.New, []byte("right"))
		mac.Write(request.Body)
		request.Header.Set("X-Hub-Signature-256", "sha256="+hex.EncodeToString(mac.Sum(nil)))
		request.Header.Set("X-GitHub-Event", "t")
		request.Header.Set("X-GitHub-Delivery", "private-id")

		entered, err := s.EnterWebhook("sender", nil)
		require.NoError(t, err)
		_, err = entered.AcceptWebhook(t.Context(), ch, request, nil)
		entered.Leave()
		require.NoError(t, err)
	}
}

// conflictsMetric returns the metric's series, by channel.
func conflictsMetric(t *testing.T, s *Service) map[string]float64 {
	families, err := s.deps.Metrics.(prometheus.Gatherer).Gather()
	require.NoError(t, err)

	series := map[string]float64{}
	for _, family := range families {
		if family.GetName() != "penstock_inbound_conflicts_total" {
			continue
		}
		for _, m := range family.Metric {
			series[m.Label[0].GetValue()] = m.Counter.GetValue()
		}
	}
	return series
}

func TestConflictsOfWebhooksAreCountedForAsLongAsTheirChannelExists(t *testing.T) {
	t.Setenv("TEST_RIGHT", "right")
	s, bed, _ := newService(t)
	require.Empty(t, conflictsMetric(t, s), "the channel takes no webhooks")

	ch := bed.Put(fromGitHub("RIGHT"))
	sendWebhooks(t, s, ch, "a", "a")
	require.Equal(t, map[string]float64{ch.Name: 0}, conflictsMetric(t, s), "a plain duplicate is no conflict")

	sendWebhooks(t, s, ch, "b", "c")
	require.Equal(t, map[string]float64{ch.Name: 2}, conflictsMetric(t, s))

	bed.Commit(command.ChannelDelete{Name: ch.Name})
	require.Empty(t, conflictsMetric(t, s))

	bed.Put(fromGitHub("RIGHT"))
	require.Equal(t, map[string]float64{ch.Name: 0}, conflictsMetric(t, s), "a new channel of the same name starts over")
}

func TestConflictsOfWebhooksAreLoggedOnceAMinute(t *testing.T) {
	t.Setenv("TEST_RIGHT", "right")
	synctest.Test(t, func(t *testing.T) {
		s, bed, _ := newService(t)
		ch := bed.Put(fromGitHub("RIGHT"))
		var log bytes.Buffer
		s.deps.Logger = slog.New(slog.NewTextHandler(&log, nil))

		sendWebhooks(t, s, ch, "a", "a", "b", "c")
		require.Equal(t, 1, strings.Count(log.String(), "\n"))
		require.Regexp(t, `WARN .* channel=`+ch.Name+` total=1 stored_event=\d+\.0`, log.String())

		time.Sleep(time.Minute)
		sendWebhooks(t, s, ch, "d")
		require.Equal(t, 2, strings.Count(log.String(), "\n"))
		require.Contains(t, log.String(), "total=3")
		require.NotContains(t, log.String(), "private")
	})
}
