package openapi

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testbucket"
	"penstock/internal/testkit/testtable"
	"penstock/internal/testkit/wait"
)

// cannotSucceed are the operations that Schemathesis can only see rejected. None of them has an example of its body.
var cannotSucceed = []string{
	"replaceMember",      // It needs a member that has lost its disk.
	"transferLeadership", // It needs a second voter.
	"releaseOffsets",     // It needs a cluster that was restored or recovered.
	"restoreEvents",      // Its events are in the binary format of the log, which no generator produces.
}

func TestSchemathesisFindsNo500AndNoResponseOutsideTheDocument(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	if !isolated(t) {
		return
	}
	table := testtable.Start(t)
	offsets := fmt.Sprintf("offsets: {table: %s, endpoint: %q}\n", testtable.Name, table.URL)
	backup := fmt.Sprintf("backup: {s3: {bucket: %s, endpoint: %q}}\n", testbucket.Name, testbucket.InMemory(t).URL)
	n := startNode(t, offsets+backup)
	config := n.write("schemathesis.toml", n.prepare())
	before := n.successes()
	before["GET /metrics"]++ // that request
	examples, seed := "10", []string{"--seed", "1"}
	if os.Getenv("PENSTOCK_FULL") == "1" {
		examples, seed = "100", nil
	}
	t.Log(n.run(installed(t, "servers/schemathesis/bin/schemathesis"), append([]string{
		"--config-file", config, "run", n.url + "/openapi.yaml", "--max-examples", examples, "--continue-on-failure",
	}, seed...)...))
	n.runMembershipExamples(config)
	after := n.successes()

	var without []string
	for path, operations := range n.operations() {
		for method, operation := range operations {
			route := strings.ToUpper(method) + " " + path
			if after[route] == before[route] && !slices.Contains(cannotSucceed, operation.ID) {
				without = append(without, operation.ID)
			}
		}
	}
	require.Empty(t, without, "these operations never succeeded")
}

// runMembershipExamples comes last, because generated requests could otherwise take the leadership away from this node.
func (n *node) runMembershipExamples(config string) {
	run := func(operationID string) {
		n.run(installed(n.t, "servers/schemathesis/bin/schemathesis"), "--config-file", config, "run", n.url+"/openapi.yaml",
			"--phases", "examples", "--include-operation-id", operationID)
	}

	// Schemathesis doesn't retry after a 503, so it repeats changes that are already done.
	n.startNewcomer()
	n.callWhenReady("POST", "/v1/cluster/members", `{"id": "n4", "suffrage": "voter"}`)
	run("addMember")

	n.callWhenReady("POST", "/v1/cluster/members/n4/demote", `{"force": true}`)
	run("demoteMember")
	run("removeMember")
}

// isolated reports whether this process has a network without a way out. If not, it runs the test in such a network.
// Schemathesis invents webhook URLs, and the node would call them.
func isolated(t *testing.T) bool {
	const inside = "PENSTOCK_TEST_ISOLATED"
	if os.Getenv(inside) != "" {
		_, err := net.Dial("udp", "192.0.2.1:9")
		require.ErrorContains(t, err, "unreachable")
		return true
	}
	self, err := os.Executable()
	require.NoError(t, err)
	args := []string{"--net", "sh", "-c", `ip link set lo up && exec "$@"`, "sh"}
	if os.Getuid() != 0 {
		args = append([]string{"--map-root-user"}, args...)
	}
	if out, err := exec.Command("unshare", append(args, "true")...).CombinedOutput(); err != nil {
		t.Skipf("this machine cannot create a network namespace: %v\n%s", err, out)
	}
	cmd := exec.CommandContext(t.Context(), "unshare", append(args, self, "-test.v", "-test.run", "^"+t.Name()+"$")...)
	cmd.Env = slices.Concat(os.Environ(), testbucket.Env, []string{inside + "=1"})
	out, err := cmd.CombinedOutput()
	t.Logf("%s", out)
	require.NoError(t, err)
	require.Contains(t, string(out), "--- PASS: "+t.Name())
	return false
}

const hookSecret = "the-secret-of-this-test"

// sign returns GitHub's signature of a body.
func sign(body string) string {
	mac := hmac.New(sha256.New, []byte(hookSecret))
	mac.Write([]byte(body))
	return fmt.Sprintf("%x", mac.Sum(nil))
}

