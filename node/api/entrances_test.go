package api

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/fsm/command"
	"penstock/internal/spec"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/sqsclient"
	"penstock/node/access"
	"penstock/node/internal/testbed"
	"penstock/wal"
)

// entrance sends one request with an event for each of data to the channel orders. It returns an error unless all
// were accepted.
type entrance func(s *surface, data []string) error

var entrances = map[string]entrance{
	"HTTP": func(s *surface, data []string) error {
		events := make([]string, len(data))
		for i := range data {
			events[i] = fmt.Sprintf("%d=%s", i, data[i])
		}
		return s.call("POST", ordersPath, batch(events...), batchType, "Authorization: Bearer "+sqsclient.Token).err()
	},
	"SQS": func(s *surface, data []string) error {
		server := bubble.Server(s.t, s.api.SQS(SQSConfig{Evictable: func(context.Context, string, bool) {}}))
		client := sqsclient.Client{HTTP: bubble.Client(s.t), URL: server.URL, Queue: "orders", Key: "accesskey"}
		return client.Each(s.t.Context(), "SendMessage", len(data), func(i int) sqsclient.In {
			return sqsclient.In{"MessageBody": `"` + data[i] + `"`}
		})
	},
	"webhook": func(s *surface, data []string) error {
		return s.fromGitHub("secret", `{"all":["`+strings.Join(data, `","`)+`"]}`).err()
	},
}

func (a response) err() error {
	if a.code != 200 {
		return fmt.Errorf("%d: %s", a.code, a.body)
	}
	return nil
}

// withAllEntrances declares the channel orders with a queue and an inbound part. The token and the access key get the
// same rights.
func (s *surface) withAllEntrances(rights string, change func(*spec.Channel)) {
	c := orders()
	c.Split = "/all"
	c.Emitters = []spec.Emitter{spec.NewQueue("queue", "orders")}
	if change != nil {
		change(&c)
	}
	s.putInbound(c, spec.Inbound{Scheme: spec.SchemeGitHub}, "secret")
	env := map[string]string{"SECRET": sqsclient.Secret, "TOKENS": fmt.Sprintf(`tokens:
- {name: token, hash: "sha256:%x", %s}
- {name: key, access_key: {id: accesskey, secret: "${env:SECRET}"}, %[2]s}
`, sha256.Sum256([]byte(sqsclient.Token)), rights)}
	auth, err := access.Open(access.Config{Tokens: "${env:TOKENS}", Getenv: func(name string) string { return env[name] }})
	require.NoError(s.t, err)
	s.rewire(func(d *Deps) { d.Access = auth })
}

// ingested returns the values of penstock_node_ingest_events_total that are above 0, by result.
func (s *surface) ingested() map[string]int {
	families, err := s.deps.Gatherer.Gather()
	require.NoError(s.t, err)
	counts := map[string]int{}
	for _, f := range families {
		for _, m := range f.GetMetric() {
			if n := m.GetCounter().GetValue(); n > 0 && f.GetName() == "penstock_node_ingest_events_total" {
				counts[m.Label[0].GetValue()] = int(n)
			}
		}
	}
	return counts
}

type fullLog struct{ testbed.Log }

func (fullLog) Stats() wal.Stats { return wal.Stats{MaxBytes: 1 << 20, RetainedBytes: 1 << 20} }

