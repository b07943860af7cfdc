package peerauth

import (
	"cmp"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/cluster/peer"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/node/access"
)

type channels map[uint64]string

func (c channels) ChannelByIndex(index uint64) (fsm.ChannelInfo, bool) {
	name, ok := c[index]
	return fsm.ChannelInfo{Name: name}, ok
}

// Ownership gives each channel a source with the channel's own index.
func (c channels) Ownership(ref delivery.EmitterRef) (fsm.Ownership, bool) {
	name, ok := c[cmp.Or(ref.ChannelIndex, ref.EmitterIndex)]
	return fsm.Ownership{Channel: name}, ok
}

// Job gives each channel a job whose id begins with the channel's index.
func (channels) Job(id [16]byte) (j fsm.Job, ok bool) {
	j.ChannelIndex = uint64(id[0])
	return j, true
}

// JobChannels gives each channel a queue of the same name.
func (c channels) JobChannels(j command.JobStart) []string {
	return []string{c[j.ChannelIndex], cmp.Or(j.Destination, c[j.ChannelIndex])}
}

func (c channels) ScopeChannels(j command.JobStart) (names []string) {
	for _, index := range j.Scope {
		names = append(names, c[index])
	}
	return names
}

const orders, secret = 1, 2

// leader is the checker of n1, with one token for each role.
type leader struct {
	*Checker
	t        testing.TB
	requests map[string]*http.Request
}

func newLeader(t testing.TB) leader {
	file, requests := "tokens:\n", map[string]*http.Request{}
	for name, rule := range map[string]string{
		"producer": "producer:orders", "erp": "producer:orders source=erp/*", "consumer": "consumer:*",
		"viewer": "viewer", "operator": "operator", "admin": "admin", "worker": "worker:orders",
		"team":     "operator:ord*",
		"restorer": "admin, producer:orders", "erp-admin": "admin, producer:orders source=erp/*",
	} {
		token := access.NewToken()
		hash, err := access.Hash(token)
		require.NoError(t, err)
		file += fmt.Sprintf("- {name: %s, hash: %q, allow: [%s]}\n", name, hash, `"`+strings.ReplaceAll(rule, ", ", `", "`)+`"`)
		requests[name] = httptest.NewRequest("GET", "/", nil)
		requests[name].Header.Set("Authorization", "Bearer "+token)
	}
	auth, err := access.Open(access.Config{Tokens: "${env:T}", Getenv: func(string) string { return file }})
	require.NoError(t, err)
	return leader{New("n1", auth, channels{orders: "orders", secret: "secret"}), t, requests}
}

// send forwards a request from n2 with a grant that claims to need no role. "node" and "outsider" have no grant.
func (l leader) send(sender, method string, body []byte) (err error) {
	q := peer.Request{From: "n2", Member: !strings.HasPrefix(sender, "outsider"), Method: method, Body: body}
	q.Leaving = !q.Member
	if r := l.requests[strings.TrimPrefix(sender, "outsider+")]; r != nil {
		q.Grant, err = l.auth.Grant(l.auth.Recognize(r), access.Need{}, "orders")
		require.NoError(l.t, err)
	}
	return l.Admit(q)
}

func (l leader) admitted(method string, body []byte) string {
	var out []string
	for _, sender := range strings.Fields("producer consumer worker viewer operator admin node outsider outsider+admin") {
		if l.send(sender, method, body) == nil {
			out = append(out, sender)
		}
	}
	return strings.Join(out, " ")
}

