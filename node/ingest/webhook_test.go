package ingest

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/secret"
	"penstock/internal/spec"
	"penstock/node/ingest/inbound"
)

// fromGitHub is a channel that wants another type than its webhooks have. It has no inbound part without secrets.
func fromGitHub(secrets ...string) spec.Channel {
	c := orders
	c.Types = []string{"t"}
	if len(secrets) > 0 {
		c.Inbound = &spec.Inbound{Scheme: spec.SchemeGitHub}
	}
	for _, name := range secrets {
		c.Inbound.Secrets = append(c.Inbound.Secrets, "${env:TEST_"+name+"}")
	}
	return c
}

func TestAWebhookCommitsOnlyIfASecretOfTheLatestSpecVerifiesIt(t *testing.T) {
	t.Setenv("TEST_RIGHT", "right")
	t.Setenv("TEST_WRONG", "wrong")
	mac := hmac.New(sha256.New, []byte("right"))
	mac.Write([]byte("{}"))
	request := inbound.Request{Header: http.Header{}, Body: []byte("{}"), Received: time.Unix(1_700_000_000, 0)}
	request.Header.Set("X-Hub-Signature-256", "sha256="+hex.EncodeToString(mac.Sum(nil)))
	request.Header.Set("X-GitHub-Event", "push")
	for _, c := range []struct {
		secrets []string
		want    Reason
	}{
		{[]string{"WRONG", "RIGHT"}, 0}, {[]string{"UNSET", "RIGHT"}, 0}, {[]string{"RIGHT", "UNSET"}, 0},
		{[]string{"WRONG"}, BadSignature}, {[]string{"UNSET", "WRONG"}, SecretUnusable}, {[]string{"UNSET"}, SecretUnusable}, {nil, NoChannel},
	} {
		s, bed, _ := newService(t)
		s.deps.Secrets = secret.NewStore(secret.Policy{Env: []string{"TEST_*"}})
		old := bed.Put(fromGitHub("RIGHT"))
		bed.Put(fromGitHub(c.secrets...))

		entered, err := s.EnterWebhook("sender", nil)
		require.NoError(t, err)
		receipt, err := entered.AcceptWebhook(t.Context(), old, request, nil)
		entered.Leave()
		if c.want == 0 {
			require.NoError(t, err, c.secrets)
			require.EqualValues(t, 1, receipt.Poisoned, "the sender would never correct its type")
		} else {
			require.Equal(t, c.want, ReasonOf(err), "%v: %v", c.secrets, err)
		}
		now, _ := bed.Machine.Channel(orders.Name)
		require.Equal(t, c.want == 0, now.Accepted == 1, c.secrets)
	}
}

// Some senders never retry a webhook that got 404.
func TestALaggingNodeDeniesNoChannelBeforeItHasCaughtUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, bed, _ := newService(t)
		bed.ReadIndexError = errors.New("no leader")
		for range 2 {
			_, err := s.WebhookChannel(t.Context(), orders.Name)
			require.Equal(t, NotCaughtUp, ReasonOf(err))
			time.Sleep(unauthenticatedCatchUp / 2)
		}
		require.EqualValues(t, 1, bed.ReadIndexCalls.Load())

		bed.ReadIndexError = nil
		s.deps.Cluster = lagging{bed, func() { bed.Put(fromGitHub("RIGHT")) }}
		ch, err := s.WebhookChannel(t.Context(), orders.Name)
		require.NoError(t, err)
		require.NotNil(t, ch.Spec.Inbound)
	})
}

func TestUnauthenticatedCallersShareASlowCatchUpThatNoneOfThemCanCancel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var shared sharedCatchUp
		slow := func(ctx context.Context) (uint64, error) { time.Sleep(3 * unauthenticatedCatchUp); return 0, ctx.Err() }
		second := func(context.Context) (uint64, error) { return 0, errors.New("a second catch-up") }
		gone, cancel := context.WithCancel(t.Context())
		cancel()
		go func() { _ = shared.do(gone, slow) }()
		time.Sleep(2 * unauthenticatedCatchUp)
		require.ErrorIs(t, shared.do(gone, second), context.Canceled)
		require.NoError(t, shared.do(t.Context(), second))
	})
}
