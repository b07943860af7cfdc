package kafka

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/connect/internal/suite"
	"penstock/plugin"
)

func TestOAuthBearerOutlivesItsTokensInSourceAndSink(t *testing.T) {
	b := startBrokers(t)
	const life = 4 * time.Second
	var requests atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		w.Header().Set("Content-Type", "application/json")
		if _, secret, _ := r.BasicAuth(); secret != "right" {
			w.WriteHeader(http.StatusUnauthorized)
			fmt.Fprint(w, `{"error":"invalid_client"}`)
			return
		}
		fmt.Fprintf(w, `{"access_token":%q,"expires_in":%.0f}`, b.Token(r.FormValue("audience"), life), life.Seconds())
	}))
	t.Cleanup(server.Close)
	login := func(secret, audience string) suite.Map {
		return suite.Map{"brokers": []string{b.SASLAddr}, "sasl": suite.Map{"mechanism": "OAUTHBEARER", "oauth2": suite.Map{
			"token_url": server.URL, "client_id": "penstock", "client_secret": suite.Secret(secret), "params": suite.Map{"audience": audience},
		}}}
	}
	require.Contains(t, b.failures(Sink{}, b.sinkConfig().With(login("wrong", "kafka"))), "the token server responded with 401 invalid_client")
	rejected := b.failures(Source{}, b.sourceConfig().With(login("right", "other")))
	require.Contains(t, rejected, "SASL_AUTHENTICATION_FAILED")
	require.NotContains(t, rejected, "eyJ", "the start of every JWT")
	_, err := Source{}.Open(b.ctx, &plugin.OpenSourceRequest{Instance: instance(t, b.sourceConfig().With(login("wrong", "kafka")), 1)})
	require.Equal(t, plugin.ClassAuth, plugin.ClassOf(err), "%v", err)

	requests.Store(0)
	began := time.Now()
	sink, source := b.sinkWith(1, login("right", "kafka")), newHost(b)
	source.config = login("right", "kafka")
	for seq := range uint64(3) {
		if seq > 0 {
			time.Sleep(life + time.Second)
		}
		require.Equal(t, "D", b.deliver(sink, batchOf(seq+1)))
		require.Len(t, source.read(1), 1)
	}
	t.Logf("%d token requests in %s", requests.Load(), time.Since(began))
	require.LessOrEqual(t, int(requests.Load()), 2*(1+int(time.Since(began)/(life*7/10))))
}

func TestAFailingTokenServerGetsOneRequestForManyLoginsAndShowsNoToken(t *testing.T) {
	for _, status := range []int{http.StatusInternalServerError, http.StatusTemporaryRedirect} {
		var requests atomic.Int32
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			requests.Add(1)
			w.Header().Set("Location", "/elsewhere")
			w.WriteHeader(status)
			fmt.Fprint(w, `{"access_token":"hush"}`)
		}))
		t.Cleanup(server.Close)
		source := &tokenSource{TokenURL: server.URL, ClientID: "id", ClientSecret: "secret"}
		for range 20 {
			_, err := source.get(t.Context(), nil)
			require.Equal(t, plugin.ClassAuth, plugin.ClassOf(err))
			require.NotContains(t, err.Error(), "hush")
		}
		require.EqualValues(t, 1, requests.Load())
	}
}

func TestALoginWaitsForTheSuccessorOfAnExpiredTokenInAnyFormat(t *testing.T) {
	var requests atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if requests.Add(1) == 1 {
			fmt.Fprint(w, "access_token=expired&expires_in=0")
			return
		}
		fmt.Fprint(w, `{"access_token":"fresh","expires_in":3599.5}`)
	}))
	t.Cleanup(server.Close)
	source := &tokenSource{TokenURL: server.URL, ClientID: "id", ClientSecret: "secret"}

	for range 3 {
		token, err := source.get(t.Context(), nil)
		require.NoError(t, err)
		require.Equal(t, "fresh", token)
	}
	require.EqualValues(t, 2, requests.Load())
}
