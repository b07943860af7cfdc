package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"time"

	"penstock/cluster/datadir"
	"penstock/cluster/peer"
	"penstock/cluster/replica"
	"penstock/internal/loop"
)

const (
	methodReport = "cluster.report"
	methodLease  = "cluster.lease"

	reportInterval    = time.Second
	reportFresh       = 3500 * time.Millisecond // an older report is considered stale
	savePeersInterval = 5 * time.Second

	// maxAwaitedFsync limits how far a reported fsync time can stretch another node's timeouts.
	maxAwaitedFsync = time.Second
)

// report is each node's status, sent to the leader every second. The leader's response holds all reports.
type report struct {
	Self            replica.Peer    `json:"self"` // LastIndex and LastTerm are the durable end of its log
	Term            uint64          `json:"term"`
	Applied         uint64          `json:"applied"`
	Base            uint64          `json:"base"`
	PayloadComplete bool            `json:"payload_complete"`
	InDoubt         bool            `json:"in_doubt,omitempty"` // it grants no votes and does not lead
	Wall            int64           `json:"wall"`               // its wall clock, unix nanoseconds
	Fsync           time.Duration   `json:"fsync,omitempty"`    // see hraft.Log.FsyncTime
	HistoryCopy     HistoryCopy     `json:"history_copy,omitzero"`
	Extra           json.RawMessage `json:"extra,omitempty"`
	Age             time.Duration   `json:"age"` // in the leader's response: how long ago it was heard

	heard time.Time
}

type reportResponse struct {
	Term    uint64   `json:"term"`
	Now     int64    `json:"now"` // the cluster's time; 0 while a new leader has not set its clock yet
	Reports []report `json:"reports"`

	Assessments map[string]assessment `json:"assessments,omitempty"` // by voter id
}

// reportTable holds the newest report of each node.
type reportTable struct {
	mu   sync.Mutex
	byID map[string]report
}

func (t *reportTable) put(r report) {
	r.Self = r.Self.Public() // the leader passes it on to all
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.byID == nil {
		t.byID = map[string]report{}
	}
	if old, ok := t.byID[r.Self.ID]; !ok || !r.heard.Before(old.heard) {
		t.byID[r.Self.ID] = r
	}
}

func (t *reportTable) get(id string) (report, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	r, ok := t.byID[id]
	return r, ok
}

// ofVoter returns the newest report of a node if it came from the given voter id.
func (t *reportTable) ofVoter(id string) (report, bool) {
	if r, ok := t.get(peer.NameOf(id)); ok && r.Self.VoterID() == id {
		return r, true
	}
	return report{}, false
}

func (t *reportTable) all(now time.Time) []report {
	t.mu.Lock()
	defer t.mu.Unlock()

	out := make([]report, 0, len(t.byID))
	for _, r := range t.byID {
		r.Age = now.Sub(r.heard)
		out = append(out, r)
	}
	slices.SortFunc(out, func(a, b report) int { return cmp.Compare(a.Self.ID, b.Self.ID) })
	return out
}

// slowestFsync returns the longest fsync time in the fresh reports, up to maxAwaitedFsync.
func (t *reportTable) slowestFsync() (slowest time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, r := range t.byID {
		if time.Since(r.heard) < reportFresh {
			slowest = max(slowest, r.Fsync)
		}
	}
	return min(slowest, maxAwaitedFsync)
}

// reporter sends this node's report to the leader, and receives the reports of the others if it leads.
type reporter struct {
	*base
	net    *network
	gossip *gossiper
	clock  *timekeeper
}

// own describes this node as of now.
func (p *reporter) own() (report, error) {
	end, err := p.replica.DurableEnd()
	if err != nil {
		return report{}, fmt.Errorf("read the end of the log: %w", err)
	}

	base, _ := p.replica.Log.Base()
	applied, _ := p.replica.State.Applied()
	complete, err := p.view.payloadComplete()
	if err != nil {
		return report{}, err
	}

	r := report{
		Term:            p.view.term(),
		Applied:         applied,
		Base:            base,
		PayloadComplete: complete,
		InDoubt:         p.replica.InDoubt(),
		Wall:            p.clock.wall(),
		Fsync:           p.replica.Log.FsyncTime(),
		heard:           time.Now(),
	}
	r.Self = p.net.self()
	r.Self.LastIndex, r.Self.LastTerm = end.Index, end.Term
	if p.cfg.HistoryCopy != nil {
		r.HistoryCopy = p.cfg.HistoryCopy()
	}
	if p.cfg.ReportExtra != nil {
		r.Extra = p.cfg.ReportExtra()
	}
	return r, nil
}

