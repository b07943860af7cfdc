package api

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/cluster/peer"
	"penstock/internal/testkit/bubble"
	"penstock/node/access"
	"penstock/node/audit"
)

// trail is an Auditor that remembers.
type trail struct {
	mu      sync.Mutex
	actions []string
	fail    error
}

func (tr *trail) add(format string, args ...any) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.actions = append(tr.actions, fmt.Sprintf(format, args...))
}

func (tr *trail) take() []string {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	out := tr.actions
	tr.actions = nil
	return out
}

func (tr *trail) DoLong(ctx context.Context, action audit.Action, do func() (string, string)) error {
	return tr.Do(ctx, action, func([16]byte) (string, string) { return do() })
}

func (tr *trail) Do(_ context.Context, action audit.Action, do func([16]byte) (string, string)) error {
	if tr.fail != nil {
		return tr.fail
	}
	outcome, detail := do([16]byte{1})
	kind, _, _ := strings.Cut(detail, ":")
	tr.add("%s %s %v %s %s", action.Actor, action.Name, action.Targets, outcome, kind)
	if action.Reason != "" {
		tr.add("%s, %s", action.Reason, detail)
	}
	return nil
}

func (tr *trail) Reject(_ context.Context, action audit.Action, why string) {
	tr.add("%s %s %v %s", action.Actor, action.Name, action.Targets, why)
}

// bearers has one token for each role, and one without rights on the channel orders.
type bearers map[string]string

// guarded is a surface with tokens and a trail.
func guarded(t *testing.T) (*surface, bearers, *trail) {
	s := newSurface(t)
	tokens, text := bearers{}, "tokens:\n"
	for name, rules := range map[string]string{
		"producer": `allow: ["producer:orders"]`, "consumer": `allow: ["consumer:orders"]`, "viewer": `allow: [viewer]`,
		"operator": `allow: [operator]`, "admin": `allow: [admin]`,
		"all":    `allow: ["producer:*", "consumer:*", viewer, operator, admin]`,
		"other":  `allow: ["producer:bills", "consumer:bills"]`,
		"denied": `allow: ["producer:*", "consumer:*", viewer, operator, admin], deny: ["producer:*", "consumer:*", viewer, operator, admin]`,
	} {
		tokens[name] = access.NewToken()
		hash, err := access.Hash(tokens[name])
		require.NoError(t, err)
		text += fmt.Sprintf("  - {name: %s, hash: %q, %s}\n", name, hash, rules)
	}
	path := filepath.Join(t.TempDir(), "tokens.yaml")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	authorizer, err := access.Open(access.Config{Tokens: "${file:" + path + "}"})
	require.NoError(t, err)
	tr := &trail{}
	s.rewire(func(d *Deps) { d.Access, d.Audit = authorizer, tr })
	return s, tokens, tr
}

