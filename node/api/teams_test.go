package api

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/spec"
	"penstock/internal/testkit/bubble"
	"penstock/node/access"
	"penstock/node/dispatch/pending"
)

// isClusterWide reports whether an operator needs the role on all channels to call the route.
func isClusterWide(r route) bool {
	hasChannel := r.need.AnyChannel || strings.Contains(r.pattern, "{channel}") || slices.Contains(r.query, "channel")
	return slices.Contains(r.need.Any, access.Operator) && !hasChannel
}

// teamRequest has what a route needs, besides a channel in its path, to act on the channel c.
type teamRequest struct{ id, query, body string }

// requestsForC fills the channel c, and returns the requests of the operators' routes that have no channel in their path.
func (s *surface) requestsForC() map[string]teamRequest {
	ids := fmt.Sprintf(`{"ids":[%q],"reason":"r"}`, s.DeadLetters("n1", 1)[0])
	delayed := pending.ID{Ref: s.Emitter("c", "e").EmitterRef, Seq: 1}.Text(s.Machine)

	const start = `{"channel":"c","emitter":"e","kind":"dead_letters"}`
	var job apitype.Job
	s.call("POST", "/v1/jobs", start).ok(&job)

	return map[string]teamRequest{
		"POST /v1/delayed/{id}/send":    {id: delayed},
		"POST /v1/delayed/{id}/cancel":  {id: delayed},
		"POST /v1/dlq/replay":           {body: ids},
		"POST /v1/dlq/discard":          {body: ids},
		"POST /v1/dlq/discard/selected": {body: `{"channel":"c","emitter":"e","reason":"r"}`},
		"GET /v1/dlq/export":            {query: "?channel=c"},
		"POST /v1/jobs":                 {body: start},
		"POST /v1/jobs/{id}/pause":      {id: job.ID},
		"POST /v1/jobs/{id}/resume":     {id: job.ID},
		"POST /v1/jobs/{id}/cancel":     {id: job.ID},
	}
}

func TestEveryRouteOfOperatorsKeepsATeamToItsChannels(t *testing.T) {
	var clusterWide []string
	for _, r := range newSurface(t).api.routes {
		if !slices.Contains(slices.Concat(r.need.Any, r.need.Also), access.Operator) {
			continue
		}
		if isClusterWide(r) {
			clusterWide = append(clusterWide, r.pattern)
		}

		bubble.Run(t, cmp.Or(r.action, r.pattern), func(t *testing.T) {
			s := newSurface(t)
			q, listed := s.requestsForC()[r.pattern]
			require.True(t, listed || !r.need.AnyChannel, "add a request for this route to requestsForC")

			method, path, _ := strings.Cut(r.pattern, " ")
			path = strings.NewReplacer("{channel}", "c", "{emitter}", "e", "{source}", "s", "{id}", q.id).Replace(path) + q.query
			if r.body != 0 {
				q.body = cmp.Or(q.body, `{"reason":"r"}`)
			}

			// With a separate trail, any new entry in the log is an effect of the request.
			audited := new(trail)
			s.rewire(func(d *Deps) { d.Audit = audited })
			before := s.Applied()

			s.call(method, path, q.body, s.requireToken(`"operator:growth.*", "consumer:*"`)).problem(403, "forbidden")
			require.Equal(t, before, s.Applied())
			require.Equal(t, r.action != "", len(audited.take()) == 1)

			own := s.call(method, path, q.body, s.requireToken(`"operator:c*", "consumer:*"`))
			require.Equal(t, isClusterWide(r), own.code == http.StatusForbidden, own.body)
		})
	}
	require.ElementsMatch(t, []string{"PUT /v1/cluster/dedup", "GET /v1/audit", "GET /v1/tokens"}, clusterWide)
}

func TestASelectionWithoutAChannelNeedsThePlainOperatorRole(t *testing.T) {
	s := newSurface(t)
	team := s.requireToken(`"operator:c*", "consumer:*"`)

	s.call("GET", "/v1/dlq/export", "", team).problem(403, "forbidden")
	s.call("POST", "/v1/dlq/discard/selected", `{"reason":"r"}`, team).problem(403, "forbidden")
	s.call("POST", "/v1/jobs", `{"kind":"dead_letters"}`, team).problem(403, "forbidden")
}

func TestAMoveToANamedQueueNeedsAnOperatorOfBothChannels(t *testing.T) {
	s := withQueuesToMove(t, "")
	as := func(roles string) string { return s.requireToken(roles + `, "consumer:*", "producer:*"`) }

	s.call("POST", movePath, `{"to":"work"}`, as(`"operator:failures"`)).problem(403, "forbidden")
	s.call("POST", movePath, `{"to":"work"}`, as(`"operator:orders"`)).problem(403, "forbidden")

	var job apitype.Job
	s.call("POST", movePath, `{"to":"work"}`, as(`"operator:failures", "operator:orders"`)).ok(&job)
	s.call("POST", "/v1/jobs/"+job.ID+"/resume", "{}", as(`"operator:failures"`)).problem(403, "forbidden")
}

func TestAMoveTaskMayAddEventsOnlyWhereItsCallerWasAuthorized(t *testing.T) {
	for _, c := range []struct {
		roles, body string
		want        []string
	}{
		{`"operator:failures"`, `{}`, []string{"failures"}},
		{`"operator:failures", "operator:orders"`, `{}`, []string{"failures", "orders"}},
		{`operator`, `{}`, []string{"failures", "orders", "later"}},
		{`operator, "consumer:*", "producer:*"`, `{"to":"work"}`, []string{"orders"}},
	} {
		s := withQueuesToMove(t, "")
		s.call("POST", movePath, c.body, s.requireToken(c.roles)).ok(new(apitype.Job))
		s.Put(spec.Channel{Name: "later", Semantics: spec.AtLeastOnce, Order: spec.OrderNone, Emitters: []spec.Emitter{spec.NewQueue("e", "new")}})

		var reached []string
		for _, channel := range s.Machine.Channels() {
			if len(channel.Spec.Queues()) > 0 && s.Machine.Jobs()[0].MayAddTo(channel.Index) {
				reached = append(reached, channel.Name)
			}
		}
		require.ElementsMatch(t, c.want, reached, "%s with %s", c.body, c.roles)
	}
}

func TestAMoveTaskThatMayReachAnyChannelCanBeStoppedByATeamButNotResumed(t *testing.T) {
	s := withQueuesToMove(t, "")
	var job apitype.Job
	s.call("POST", movePath, `{}`, s.requireToken(`operator`)).ok(&job)

	team := s.requireToken(`"operator:failures"`)
	s.call("POST", "/v1/jobs/"+job.ID+"/pause", "{}", team).ok(new(apitype.JobState))
	s.call("POST", "/v1/jobs/"+job.ID+"/resume", "{}", team).problem(403, "forbidden")
	s.call("POST", "/v1/jobs/"+job.ID+"/cancel", "{}", team).ok(new(apitype.JobState))

	// The team can then start a task of its own, and resume that.
	s.call("POST", movePath, `{}`, team).ok(&job)
	s.call("POST", "/v1/jobs/"+job.ID+"/pause", "{}", team).ok(new(apitype.JobState))
	s.call("POST", "/v1/jobs/"+job.ID+"/resume", "{}", team).ok(new(apitype.JobState))
}
