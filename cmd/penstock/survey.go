package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/humanize"
)

// slowNodeTimeout is how long a survey waits for the other addresses once one has responded. Tests shorten it.
var slowNodeTimeout = 3 * time.Second

// survey queries all addresses in --addr concurrently. It needs all of them because an active node does not know its
// standbys, and the concurrency keeps a frozen node from hiding the responses of the others.
type survey struct {
	addresses []string
	clients   []*client.Client

	// withCluster also fetches the fields that "status --output json" shares with "cluster status".
	withCluster bool
}

func (a *app) newSurvey() (*survey, error) {
	s := &survey{addresses: client.SplitAddresses(a.addr), withCluster: a.output == "json"}
	if len(s.addresses) == 0 {
		return nil, usageError{fmt.Errorf("--addr %q: names no node", a.addr)}
	}

	for _, address := range s.addresses {
		c, err := a.connectTo(address)
		if err != nil {
			return nil, err
		}
		s.clients = append(s.clients, c)
	}
	return s, nil
}

func (s *survey) close() {
	for _, c := range s.clients {
		c.Close()
	}
}

// The states of an address.
const (
	addressResponds = "responds"
	addressStandby  = "standby"
	addressFailed   = "failed"
)

// reply is the result of querying one address.
type reply struct {
	Addr   string `json:"addr"`
	Node   string `json:"node,omitempty"`
	State  string `json:"state"`
	Reason string `json:"reason,omitempty"`

	status  apitype.Status
	cluster *apitype.Cluster
	err     error
}

// overview is the status from the node with the best view of the cluster, plus the findings that only a client can make.
type overview struct {
	apitype.Status
	replies   []reply
	responded bool // whether a node other than a standby has responded
}

// collect queries all addresses and combines their replies. It fails only if neither a node nor a standby has responded.
func (s *survey) collect(ctx context.Context, top int) (overview, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	// The first response starts the deadline for the remaining addresses.
	errLate := fmt.Errorf("no response within %s of another node's", slowNodeTimeout)
	startDeadline := sync.OnceFunc(func() { time.AfterFunc(slowNodeTimeout, func() { cancel(errLate) }) })

	replies := make([]reply, len(s.clients))
	var wg sync.WaitGroup
	for i := range replies {
		wg.Go(func() {
			replies[i] = s.query(ctx, i, top)
			if replies[i].State != addressFailed {
				startDeadline()
			}
		})
	}
	wg.Wait()
	return overviewOf(replies)
}

func (s *survey) query(ctx context.Context, i, top int) reply {
	r := reply{Addr: s.addresses[i], State: addressResponds}
	r.status, r.err = s.clients[i].Status(ctx, top)
	p, rejected := client.AsProblem(r.err)
	if rejected && p.Standby != "" {
		r.State = addressStandby
		r.Node = p.Standby
		r.Reason = p.Detail
		return r
	}

	// A node that rejects the status request may still report its members.
	if rejected || (r.err == nil && s.withCluster) {
		c, err := s.clients[i].Cluster(ctx)
		if err == nil && rejected {
			r.status = statusOfMembers(c, p)
		}
		r.cluster, r.err = &c, err
	}

	r.Node = r.status.NodeID
	if r.err != nil {
		r.State = addressFailed
		r.Reason = r.err.Error()
	}
	return r
}

// The kinds of findings that the command line makes. docs/reference/commands.md lists them.
const (
	kindNoLeader      = "no-leader"
	kindNodeSilent    = "node-silent"
	kindNoDiagnosis   = "no-diagnosis"
	kindNoActiveNode  = "no-active-node"
	kindAddressSilent = "address-silent"
)