// run sends a report and updates the metrics every second.
func (p *reporter) run(ctx context.Context) {
	for ctx.Err() == nil {
		leader := p.view.leader()
		if err := p.send(ctx); err != nil {
			p.logger.Debug("report to the leader", "error", err)
		}
		p.metrics.progress(p.base)
		p.gossip.count()

		// A new leader gets a report at once, because it needs one to give this node work.
		pause, cancel := p.view.whileLeads(ctx, leader, reportInterval)
		<-pause.Done()
		cancel()
	}
}

// saveLoop saves the clock and the peers, and moves the floor. It is separate from run, so that a slow disk cannot make
// this node look silent. A failed save ends the process.
func (p *reporter) saveLoop(ctx context.Context) {
	saved := time.Now()
	for {
		if err := p.clock.save(); err != nil {
			p.life.fatal(datadir.ExitDisk, err)
		}
		p.replica.Floor.Advance()

		if time.Since(saved) > savePeersInterval {
			saved = time.Now()
			if err := p.replica.Peers.Save(); err != nil {
				p.life.fatal(datadir.ExitDisk, fmt.Errorf("save the peer store: %w", err))
			}
		}

		if !loop.Sleep(ctx, reportInterval) {
			return
		}
	}
}

// send records this node's report. On a follower it also sends the report to the leader, and takes the cluster's time and
// the other nodes' reports from the response.
func (p *reporter) send(ctx context.Context) error {
	own, err := p.own()
	if err != nil {
		return err
	}
	p.view.reports.put(own)
	p.replica.Peers.NoteOwnEnd(own.Self.LogEnd())
	p.clock.adjust()

	leader := p.view.leader()
	if leader == "" || leader == p.cfg.NodeID {
		return nil
	}

	body, err := json.Marshal(own)
	if err != nil {
		return fmt.Errorf("encode report: %w", err)
	}

	ctx, cancel := p.view.whileLeads(ctx, leader, 2*time.Second)
	defer cancel()
	sent, sentSinceBoot := time.Now(), p.cfg.Clock.SinceBoot()
	b, err := p.net.client.Call(ctx, peer.LaneControl, leader, methodReport, body)
	if err != nil {
		return err
	}

	var resp reportResponse
	if err := json.Unmarshal(b, &resp); err != nil {
		return fmt.Errorf("decode the response to a report: %w", err)
	}

	if resp.Now != 0 {
		p.clock.Follow(resp.Now, p.cfg.Clock.SinceBoot()-sentSinceBoot)
	}
	p.view.setAssessments(resp.Assessments)
	for _, r := range resp.Reports {
		// Overestimate the age, so that a relayed report never replaces a newer one.
		r.heard = sent.Add(-r.Age)
		p.updateSecondHand(r)
	}
	return nil
}

// learnTime asks the leader for the cluster's time if necessary, and reports whether this node has it. Until then Now is
// the last applied stamp, which is too old for deliveries.
func (p *reporter) learnTime(ctx context.Context) bool {
	if _, ok := p.clock.Now(); ok {
		return true
	}

	if err := p.send(ctx); err != nil {
		p.logger.Debug("ask the leader for the time", "error", err)
	}
	_, ok := p.clock.Now()
	return ok
}

// updateSecondHand records a report relayed by the leader. A new leader may relay stale ones, which are ignored.
func (p *reporter) updateSecondHand(r report) {
	if r.Self.ID == p.cfg.NodeID {
		return
	}
	p.view.reports.put(r)
	p.replica.Peers.NoteEnd(r.Self.VoterID(), r.Self.LogEnd())
}

// serve takes a node's report on the leader.
func (p *reporter) serve(_ context.Context, from string, body []byte) ([]byte, error) {
	// A report only describes its sender, so unknown fields are ignored, as in a response. Rejecting it would keep a newer
	// node from learning the cluster's time.
	var r report
	if err := json.Unmarshal(body, &r); err != nil {
		return nil, fmt.Errorf("decode report: %w", err)
	}
	if r.Self.ID != from || !peer.IsVoterOf(from, r.Self.VoterID()) {
		return nil, fmt.Errorf("report of %q from %q", r.Self.VoterID(), from)
	}

	t := p.view.leaderTerm()
	if t == nil {
		return nil, ErrNoLeader
	}

	if err := p.replica.Peers.UpdateFirstHand(r.Self); err != nil {
		return nil, err
	}
	r.heard = time.Now()
	p.view.reports.put(r)
	p.replica.Peers.NoteEnd(r.Self.VoterID(), r.Self.LogEnd())
	p.replica.Floor.Reached(r.Self.VoterID(), r.baseWithoutCopies(), r.Self.LastIndex)

	resp := reportResponse{Term: t.term, Assessments: p.view.assessments()}
	if t.isReady() {
		resp.Now, _ = p.clock.Now()
	}
	resp.Reports = p.view.reports.all(time.Now())
	return json.Marshal(resp)
}