// prepare creates what the document's examples name. It returns a configuration with the ids that the node has chosen.
func (n *node) prepare() string {
	hook := func(name string) string {
		return fmt.Sprintf(`{"name": %q, "kind": "webhook", "start": "earliest", "webhook": {"url": "%s/%[1]s"}}`, name, n.destination)
	}
	source := func(name string) string { return fmt.Sprintf(`{"name": %q, "plugin": {"name": "gap"}}`, name) }
	n.call("PUT", "/v1/channels/orders", fmt.Sprintf(`{"semantics": "at-least-once", "order": "none",
		"inbound": {"scheme": "github", "secrets": ["${env:PENSTOCK_SECRET_HOOK}"]}, "sources": [%s, %s, %s], "emitters": [%s, %s, %s]}`,
		source("bank"), source("skipped"), source("retried"), hook("billing"), hook("slow"), hook("cancelled")))
	n.call("PUT", "/v1/channels/work", `{"semantics": "at-least-once", "order": "none", "emitters": [{"name": "jobs", "kind": "queue"}]}`)
	var sent apitype.SendResult
	n.decode(&sent, n.call("POST", "/v1/channels/orders/events?detail=1&source=erp&partition=0&offset=1:0", strings.Repeat("{}\n", 5),
		"Content-Type", "application/x-ndjson", "Idempotency-Key", "first"))
	var letters apitype.DeadLetterPage
	wait.For(n.t, "dead letters and gaps", func() error {
		n.decode(&letters, n.call("GET", "/v1/dlq", ""))
		if gaps := strings.Count(n.call("GET", "/v1/channels/orders/sources", ""), "gap_since"); len(letters.DeadLetters) < 15 || gaps < 3 {
			return fmt.Errorf("%d dead letters and %d gaps", len(letters.DeadLetters), gaps)
		}
		return nil
	})
	job := func(emitter string) string {
		var started apitype.Job
		n.decode(&started, n.call("POST", "/v1/jobs", `{"kind": "dead_letters", "channel": "orders", "rate": "1/h", "emitter": "`+emitter+`"}`))
		return started.ID
	}
	delayed := n.prepareDelayed()
	signature := sign(`{"action": "opened"}`) // the document's example
	config, err := os.ReadFile("testdata/schemathesis.toml")
	require.NoError(n.t, err)
	return strings.NewReplacer(
		"SLOW_JOB", job("slow"), "CANCELLED_JOB", job("cancelled"), "LETTER", letters.DeadLetters[0].ID,
		"SENT_EARLY", delayed[0].ID, "CANCELLED_EVENT", delayed[1].ID,
		"POSITION", sent.Events[0].Position.String(), "SIGNATURE", signature,
	).Replace(string(config))
}

// prepareDelayed creates the channel "reminders", and returns two events that wait in it.
func (n *node) prepareDelayed() []apitype.DelayedEvent {
	n.call("PUT", "/v1/channels/reminders", fmt.Sprintf(`{"semantics": "at-least-once", "order": "none",
		"emitters": [{"name": "mail", "kind": "webhook", "delay": "1h", "webhook": {"url": "%s/mail"}}]}`, n.destination))
	n.call("POST", "/v1/channels/reminders/events", "{}\n{}\n", "Content-Type", "application/x-ndjson")

	var events []apitype.DelayedEvent
	wait.For(n.t, "delayed events", func() (err error) {
		events, err = n.api.Delayed(n.t.Context(), "reminders", client.DelayedFilter{})
		if err == nil && len(events) < 2 {
			return fmt.Errorf("%d delayed events", len(events))
		}
		return err
	})
	return events
}

func (n *node) decode(into any, text string) {
	require.NoError(n.t, json.Unmarshal([]byte(text), into))
}

// successes counts by route, from the node's own metrics. It requires that no request got 500.
func (n *node) successes() map[string]int {
	out := map[string]int{}
	line := regexp.MustCompile(`(?m)^penstock_node_requests_total\{code="(\d+)",route="(.*)"\} (\d+)$`)
	for _, m := range line.FindAllStringSubmatch(n.call("GET", "/metrics", ""), -1) {
		require.NotEqual(n.t, "500", m[1], m[2])
		if count, _ := strconv.Atoi(m[3]); m[1][0] == '2' {
			out[strings.ReplaceAll(m[2], "...", "")] += count
		}
	}
	return out
}