// mayDo is the matrix of docs/reference/roles.md: the roles that pass each route. A route that is not here fails the
// test.
var mayDo = map[string]string{
	"POST /v1/channels/{channel}/events":                      "producer",
	"GET /v1/channels/{channel}/events":                       "consumer",
	"GET /v1/channels/{channel}/events/{position}":            "viewer operator admin",
	"GET /v1/channels/{channel}/search":                       "consumer",
	"GET /v1/whoami":                                          "producer consumer viewer operator admin other denied",
	"GET /v1/channels/{channel}/ledger":                       "viewer operator admin",
	"GET /v1/channels/{channel}/sources":                      "viewer operator admin",
	"GET /v1/channels/{channel}/offsets":                      "producer consumer viewer operator admin",
	"GET /v1/channels/{channel}/offsets/{source}/{partition}": "producer consumer viewer operator admin",
	"GET /v1/channels":                                        "viewer operator admin",
	"GET /v1/channels/{channel}":                              "viewer operator admin",
	"GET /v1/ledgers":                                         "viewer operator admin",
	"POST /v1/channels/{channel}/preview":                     "consumer",
	"GET /v1/channels/{channel}/restore":                      "admin",
	"POST /v1/channels/{channel}/restore":                     "", // admin and producer
	"POST /v1/channels/{channel}/restore/events":              "", // admin and producer
	"POST /v1/channels/compare":                               "admin",
	"PUT /v1/channels/{channel}":                              "admin",
	"DELETE /v1/channels/{channel}":                           "admin",
	"POST /v1/channels/{channel}/check":                       "admin",
	"GET /v1/events/{id...}":                                  "viewer operator admin",
	"POST /v1/lookup":                                         "viewer operator admin",
	"GET /v1/dlq":                                             "viewer operator admin",
	"GET /v1/dlq/{id}":                                        "viewer operator admin",
	"GET /v1/dlq/groups":                                      "viewer operator admin",
	"POST /v1/channels/{channel}/cancel":                      "producer",
	"GET /v1/channels/{channel}/delayed":                      "viewer operator admin",
	"POST /v1/delayed/{id}/send":                              "operator",
	"POST /v1/delayed/{id}/cancel":                            "operator",
	"POST /v1/emitters/{channel}/{emitter}/delayed/cancel":    "operator",
	"GET /v1/status":                                          "viewer operator admin",
	"GET /v1/history":                                         "viewer operator admin",
	"GET /v1/emitters":                                        "viewer operator admin",
	"GET /v1/emitters/{channel}/{emitter}":                    "viewer operator admin",
	"POST /v1/emitters/{channel}/{emitter}/retry":             "operator",
	"POST /v1/emitters/{channel}/{emitter}/purge":             "operator admin",
	"POST /v1/emitters/{channel}/{emitter}/test":              "operator",
	"POST /v1/dlq/discard/selected":                           "operator",
	"POST /v1/dlq/replay":                                     "operator",
	"POST /v1/dlq/discard":                                    "operator",
	"GET /v1/dlq/export":                                      "", // operator and consumer: only one that has both
	"POST /v1/emitters/{channel}/{emitter}/pause":             "operator",
	"POST /v1/emitters/{channel}/{emitter}/resume":            "operator",
	"POST /v1/sources/{channel}/{source}/pause":               "operator",
	"POST /v1/sources/{channel}/{source}/resume":              "operator",
	"POST /v1/channels/{channel}/offsets/release":             "operator",
	"POST /v1/sources/{channel}/{source}/skip":                "operator",
	"POST /v1/sources/{channel}/{source}/retry":               "operator",
	"POST /v1/emitters/{channel}/{emitter}/move":              "operator",
	"GET /v1/jobs":                                            "viewer operator admin",
	"GET /v1/jobs/{id}":                                       "viewer operator admin",
	"POST /v1/jobs":                                           "operator",
	"POST /v1/jobs/{id}/pause":                                "operator",
	"POST /v1/jobs/{id}/resume":                               "operator",
	"POST /v1/jobs/{id}/cancel":                               "operator",
	"GET /v1/tokens":                                          "operator admin",
	"GET /v1/audit":                                           "operator admin",
	"GET /v1/cluster":                                         "viewer operator admin",
	"GET /v1/cluster/members":                                 "viewer operator admin",
	"POST /v1/cluster/members":                                "admin",
	"DELETE /v1/cluster/members/{id}":                         "admin",
	"POST /v1/cluster/members/{id}/demote":                    "admin",
	"POST /v1/cluster/members/{id}/replace":                   "admin",
	"POST /v1/cluster/transfer":                               "admin",
	"POST /v1/cluster/snapshot":                               "admin",
	"POST /v1/offsets/publish":                                "admin",
	"POST /v1/cluster/backup":                                 "", // admin and consumer
	"POST /v1/cluster/backup/start":                           "admin",
	"POST /v1/cluster/confirm-time":                           "admin",
	"POST /v1/cluster/resume":                                 "admin",
	"PUT /v1/cluster/dedup":                                   "operator admin",
	"GET /metrics":                                            "viewer operator admin",
	"POST /v1/channels/{channel}/inbound":                     "everybody",
	"GET /v1/channels/{channel}/inbound":                      "everybody",
	"POST /v1/channels/{channel}/events.json":                 "producer",
	"GET /openapi.yaml":                                       "everybody",
	"GET /v1/channels/{channel}/events.json":                  "consumer",
	"GET /healthz":                                            "everybody",
	"GET /readyz":                                             "everybody",
}

