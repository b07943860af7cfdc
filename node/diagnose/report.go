package diagnose

import (
	"context"
	"slices"
	"time"

	"penstock/client/apitype"
	"penstock/cluster/peer"
	"penstock/emit"
	"penstock/internal/delivery"
	"penstock/internal/untrusted"
	"penstock/node/dispatch/owner"
	"penstock/node/history"
	"penstock/node/ingest/source"
)

const reportMethod peer.Method[struct{}, *report] = "node.report"

// report is what only one node knows.
type report struct {
	NotReady   string                   `json:"not_ready,omitempty"`
	Uptime     time.Duration            `json:"uptime"`
	Conditions []heldCondition          `json:"conditions,omitempty"`
	Rejected   []rejected               `json:"rejected,omitempty"`
	Repeated   []repeated               `json:"repeated,omitempty"`
	Unrouted   map[uint64]unrouted      `json:"unrouted,omitempty"`
	Backup     backupReport             `json:"backup"`
	Emitters   []ownedEmitter           `json:"emitters,omitempty"`
	Relocated  []owner.Relocated        `json:"relocated,omitempty"`
	Waiting    []waitingSince           `json:"waiting,omitempty"`
	Sources    map[uint64]source.Health `json:"sources"`
	Tokens     []apitype.Token          `json:"tokens,omitempty"`
	Inbound    map[uint64]inboundReport `json:"inbound,omitempty"`

	Level       levelReport        `json:"level,omitzero"`
	Differences []comparison       `json:"differences,omitempty"`
	Resources   *apitype.Resources `json:"resources,omitempty"`
}

type ownedEmitter struct {
	Ref    delivery.EmitterRef `json:"ref"`
	Status emit.Status         `json:"status"`
	Recent history.Figures     `json:"recent,omitzero"`
}

func (s *Service) reportHere(ctx context.Context, _ struct{}) (*report, error) {
	s.restoreOutcomes()
	r := &report{
		Uptime:     time.Since(s.started),
		Conditions: slices.Concat(s.conditions.held(), s.levelConditions()),
		Level:      s.levelReport(),
		Rejected:   s.rejections.all(),
		Sources:    s.deps.Sources(""),
		Backup:     s.backupReport(),
		Repeated:   s.repeats.changed(),
		Unrouted:   s.unrouted.changed(),
		Inbound:    s.inboundHere(ctx),
	}

	if err := s.deps.Ready(); err != nil {
		r.NotReady = err.Error()
	}
	if s.deps.Tokens != nil {
		r.Tokens = s.deps.Tokens()
	}
	if s.deps.Relocated != nil {
		r.Relocated = s.deps.Relocated()
	}
	r.Waiting = s.tracker.report(s.deps.Cluster.Now())
	r.Differences = s.differences.all()
	r.Resources = s.resourcesHere()

	recent, _ := s.deps.Rings.Recent(s.deps.Cluster.Now())
	for ref, status := range s.deps.Runners.Statuses(ctx) {
		s.eraseResponse(ref, &status)
		r.Emitters = append(r.Emitters, ownedEmitter{ref, status, recent[ref]})
	}
	return r, nil
}

// responseGrace is how long a failure's response is shown in any case. Together with the cache of reports, it stays within the
// minute of P14.
const responseGrace = 55 * time.Second

// eraseResponse removes an old response from an emitter's last failure, unless every event that it may quote is still needed.
func (s *Service) eraseResponse(ref delivery.EmitterRef, status *emit.Status) {
	failure := status.LastFailure
	if failure == nil || s.deps.Cluster.Now().Sub(failure.At) < responseGrace {
		return
	}

	isUnneeded := func(seq uint64) bool { return !s.deps.Machine.NeedsPayload(ref.ChannelIndex, seq) }
	if slices.ContainsFunc(status.Quotable, isUnneeded) {
		status.LastFailure = new(*failure)
		status.LastFailure.Body = untrusted.Text{}
	}
}

// allReports returns the reports by node. It requests them on behalf of this node, because all callers share the result.
func (s *Service) allReports() map[string]*report {
	return s.reports.get(func() (map[string]*report, time.Duration) {
		return callAll(context.Background(), s, reportMethod, struct{}{}), time.Second
	})
}

const historyMethod peer.Method[historyRequest, []history.Step] = "node.history"

type historyRequest struct {
	Last   string         `json:"last"`
	Series history.Series `json:"series"`
}

func (s *Service) historyHere(_ context.Context, q historyRequest) ([]history.Step, error) {
	for i, span := range history.Spans {
		if span.Name == q.Last {
			return s.deps.Rings.Steps(i, q.Series), nil
		}
	}
	return nil, nil
}

// History merges what the nodes remember of a series.
func (s *Service) History(ctx context.Context, series history.Series, span history.Span) apitype.History {
	responses := callAll(ctx, s, historyMethod, historyRequest{span.Name, series})
	var views [][]history.Step
	for _, steps := range responses {
		views = append(views, steps)
	}

	now := s.deps.Cluster.Now().UTC()
	from := now.Truncate(span.Step).Add(span.Step - span.Length)
	out := apitype.History{
		From:   from,
		To:     now,
		Step:   apitype.Duration(span.Step),
		Points: history.Merge(from, now, span.Step, views...),
		Silent: silentOf(s.deps.Cluster.Members(), responses),
	}
	out.AcceptedEvents, out.RejectedRequests = history.Totals(from, views...)
	convertHistory(s.deps.Machine.Calendar(), &out)
	return out
}