// statusOfMembers derives a status from the member list, for a node that has rejected the status request.
func statusOfMembers(c apitype.Cluster, why *client.Problem) apitype.Status {
	s := apitype.Status{Cluster: c.Cluster, NodeID: c.NodeID}
	if c.Leader == "" {
		addFinding(&s, apitype.Finding{
			Kind:        kindNoLeader,
			Severity:    apitype.Critical,
			Title:       c.NodeID + " knows no leader",
			Cause:       humanize.Sentence(c.WaitingFor),
			Consequence: "It accepts no events.",
			Remedy:      "Start or reconnect the missing nodes.",
			Command:     "penstock cluster status",
		})
	}

	for _, m := range c.Members {
		n := apitype.Node{ID: m.ID, Voter: m.Suffrage == "voter", Leader: m.Leader, State: apitype.NodeReady}
		if !m.Reachable {
			n.State = apitype.NodeSilent
			addFinding(&s, apitype.Finding{
				Kind:        kindNodeSilent,
				Severity:    apitype.Warning,
				Node:        m.ID,
				Title:       m.ID + " does not respond",
				Consequence: "The cluster can tolerate fewer additional failures.",
				Remedy:      "Start the node, or check its log.",
				Command:     "penstock cluster status",
			})
		}
		s.Nodes = append(s.Nodes, n)
	}

	cause := "It responded: " + humanize.Sentence(why.Error())
	addFinding(&s, apitype.Finding{
		Kind:        kindNoDiagnosis,
		Severity:    apitype.Warning,
		Node:        c.NodeID,
		Title:       c.NodeID + " did not report the delivery status",
		Cause:       cause,
		Consequence: "A failing destination would not show here.",
		Remedy:      "See the ledger, or ask another node.",
		Command:     "penstock ledger",
	})
	return s
}

// addFinding appends f, which must not be more urgent than the findings before it, and updates the headline.
func addFinding(s *apitype.Status, f apitype.Finding) {
	s.Findings = append(s.Findings, f)
	s.Headline = humanize.Count(len(s.Findings)+s.MoreFindings, "thing") + " need attention"
	if first := s.Findings[0]; len(s.Findings) == 1 || first.Kind == kindNoLeader || first.Kind == kindNoActiveNode {
		s.Headline = first.Title
	}
}

// viewRank ranks replies: the lowest has the best view of the cluster.
func (r reply) viewRank() int {
	has := func(kind string) bool {
		return slices.ContainsFunc(r.status.Findings, func(f apitype.Finding) bool { return f.Kind == kind })
	}
	_, rejected := client.AsProblem(r.err)

	worstFirst := []bool{r.err != nil && !rejected, r.State == addressFailed, r.State == addressStandby, has(kindNoDiagnosis), has(kindNoLeader), true}
	return -slices.Index(worstFirst, true)
}

func overviewOf(replies []reply) (overview, error) {
	best := slices.MinFunc(replies, func(a, b reply) int { return cmp.Compare(a.viewRank(), b.viewRank()) })
	o := overview{Status: best.status, replies: replies, responded: best.State == addressResponds}

	switch standbys := o.standbys(); {
	case best.State == addressFailed:
		return o, best.err
	case !o.responded:
		addFinding(&o.Status, apitype.Finding{
			Kind:        kindNoActiveNode,
			Severity:    apitype.Critical,
			Title:       "Only a standby responds",
			Cause:       best.Node + " says: " + humanize.Sentence(best.Reason),
			Consequence: "Without an active node, no events are accepted or delivered.",
			Remedy:      "Put the active node's address into --addr too. If the active node has failed, a standby takes over within seconds.",
		})
	case len(standbys) > 0 && o.severity() != apitype.Critical:
		o.Summary = fmt.Sprintf("%s holds the log. Standby: %s.", o.NodeID, strings.Join(standbys, ", "))
	}

	// If a node is already reported as silent, a failed address most likely belongs to it and needs no second finding.
	if slices.ContainsFunc(o.Nodes, func(n apitype.Node) bool { return n.State == apitype.NodeSilent }) {
		return o, nil
	}

	for _, r := range replies {
		if r.State == addressFailed {
			addFinding(&o.Status, apitype.Finding{
				Kind:        kindAddressSilent,
				Severity:    apitype.Warning,
				Title:       r.Addr + " gives no status",
				Cause:       humanize.Sentence(r.Reason),
				Consequence: "Clients cannot use this address. If it is a standby, it may be unable to take over.",
				Remedy:      "Start the node, check its log, or correct --addr.",
			})
		}
	}
	return o, nil
}

func (o overview) standbys() (nodes []string) {
	for _, r := range o.replies {
		if r.State == addressStandby {
			nodes = append(nodes, r.Node)
		}
	}
	return nodes
}

// severity returns the severity of the most urgent finding, or "ok" if there is none.
func (o overview) severity() string {
	if len(o.Findings) == 0 {
		return "ok"
	}
	return o.Findings[0].Severity
}