func (s *surface) ask(pattern, token string) response {
	s.t.Helper()
	method, path, _ := strings.Cut(pattern, " ")
	path = strings.NewReplacer("{channel}", "orders", "{source}", "s", "{partition}", "p", "{id...}", "x", "{id}", "x", "{emitter}", "e").Replace(path)
	if token == "" {
		return s.call(method, path, "{}")
	}
	return s.call(method, path, "{}", "Authorization: Bearer "+token)
}

// Every route of the router and every role, one by one.
func TestEachRouteAdmitsOnlyItsRoles(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s, tokens, _ := guarded(t)

		var seen []string
		for _, r := range s.api.routes {
			seen = append(seen, r.pattern)
			want, declared := mayDo[r.pattern]
			require.True(t, declared, "%s: the matrix lists no roles for this route", r.pattern)
			require.Equal(t, want == "everybody", r.need.Public(), "%s: a route without a role", r.pattern)

			for name, token := range tokens {
				a := s.ask(r.pattern, token)
				passes := want == "everybody" || name == "all" || slices.Contains(strings.Fields(want), name)
				if passes {
					require.NotContains(t, []int{401, 403}, a.code, "%s as %s: %s", r.pattern, name, a.body)
				} else {
					require.Equal(t, "no", a.problem(403, "forbidden").Committed, "%s as %s", r.pattern, name)
				}
			}

			for _, token := range []string{"", access.NewToken(), strings.Repeat("x", 5000)} {
				a := s.ask(r.pattern, token)
				if want == "everybody" {
					require.NotContains(t, []int{401, 403}, a.code, r.pattern)
					continue
				}
				require.Equal(t, "no", a.problem(401, "unauthorized").Committed, r.pattern)
				require.Equal(t, `Bearer realm="penstock"`, a.header.Get("WWW-Authenticate"))
			}
		}

		require.ElementsMatch(t, slices.Collect(maps.Keys(mayDo)), seen, "the matrix names no route that is gone")
	})
}

var update = flag.Bool("update", false, "write what is generated from the router anew")

// matrixOf is the table of docs/reference/roles.md, made from the router.
func matrixOf(routes []route) string {
	var b strings.Builder
	b.WriteString("| route | producer | consumer | viewer | operator | admin |\n|---|---|---|---|---|---|\n")
	for _, r := range routes {
		fmt.Fprintf(&b, "| `%s` |", r.pattern)
		for _, role := range access.Roles {
			if role == access.Worker { // it has no route on this port
				continue
			}
			mark := ""
			switch gives := func(want access.Role) bool { return slices.Contains(r.need.Any, want) }; {
			case r.need.Public(), r.need.Credential:
				mark = "x"
			case len(r.need.Also) > 0:
				if gives(role) || slices.Contains(r.need.Also, role) {
					mark = "both"
				}
			case gives(role), gives(access.Viewer) && (role == access.Operator || role == access.Admin):
				mark = "x"
			}
			if mark == "x" && role == access.Operator && isClusterWide(r) {
				mark = "all"
			}
			b.WriteString(strings.TrimRight(" "+mark, " ") + " |")
		}
		b.WriteByte('\n')
	}
	return b.String()
}

func TestAccessDocument(t *testing.T) {
	s, _, _ := guarded(t)
	const path, begin, end = "../../docs/reference/roles.md", "<!-- matrix -->\n", "<!-- /matrix -->"

	b, err := os.ReadFile(path)
	require.NoError(t, err)
	head, rest, ok := strings.Cut(string(b), begin)
	require.True(t, ok)
	old, foot, ok := strings.Cut(rest, end)
	require.True(t, ok)

	want := "\n" + matrixOf(s.api.routes) + "\n"
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(head+begin+want+end+foot), 0o644))
		return
	}
	require.Equal(t, want, old, "docs/reference/roles.md: run this test with -update")
}

