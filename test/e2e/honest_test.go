package e2e

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
)

// honestKey names the variable that turns the test binary into an honestProducer. Its value is the producer as JSON.
const honestKey = "E2E_HONEST_PRODUCER"

// honestProducer sends one small event after the other, to each node in turn.
type honestProducer struct {
	URLs  []string
	Token string
	For   time.Duration
}

// honestly runs an honestProducer for d, and requires 200 for every event. The producer has its own process, because it
// would otherwise wait for the goroutines and the garbage collector of the attacker.
func (g *group) honestly(t require.TestingT, token string, d time.Duration) (took latencies) {
	producer := honestProducer{Token: token, For: d}
	for _, p := range g.nodes {
		producer.URLs = append(producer.URLs, "http://"+p.HTTP+"/v1/channels/orders/events")
	}
	config, err := json.Marshal(producer)
	require.NoError(t, err)
	self, err := os.Executable()
	require.NoError(t, err)
	var failure strings.Builder
	cmd := exec.Command(self)
	cmd.Env, cmd.Stderr = append(os.Environ(), honestKey+"="+string(config)), &failure
	out, err := cmd.Output()
	require.NoError(t, err, failure.String())
	require.NoError(t, json.Unmarshal(out, &took))
	return took
}

// produceHonestly is the main function of that process. It prints its latencies as JSON.
func produceHonestly(config string) error {
	var h honestProducer
	if err := json.Unmarshal([]byte(config), &h); err != nil {
		return err
	}
	var took latencies
	for end := time.Now().Add(h.For); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		began := time.Now()
		if err := h.send(len(took)); err != nil {
			return fmt.Errorf("event %d, after %s: %w", len(took), time.Since(began), err)
		}
		took = append(took, time.Since(began))
	}
	return json.NewEncoder(os.Stdout).Encode(took)
}

func (h honestProducer) send(i int) error {
	req, err := http.NewRequest(http.MethodPost, h.URLs[i%len(h.URLs)], strings.NewReader(fmt.Sprintf(`{"order":%d}`, i)))
	if err != nil {
		return err
	}
	req.Header.Set("Authorization", "Bearer "+h.Token)
	req.Header.Set("Content-Type", "application/json")
	resp, err := (&http.Client{Timeout: 30 * time.Second}).Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	response, err := io.ReadAll(resp.Body)
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", req.Host, response)
	}
	return err
}

type latencies []time.Duration

func (l latencies) percentile(p int) time.Duration {
	return slices.Sorted(slices.Values(l))[(len(l)-1)*p/100].Round(10 * time.Microsecond)
}

func (l latencies) String() string {
	return fmt.Sprintf("%d events, p50 %s, p95 %s, p99 %s, max %s", len(l), l.percentile(50), l.percentile(95), l.percentile(99), l.percentile(100))
}