func TestEveryCommandAndMethodNeedsItsRole(t *testing.T) {
	l := newLeader(t)
	got := map[string][]string{}
	for kind := command.KindClusterInit; kind.String() != "unknown"; kind++ {
		senders := l.admitted(cluster.MethodPropose, []byte{byte(kind), 1})
		require.Equal(t, senders, l.admitted("cluster.defer", []byte{byte(kind), 1}), "a deferred command needs the same role")
		got[senders] = append(got[senders], kind.String())
	}
	for _, method := range []string{cluster.MethodMember, "dlq.replay", "dlq.attempts", "emitter.inspect", "cluster.log-read", "cluster.snapshot-read", "unlisted",
		"history.offer", "history.extent", "inbound.secrets",
		"node.report", "node.hashes", "emitter.reach", "node.history", "emitter.retry", "emitter.test"} {
		senders := l.admitted(method, nil)
		got[senders] = append(got[senders], method)
	}
	require.Equal(t, map[string][]string{
		"":                      {"restore-begin", "restore-request", "offset-guard", "timeline", "unlisted"}, // a restore needs two roles
		"producer":              {"request"},
		"viewer operator admin": {"node.history"},
		"operator":              {"emitter-pause", "job-start", "job-control", "gap-decision", "job-start-with", "offset-release", "dlq.replay", "emitter.retry", "emitter.test"},
		"admin":                 {"channel-put", "channel-delete", "checked-put", "hold", "cluster.member", "inbound.secrets"},
		"node":                  {"cluster-init", "tick", "carry", "feature", "yield", "job-progress", "source-request", "source-forget", "verdicts", "removed-nodes", "source-gap", "job-move", "cancel", "job-steps", "withdraw", "preserve", "cluster.log-read", "cluster.snapshot-read", "history.offer", "history.extent", "node.report", "node.hashes", "emitter.reach"},
		"operator admin":        {"dedup-bound", "purge", "purge-events"},
		"admin node":            {"assign", "handover", "calendar"},
		"operator node":         {"outcomes", "replay-claim", "replay-release", "discard"},
		"operator admin node":   {"audit-intent"},

		"viewer operator admin node":                  {"dlq.attempts", "emitter.inspect"},
		"operator admin node outsider outsider+admin": {"audit-outcome"},
	}, got)
	require.NoError(t, l.send("outsider", "cluster.report", nil))
}

func TestAProducerCancelsOnlyWithinItsChannelAndSources(t *testing.T) {
	l := newLeader(t)
	const method = "delayed.cancel-event"

	require.Equal(t, "producer", l.admitted(method, []byte(`{"channel":"orders","source":"shop"}`)))
	require.Empty(t, l.admitted(method, []byte(`{"channel":"secret","source":"shop"}`)))

	require.NoError(t, l.send("erp", method, []byte(`{"channel":"orders","source":"erp/eu"}`)))
	require.ErrorIs(t, l.send("erp", method, []byte(`{"channel":"orders","source":"shop"}`)), access.ErrForbidden)
}

func TestAWorkersGrantOpensOnlyItsOwnQueue(t *testing.T) {
	l := newLeader(t)
	for _, method := range []string{"queue.receive", "queue.settle"} {
		require.Equal(t, "worker", l.admitted(method, []byte("orders\n{}")))
		require.Empty(t, l.admitted(method, []byte("orders2\n{}")))
	}
}

func request(t testing.TB, channel uint64, offset *event.Offset, sources ...string) []byte {
	var events []event.Event
	for _, source := range sources {
		events = append(events, event.Event{ID: "1", Source: source, Type: "t"})
	}
	b, err := event.EncodeRequest(command.Encode(command.Request{Body: nil}), event.RequestHeader{ChannelIndex: channel, Offset: offset}, event.HashKey{}, events, nil, nil)
	require.NoError(t, err)
	return b
}

func TestTheLeaderChecksChannelAndSourcesOfARequest(t *testing.T) {
	l := newLeader(t)
	propose := func(sender string, b []byte) error { return l.send(sender, cluster.MethodPropose, b) }
	require.NoError(t, propose("producer", request(t, orders, nil, "any")))
	require.ErrorContains(t, propose("producer", request(t, secret, nil, "any")), `for channel "secret"`)
	require.NoError(t, propose("producer", request(t, 99, nil, "any")), "a deleted channel is 404, not 403")
	require.ErrorContains(t, propose("node", request(t, orders, nil, "any")), "names no caller", "the channel has no inbound part")
	require.NoError(t, propose("erp", request(t, orders, &event.Offset{Source: "erp/a"}, "erp/a", "erp/b")))
	require.ErrorContains(t, propose("erp", request(t, orders, nil, "erp/a", "shop")), `event 1 has the source "shop"`)
	require.ErrorContains(t, propose("erp", request(t, orders, &event.Offset{Source: "shop"})), `the offset has the source "shop"`)
}

// BenchmarkAuthorizeIngest is all the access work for a forwarded request of 100 events, on both nodes.
func BenchmarkAuthorizeIngest(b *testing.B) {
	l, need := newLeader(b), access.NeedAny(access.Producer)
	body := request(b, orders, nil, strings.Fields(strings.Repeat("erp/a ", 100))...)
	for _, name := range []string{"producer", "erp"} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				a, _ := l.auth.Identify(l.requests[name])
				grant, _ := l.auth.Grant(a, need, "orders")
				q := peer.Request{From: "n2", Member: true, Method: cluster.MethodPropose, Grant: grant, Body: body}
				if l.auth.Allow(a, need, "orders") != nil || !l.auth.Sources(a, "orders").Contains("erp/a") ||
					l.auth.Charge(a, 100, 1) != nil || l.Admit(q) != nil {
					b.Fatal("the request was rejected")
				}
			}
		})
	}
}