func TestEveryEntranceCountsARejectionTheSame(t *testing.T) {
	type counts = map[string]int
	producers, all := []string{"HTTP", "SQS"}, []string{"HTTP", "SQS", "webhook"}
	three := []string{"a", "b", "c"}
	deleteChannel := func(s *surface) { s.Commit(command.ChannelDelete{Name: "orders", Discard: true}) }

	for name, c := range map[string]struct {
		at      []string
		rights  string
		channel func(*spec.Channel)
		log     testbed.Log
		before  func(*surface, entrance)
		data    []string
		says    string
		want    counts
	}{
		"wrong source": {
			at:     producers,
			rights: `allow: ["producer:* source=erp/*"]`,
			data:   three,
			says:   "may only use",
			want:   counts{"rejected": 3},
		},
		"wrong source, which uses up the quota": {
			at:     producers,
			rights: `allow: ["producer:* source=erp/*"], quota: {events: 1}`,
			before: func(s *surface, send entrance) { require.ErrorContains(s.t, send(s, three), "may only use") },
			data:   three,
			says:   "over its quota",
			want:   counts{"rejected": 3 + 1},
		},
		"quota": {
			at:     producers,
			rights: `allow: ["producer:*"], quota: {events: 1}`,
			before: func(s *surface, send entrance) { require.NoError(s.t, send(s, three)) },
			data:   three,
			says:   "over its quota",
			want:   counts{"accepted": 3, "rejected": 1},
		},
		"schema": {
			at:      producers,
			channel: func(c *spec.Channel) { c.Schema = spec.RawJSON(`{"type":"integer"}`) },
			data:    three,
			says:    "integer",
			want:    counts{"rejected": 3},
		},
		"size": {
			at:   producers,
			data: []string{strings.Repeat("x", 1<<20)},
			says: "1048576",
			want: counts{"rejected": 1},
		},
		"unknown channel": {
			at:     producers,
			before: func(s *surface, _ entrance) { deleteChannel(s) },
			data:   three,
			says:   "there is no",
			want:   counts{"rejected": 1},
		},
		"too many requests": {
			at: producers,
			before: func(s *surface, _ entrance) {
				for i := range s.deps.Ingest.Config().InFlight {
					s.occupy(fmt.Sprint("other ", i), 0)
				}
			},
			data: three,
			says: "limits.in_flight",
			want: counts{"rejected": 1},
		},
		"too many bytes": {
			at:     producers,
			before: func(s *surface, _ entrance) { s.occupy("other", s.deps.Ingest.Config().InFlightBytes) },
			data:   []string{"a"},
			says:   "limits.in_flight_bytes",
			want:   counts{"rejected": 1},
		},
		"full log": {
			at:   all,
			log:  fullLog{&testbed.MemLog{}},
			data: three,
			says: "wal.max_bytes",
			want: counts{"rejected": 3},
		},
		"backlog": {
			at:      all,
			channel: func(c *spec.Channel) { c.Retention.MaxUnresolved = 1 << 20 },
			before: func(s *surface, _ entrance) {
				for _, id := range three {
					e := testbed.Event(id)
					e.Data = []byte(`"` + strings.Repeat("x", 512<<10) + `"`)
					s.Commit(s.RequestOf("orders", e))
				}
			},
			data: three,
			says: "retention.max_unresolved",
			want: counts{"rejected": 3},
		},
		"channel deleted during the request": {
			at: all,
			before: func(s *surface, _ entrance) {
				s.BeforePropose = func(context.Context, []byte) error { deleteChannel(s); return nil }
			},
			data: three,
			says: "deleted during the request",
			want: counts{"rejected": 3},
		},
		"no leader": {
			at:     all,
			before: func(s *surface, _ entrance) { s.failProposals(cluster.NotCommitted, cluster.ReasonNoLeader) },
			data:   three,
			says:   "503",
			want:   counts{"rejected": 3},
		},
		"an unknown outcome is no rejection": {
			at:     all,
			before: func(s *surface, _ entrance) { s.failProposals(cluster.Unknown, cluster.ReasonNoLeader) },
			data:   three,
			says:   "may or may not be committed",
			want:   counts{"unknown": 3},
		},
		"a caller without the role is not counted": {
			at:     producers,
			rights: `allow: ["producer:bills"]`,
			data:   three,
			says:   "403",
			want:   counts{},
		},
	} {
		for _, at := range c.at {
			t.Run(name+"/"+at, func(t *testing.T) {
				bubble.Test(t, func(t *testing.T) {
					bed := testbed.New(t)
					bed.Log = cmp.Or(c.log, bed.Log)
					s := surfaceOn(t, bed)
					s.withAllEntrances(cmp.Or(c.rights, `allow: ["producer:*"]`), c.channel)
					if c.before != nil {
						c.before(s, entrances[at])
					}

					require.ErrorContains(t, entrances[at](s, c.data), c.says)
					require.Equal(t, c.want, s.ingested())
				})
			})
		}
	}
}

func TestEachMessageOfABatchCountsOnceWhileOthersFail(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.withAllEntrances(`allow: ["producer:*"]`, func(c *spec.Channel) { c.Schema = spec.RawJSON(`{"const":"valid"}`) })
		require.Error(t, entrances["SQS"](s, []string{"other", "valid", "\x01", "other", "valid"}))
		require.Equal(t, map[string]int{"accepted": 2, "rejected": 3}, s.ingested())
		s.requireNothingReserved()
	})
}

func TestAWebhookWithoutAValidSignatureCountsNoEvents(t *testing.T) {
	s := newSurface(t)
	s.withAllEntrances(`allow: ["producer:*"]`, nil)
	s.fromGitHub("wrong", `{"all":[1]}`).problem(401, "unauthorized")
	require.Empty(t, s.ingested())
}