func TestWithoutTokensPrivilegedRoutesRespondOnLoopbackOnly(t *testing.T) {
	s, _, tr := guarded(t)
	open, err := access.Open(access.Config{})
	require.NoError(t, err)
	s.rewire(func(d *Deps) { d.Access = open })

	for _, r := range s.api.routes {
		method, path, _ := strings.Cut(strings.NewReplacer("{channel}", "orders", "{id...}", "x", "{id}", "x").Replace(r.pattern), " ")
		for _, from := range []string{"10.0.0.1:99", "[2001:db8::1]:99", "", "localhost", "[::ffff:10.0.0.1]:99"} {
			a := s.call(method, path, "{}", "RemoteAddr: "+from, "X-Forwarded-For: 127.0.0.1")
			if r.need.Privileged() {
				a.problem(403, "forbidden")
			} else {
				require.NotContains(t, []int{401, 403}, a.code, "%s: %s", r.pattern, a.body)
			}
		}
	}
	require.Empty(t, s.Actions())
	for _, action := range tr.take() {
		require.True(t, strings.HasSuffix(action, "forbidden"), action)
	}

	for _, from := range []string{"127.0.0.1:99", "[::1]:99", "[::ffff:127.0.0.1]:99"} {
		s.call("PUT", "/v1/channels/orders", `{"semantics":"at-least-once","order":"none"}`, "RemoteAddr: "+from).ok(nil)
		s.call("POST", "/v1/cluster/members", `{"id":"n3"}`, "RemoteAddr: "+from).ok(nil)
		s.call("POST", "/v1/dlq/replay", `{"ids":["x"]}`, "RemoteAddr: "+from).ok(nil)
	}
}

func TestChannelActionsAndRejectionsAreAudited(t *testing.T) {
	s, tokens, tr := guarded(t)
	as := func(role string) string { return "Authorization: Bearer " + tokens[role] }
	s.call("PUT", "/v1/channels/orders", `{"semantics":"at-least-once","order":"none"}`, as("admin")).ok(nil)
	s.call("PUT", "/v1/channels/orders", `{"semantics":"sometimes"}`, as("admin")).problem(400, "bad-request")
	s.call("DELETE", "/v1/channels/orders", "", as("admin")).ok(nil)
	acted := tr.take()
	require.Len(t, acted, 3)
	require.Equal(t, "admin channel.put [orders] success ", acted[0])
	require.Contains(t, acted[1], `admin channel.put [orders] semantics: "sometimes" is not one of`, "the rejection is recorded")
	require.Equal(t, "admin channel.delete [orders] success ", acted[2])
	s.call("PUT", "/v1/channels/orders", `{"semantics":"at-least-once","order":"none","emitters":[{"name":"f","kind":"stdout"}]}`, as("admin")).ok(nil)
	s.call("POST", ordersPath, batch("a", "b"), batchType, as("producer")).ok(nil)
	s.call("PUT", "/v1/channels/orders?discard=1&reason=gone", `{"semantics":"at-least-once","order":"none"}`, as("admin")).ok(nil)
	require.Equal(t, "discarding: gone, discarded: emitter f has 2 pending, 0 dead and 0 poison deliveries", tr.take()[2], "the record names the discarded deliveries")
	s.call("PUT", "/v1/channels/orders", `{"semantics":"at-least-once","order":"none"}`, as("admin")).ok(nil)
	require.Empty(t, tr.take(), "nothing changed")
	s.call("DELETE", "/v1/channels/orders", "", as("admin")).ok(nil)
	tr.take()
	actions := s.Actions()

	// Only an authenticated caller's rejection leaves a record.
	s.call("DELETE", "/v1/cluster/members/n3", "", as("viewer")).problem(403, "forbidden")
	s.call("POST", "/v1/dlq/replay", "{}", as("producer")).problem(403, "forbidden")
	s.call("DELETE", "/v1/cluster/members/n3", "").problem(401, "unauthorized")
	s.get("/v1/audit").problem(401, "unauthorized")
	require.Equal(t, []string{"viewer cluster.remove [n3] forbidden", "producer dlq.replay [] forbidden"}, tr.take())

	// Without a committed intent nothing is done (P9).
	tr.fail = &cluster.ProposeError{Outcome: cluster.NotCommitted, Reason: cluster.ReasonNoLeader}
	s.call("PUT", "/v1/channels/bills", `{"semantics":"at-least-once","order":"none"}`, as("admin")).problem(503, "no-leader")
	require.Empty(t, s.Machine.Channels())
	require.Equal(t, actions, s.Actions())
}