func TestANodeThatWasRemovedLongAgoCommitsNothing(t *testing.T) {
	q := peer.Request{From: "n2", Method: cluster.MethodPropose, Body: command.Encode(command.AuditOutcome{})}
	require.ErrorContains(t, New("n1", nil, nil).Admit(q), "not a member")
	q.Body = command.Encode(command.Request{})
	require.ErrorContains(t, New("n1", nil, nil).Admit(q), "not a member")
}

func TestARequestCountsForItsCallerAndItsChannel(t *testing.T) {
	l := newLeader(t)
	grant, err := l.auth.Grant(l.auth.Recognize(l.requests["producer"]), access.Need{}, "orders")
	require.NoError(t, err)
	events := request(t, orders, nil, "/s")
	require.Equal(t, []string{"caller producer", "channel 1"}, l.QuotaOwners(peer.Request{Method: cluster.MethodPropose, Grant: grant, Body: events}))
	require.Equal(t, []string{"channel 1"}, l.QuotaOwners(peer.Request{Method: cluster.MethodPropose, Body: events}), "an inbound webhook")
	require.Equal(t, []string{"caller producer"}, l.QuotaOwners(peer.Request{Method: "dlq.replay", Grant: grant}))
	require.Empty(t, l.QuotaOwners(peer.Request{Method: cluster.MethodPropose, Body: command.Encode(command.Tick{})}))
}

func TestARestoreNeedsAnAdminWhoMayProduceWithEverySource(t *testing.T) {
	l := newLeader(t)
	send := func(sender string, channel uint64) error {
		_, body, err := command.Split(request(t, channel, nil, "shop"))
		require.NoError(t, err)
		return l.send(sender, "cluster.defer", command.Encode(command.RestoreRequest{Body: body}))
	}

	require.NoError(t, send("restorer", orders))
	require.ErrorIs(t, send("restorer", secret), access.ErrForbidden)
	require.ErrorIs(t, send("admin", orders), access.ErrForbidden)
	require.ErrorIs(t, send("erp-admin", orders), access.ErrForbidden)
}

// Each grant names the team's own channel, as one from a mistaken node might.
func TestATeamsOperatorIsAdmittedOnlyForItsOwnChannels(t *testing.T) {
	const unknown = 9
	l := newLeader(t)

	for _, channel := range []uint64{orders, secret, unknown} {
		ref := delivery.EmitterRef{ChannelIndex: channel, EmitterIndex: 7}
		for _, cmd := range []command.Command{
			command.EmitterPause{EmitterRef: ref},
			command.EmitterPause{EmitterRef: delivery.EmitterRef{EmitterIndex: channel}},
			command.GapDecision{Source: channel},
			command.Purge{EmitterRef: ref},
			command.Outcomes{EmitterRef: ref},
			command.ReplayClaim{EmitterRef: ref},
			command.ReplayRelease{EmitterRef: ref},
			command.Discard{EmitterRef: ref},
			command.JobStart{EmitterRef: ref},
			command.JobControl{ID: [16]byte{byte(channel)}, State: command.JobPaused},
		} {
			err := l.send("team", cluster.MethodPropose, command.Encode(cmd))
			require.Equal(t, channel == orders, err == nil, "%#v: %v", cmd, err)
		}

		name, _ := l.nameOf(channel)
		body := fmt.Appendf(nil, `{"ref":{"ChannelIndex":%d},"channel":%q}`, channel, name)
		for method, p := range methods {
			if slices.Contains(p.roles, access.Operator) {
				require.Equal(t, channel == orders, l.send("team", method, body) == nil, "%s %s", method, body)
			}
		}
	}

	move := func(destination string, scope ...uint64) error {
		start := command.JobStart{EmitterRef: delivery.EmitterRef{ChannelIndex: orders}, Move: true, Destination: destination, Scope: scope}
		return l.send("team", cluster.MethodPropose, command.Encode(start))
	}
	require.NoError(t, move("", orders))
	require.ErrorContains(t, move("secret", orders), `channel "secret"`)
	require.ErrorContains(t, move("", orders, secret), `channel "secret"`)

	require.ErrorIs(t, l.send("team", cluster.MethodPropose, command.Encode(command.DedupBound{})), access.ErrForbidden)
}

func TestAnAdminMayEndAHoldButNobodyMayBeginOne(t *testing.T) {
	l := newLeader(t)
	require.Equal(t, "admin", l.admitted(cluster.MethodPropose, command.Encode(command.Hold{Held: false})))
	require.Empty(t, l.admitted(cluster.MethodPropose, command.Encode(command.Hold{Held: true})))
}