// The executing node may reject a request that the receiving node allowed.
func TestRejectionByTheExecutingNodeReturns403(t *testing.T) {
	s, tokens, _ := guarded(t)
	s.Put(orders())

	var grant []byte
	s.BeforePropose = func(ctx context.Context, _ []byte) error {
		grant = peer.GrantOf(ctx)
		return &cluster.ProposeError{Outcome: cluster.NotCommitted, Reason: cluster.ReasonForbidden, Err: fmt.Errorf("%w on node n2: no such token", peer.ErrForbidden)}
	}

	p := s.call("POST", ordersPath, batch("a"), batchType, "Authorization: Bearer "+tokens["producer"]).problem(403, "forbidden")
	require.Equal(t, "no", p.Committed)

	_, _, err := s.deps.Access.Admit(grant)
	require.NoError(t, err, "the proposal names its caller")
	require.Contains(t, string(grant), `"producer"`)
	require.NotContains(t, string(grant), tokens["producer"])

	s.MemberError = fmt.Errorf("call: %w", peer.ErrForbidden)
	s.call("DELETE", "/v1/cluster/members/n3", "", "Authorization: Bearer "+tokens["admin"]).problem(403, "forbidden")
}

// Without tokens, a remote caller is anonymous and must not be able to write to the trail.
func TestAnAnonymousRejectionLeavesNoRecord(t *testing.T) {
	s := newSurface(t)
	tr := &trail{}
	s.rewire(func(d *Deps) { d.Audit = tr })
	s.call("DELETE", "/v1/cluster/members/n3", "", "RemoteAddr: 192.0.2.7:5").problem(403, "forbidden")
	require.Empty(t, tr.take())
	s.call("DELETE", "/v1/cluster/members/n3", "")
	require.Len(t, tr.take(), 1, "an action from loopback")
}

func TestWithoutTokensWebPagesCannotWrite(t *testing.T) {
	s := newSurface(t)
	tr := &trail{}
	s.rewire(func(d *Deps) { d.Audit = tr })
	s.call("POST", "/v1/cluster/members/n2/demote", `{"force":true}`, "Origin: https://evil.example", "Content-Type: text/plain").problem(403, "forbidden")
	s.call("PUT", "/v1/channels/orders", `{}`, "Host: evil.example:7070").problem(403, "forbidden")
	s.call("GET", "/v1/cluster", "", "Host: evil.example:7070").problem(403, "forbidden")
	s.call("GET", "/healthz", "", "Host: evil.example:7070").ok(nil)
	require.Empty(t, tr.take())
}

func TestAnExportNeedsTheRightToThePayload(t *testing.T) {
	s, tokens, _ := guarded(t)
	s.call("GET", "/v1/dlq/export", "", "Authorization: Bearer "+tokens["all"]).ok(nil)
	s.call("GET", "/v1/dlq/export?channel=orders", "", "Authorization: Bearer "+tokens["operator"]).problem(403, "forbidden")
}

func TestUnknownQueryParametersAreRejected(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	for _, path := range []string{"/v1/channels/orders/events?form=5", "/v1/channels/orders/events?limit=1&limit=2", "/v1/cluster?x", "/v1/channels/orders/ledger?stale=1;x", "/v1/dlq?chanel=orders"} {
		s.get(path).problem(400, "bad-request")
	}
	p := s.call("POST", ordersPath+"?detial=1", batch("a"), batchType).problem(400, "bad-request")
	require.Contains(t, p.Detail, `"detial"`)
	require.Contains(t, p.Detail, "detail", "the problem includes the known details")
	require.Equal(t, "no", p.Committed)
	b, _ := s.Machine.LedgerOf("orders")
	require.Zero(t, b.Accepted)
	s.get("/healthz?cache=1").ok(nil)
}

// A misspelled dry run must not be executed for real.
func TestSwitchesAcceptOnlyTheirOwnValues(t *testing.T) {
	s, tokens, _ := guarded(t)
	before := s.Put(orders())
	changed := orders()
	changed.Retention.Keep *= 2
	changed.ApplyDefaults()
	as := "Authorization: Bearer " + tokens["all"]

	for _, query := range []string{"dry_run=yes", "dry_run", "discard=yes"} {
		p := s.call("PUT", "/v1/channels/orders?"+query, string(changed.Canonical()), as).problem(400, "bad-request")
		require.Contains(t, p.Detail, "want 1 or 0")
	}
	now, _ := s.Machine.Channel("orders")
	require.Equal(t, before.Version, now.Version)

	for path, status := range map[string]int{
		"/v1/dlq/export?state=posion": 400, "/v1/dlq/export?state=poison&channel=": 200, "/v1/dlq?state=posion": 400, "/v1/dlq?state=&stale=0": 200,
		"/v1/audit?order=newst": 400, "/v1/audit?open=on": 400, "/v1/audit?order=newest&open=1": 200,
		"/v1/dlq?events=yes": 400, "/v1/channels/orders/events?accepted=yes": 400,
	} {
		require.Equal(t, status, s.call("GET", path, "", as).code, path)
	}
}

func TestEveryResponseHasARequestID(t *testing.T) {
	s := newSurface(t)
	require.Equal(t, "abc-1", s.call("GET", "/healthz", "", "X-Request-Id: abc-1").header.Get("X-Request-Id"))
	for _, id := range []string{"", "a b", strings.Repeat("x", 129), "a\tb", "ä"} {
		got := s.call("GET", "/v1/nothing", "", "X-Request-Id: "+id).header.Get("X-Request-Id")
		require.Len(t, got, 36, "%q is replaced", id)
	}
}

// A panic is a bug. The server responds, counts and logs it, so that it does not look like a lost connection.
func TestAPanicGetsAResponseAndIsCounted(t *testing.T) {
	s, tokens, _ := guarded(t)
	s.stub("GET /v1/audit", func(http.ResponseWriter, *http.Request) { panic("invariant") })
	s.stub("POST /v1/dlq/replay", func(http.ResponseWriter, *http.Request) { panic("invariant") })
	as := "Authorization: Bearer " + tokens["operator"]
	require.Empty(t, s.call("GET", "/v1/audit", "", as).problem(500, "internal").Committed)
	require.Equal(t, "unknown", s.call("POST", "/v1/dlq/replay", "{}", as).problem(500, "internal").Committed)
	require.Contains(t, s.call("GET", "/metrics", "", as).body, "penstock_node_panics_total 2")
	s.stub("GET /v1/audit", func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	require.PanicsWithValue(t, http.ErrAbortHandler, func() { s.call("GET", "/v1/audit", "", as) })
}

// A waiting tail gets no more events after its token is removed.
func TestWaitingTailEndsWhenItsTokenIsNoLongerValid(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, tokens, _ := guarded(t)
		s.Put(orders())
		s.Send("orders", "a")
		applied, _ := s.Machine.Applied()

		got := make(chan response, 1)
		go func() {
			got <- s.call("GET", fmt.Sprintf("/v1/channels/orders/events?from=%d&wait=50s", applied+1), "", "Authorization: Bearer "+tokens["consumer"])
		}()
		synctest.Wait()

		hash, err := access.Hash(access.NewToken())
		require.NoError(t, err)
		path := filepath.Join(t.TempDir(), "tokens.yaml")
		require.NoError(t, os.WriteFile(path, fmt.Appendf(nil, "tokens:\n  - {name: new, hash: %q, allow: [viewer]}\n", hash), 0o600))
		_, err = s.deps.Access.Load("${file:" + path + "}")
		require.NoError(t, err)

		s.Send("orders", "secret")
		a := within(t, "the tail", 10*time.Second, got)
		a.problem(401, "unauthorized")
	})
}

// Every route except GET must be marked as a write, so that a drain waits for it.
func TestDrainWaitsForEveryWriteRoute(t *testing.T) {
	s, _, _ := guarded(t)
	for _, r := range s.api.routes {
		if r.stream { // a drain aborts a stream, which may take an hour
			require.False(t, r.change, r.pattern)
			continue
		}
		require.Equal(t, !strings.HasPrefix(r.pattern, "GET "), r.change, r.pattern)
	}
}
