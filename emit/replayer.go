package emit

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"penstock/emit/target"
	"penstock/internal/chaos"
	"penstock/internal/delivery"
	"penstock/internal/loop"
)

// Replayer runs the scheduled and manual replays of one emitter on its owner. It is safe for concurrent use.
//
// It sends a letter only under a committed claim, so no letter is in two replays at once on any node. It
// updates the volume only after the outcome is committed. Replays carry the ids of the first attempt.
// Scheduled replays run one at a time, pass the throttle like retries, and stop when they keep failing.
// The letters of one lane are replayed in log order, one at a time, and a failure stops the later ones.
type Replayer struct {
	cfg   ReplayConfig
	deps  ReplayDeps
	meter *meter
	log   *slog.Logger

	emits  context.Context // the emitter's context
	ctx    context.Context // the context of all running replays
	cancel context.CancelFunc
	slots  chan struct{}
	order  replayOrder

	mu struct {
		sync.Mutex
		closed bool
	}
	groups sync.WaitGroup
}

// replayGroup is the content of one attempt: a single letter, or the open letters of one batch.
type replayGroup struct {
	claim    Claim
	letters  []OpenLetter
	lanes    []uint64
	answer   func(ReplayStatus)
	permit   target.Permit
	skip     bool // this scan must not replay it
	filtered bool // it is closed instead of sent
}

func (g *replayGroup) seqs() []uint64 {
	seqs := make([]uint64, len(g.letters))
	for i := range g.letters {
		seqs[i] = g.letters[i].Seq
	}
	return seqs
}

func (g *replayGroup) all(state ReplayState, detail string) {
	for _, l := range g.letters {
		g.answer(ReplayStatus{ID: l.ID, State: state, Detail: detail})
	}
}

// NewReplayer returns a Replayer, which shares the Target of the emitter's Run. Call Prepare
// first, then Run for scheduled replays, and finally Close.
func NewReplayer(ctx context.Context, cfg ReplayConfig, deps ReplayDeps) (*Replayer, error) {
	cfg = cfg.withDefaults()
	if err := cfg.validate(); err != nil {
		return nil, fmt.Errorf("replay for emitter %s/%s: %w", cfg.Channel, cfg.Emitter.Name, err)
	}
	if deps.Proposer == nil || deps.Lease == nil || deps.Target == nil || deps.Letters == nil {
		return nil, errors.New("replay: proposer, lease, target and letters are required")
	}
	logger := deps.Logger
	if logger == nil {
		logger = slog.New(slog.DiscardHandler)
	}
	r := &Replayer{
		cfg: cfg, deps: deps, meter: newMeter(deps.Metrics, cfg.Channel, cfg.Emitter.Name),
		log:   logger.With("channel", cfg.Channel, "emitter", cfg.Emitter.Name, "epoch", cfg.Epoch),
		slots: make(chan struct{}, cfg.Parallel),
		order: replayOrder{newest: map[uint64]*replayTurn{}},
	}
	r.emits = ctx
	r.ctx, r.cancel = context.WithCancel(context.WithoutCancel(ctx))
	return r, nil
}

// Close rejects new replays, waits for running ones for the grace period, and then cancels them. Their claims
// end with the next scan, restart or epoch.
func (r *Replayer) Close() {
	r.mu.Lock()
	r.mu.closed = true
	r.mu.Unlock()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		r.groups.Wait()
	}()
	defer time.AfterFunc(r.cfg.graceOf(r.emits), r.cancel).Stop()
	select {
	case <-ended:
	case <-r.cfg.Hurry:
		defer time.AfterFunc(r.cfg.Grace, r.cancel).Stop()
		<-ended
	}
	r.cancel()
}

// start replays each group in a new goroutine, unless the Replayer is closed.
func (r *Replayer) start(groups []replayGroup) {
	r.mu.Lock()
	defer r.mu.Unlock()
	// Take all turns first, because a turn that has ended no longer stops later ones.
	turns := make([]*replayTurn, len(groups))
	for i, g := range groups {
		turns[i] = r.order.take(g.lanes, true)
	}
	for i, g := range groups {
		if r.mu.closed {
			g.all(ReplayNotDelivered, detailStopping)
			r.order.end(turns[i])
			continue
		}
		r.groups.Go(func() { r.attemptInTurn(g, turns[i]) })
	}
}

// attemptInTurn waits for the earlier replays of g's lanes and for a slot, and then makes the attempt.
func (r *Replayer) attemptInTurn(g replayGroup, turn *replayTurn) {
	defer r.order.end(turn)
	g.answer = turn.watch(g.answer)
	if !turn.wait() {
		g.all(ReplayNotDelivered, "not sent: it is ordered behind dead letter "+turn.blocker+", which was not delivered")
		return
	}
	select {
	case r.slots <- struct{}{}:
		defer func() { <-r.slots }()
		if r.isClosed() { // the grace period is only for replays already running
			g.all(ReplayNotDelivered, detailStopping)
			return
		}
		if g.filtered {
			r.closeFiltered(g)
			return
		}
		g.permit, _ = r.deps.Target.Admit(time.Now(), target.Request{Kind: target.Manual})
		r.attempt(g)
	case <-r.ctx.Done():
		g.all(ReplayNotDelivered, detailStopping)
	}
}

// PausedDetail returns the status detail for a replay blocked by a paused emitter.
func PausedDetail(emitter string) string {
	return "not sent: the emitter " + emitter + " is paused; resume it first"
}

func (r *Replayer) isClosed() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.closed
}

// attempt claims the letters, sends them, commits the outcome and updates the volume, in that order. It ends g's
// permit. made reports whether a request was sent, and ok whether the destination accepted it.
func (r *Replayer) attempt(g replayGroup) (ok, made bool) {
	var sent target.Sent
	defer func() { g.permit.End(time.Now(), sent) }()
	if !r.maySend(&g) || !r.claim(&g) {
		return false, false
	}
	batch, err := r.load(g.letters)
	if err == nil {
		sent = g.permit.Send(r.ctx, batch)
	}
	switch sent.Fate {
	case target.Withheld:
		r.release(&g)
		r.log.Warn("cannot replay dead letter", "id", g.letters[0].ID, "error", err)
		g.all(ReplayNotDelivered, "not sent: the event cannot be read")
		return false, false
	case target.NotMade:
		r.release(&g)
		g.all(ReplayNotDelivered, "not sent: "+oneLine(sent.Reason))
		return false, false
	case target.CutOff: // it may have arrived, and does not count as an attempt
		r.deps.Letters.Over(g.claim, g.seqs())
		g.all(ReplayUnknown, "interrupted; look up the id for the result")
		return false, true
	}
	r.settle(g, sent.Result)
	return sent.OK, true
}

// load reads the events of the letters, and returns them under their original batch id.
func (r *Replayer) load(letters []OpenLetter) (*Batch, error) {
	deliveries, err := r.deps.Letters.Load(r.ctx, letters)
	if err != nil {
		return nil, err
	}
	if len(deliveries) != len(letters) {
		return nil, fmt.Errorf("%d of %d events are in the log", len(deliveries), len(letters))
	}
	return &Batch{
		ID: letters[0].BatchID, First: deliveries[0].Seq, Last: deliveries[len(deliveries)-1].Seq, Deliveries: deliveries,
		Part: letters[0].Shared, Replay: true,
	}, nil
}

// settle acts on the destination's answer.
func (r *Replayer) settle(g replayGroup, res Result) {
	someArrived := res.OK || res.Failures != nil && len(res.Failures) < len(g.letters)
	switch {
	case r.cfg.Copy:
		r.finishCopy(g, res)
	case g.claim.Scheduled && !someArrived && !r.blamesLetter(res):
		r.release(&g)
		g.all(ReplayNotDelivered, oneLine(res.Reason))
	default:
		r.finish(g, res)
	}
}

// maySend checks the lease and the pause. If either forbids the replay, it reports a status for each letter.
func (r *Replayer) maySend(g *replayGroup) bool {
	if !r.deps.Lease.Valid() {
		g.all(ReplayNotDelivered, "not sent: this node does not hold the lease")
		return false
	}
	if r.deps.Paused != nil {
		if name := r.deps.Paused(); name != "" {
			g.all(ReplayForbidden, PausedDetail(name))
			return false
		}
	}
	return true
}

// claim reserves all letters of g or none. On failure it reports a status for each.
func (r *Replayer) claim(g *replayGroup) bool {
	ctx, cancel := context.WithTimeout(r.ctx, proposeTimeout)
	defer cancel()
	states, err := r.deps.Letters.Claim(ctx, g.claim, g.seqs())
	if err == nil && len(states) != len(g.letters) {
		err = errors.New("incomplete response to the claim")
	}
	if err != nil {
		if !errors.Is(err, ErrStaleEpoch) { // the claim may have been committed
			r.release(g)
		}
		g.all(ReplayNotDelivered, "not sent: "+oneLine(err.Error()))
		return false
	}
	var got []uint64
	for i, s := range states {
		if s == delivery.LetterOpen {
			got = append(got, g.letters[i].Seq)
		}
	}
	if len(got) == len(g.letters) {
		return true
	}
	if len(got) > 0 {
		r.releaseSeqs(g.claim, got)
	}
	for i, l := range g.letters {
		s := ReplayStatus{ID: l.ID, State: stateOf(states[i])}
		if states[i] == delivery.LetterOpen {
			s = ReplayStatus{ID: l.ID, State: ReplayInProgress, Detail: "another dead letter of the same batch is unavailable"}
		}
		g.answer(s)
	}
	return false
}

func (r *Replayer) release(g *replayGroup) { r.releaseSeqs(g.claim, g.seqs()) }

func (r *Replayer) releaseSeqs(claim Claim, seqs []uint64) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.ctx), proposeTimeout)
	defer cancel()
	if err := r.deps.Letters.Release(ctx, claim, seqs); err != nil {
		r.log.Warn("cannot release replay claims; they expire with the epoch", "error", err)
	}
}

// outcomeOf returns the outcome for a result, its label in metrics, and the state for the operator.
func (r *Replayer) outcomeOf(res Result, at time.Time) (Outcome, string, ReplayState) {
	out := Outcome{Kind: delivery.Replayed, Attempts: 1, At: at, Status: res.Status}
	if r.cfg.Through != "" {
		out.Reason = "through emitter " + r.cfg.Through
	}
	if res.OK {
		return out, "delivered", ReplayDelivered
	}
	out.Kind, out.Class, out.Reason = delivery.ReplayFailed, res.Class, oneLine(res.Reason)
	return out, "failed", ReplayNotDelivered
}

// finishCopy reports the results without committing an outcome.
func (r *Replayer) finishCopy(g replayGroup, res Result) {
	r.release(&g)
	for _, l := range g.letters {
		status := ReplayStatus{ID: l.ID, State: ReplayDelivered, Detail: "copied to " + r.cfg.Through + "; the dead letter stays open"}
		if res := res.Of(l.Seq); !res.OK {
			status.State, status.Detail = ReplayNotDelivered, oneLine(res.Reason)
		}
		r.log.Info("dead letter copied", "id", l.ID, "to", r.cfg.Through, "result", status.State)
		g.answer(status)
	}
}

// reasonsPerReplay keeps the outcomes of the largest batch within one command. The volume gets every reason.
const reasonsPerReplay = 4096

// finish commits the outcomes and then updates the volume.
func (r *Replayer) finish(g replayGroup, res Result) {
	at := r.cfg.Now()
	var outcomes []Outcome
	for run, res := range res.Runs(deliveriesOf(g.letters)) {
		out, _, _ := r.outcomeOf(res, at)
		for _, p := range stretches(run) {
			if len(outcomes) >= reasonsPerReplay {
				out.Reason = ""
			}
			out.First, out.Last = p.first, p.last
			outcomes = append(outcomes, out)
		}
	}
	if !r.commitFor(&g, outcomes) {
		return
	}
	chaos.Point("replay.after_outcome")
	results := make([]ReplayResult, len(g.letters))
	for i, l := range g.letters {
		res := res.Of(l.Seq)
		out, label, state := r.outcomeOf(res, at)
		results[i] = ReplayResult{Letter: l, Closed: res.OK}
		if !res.OK {
			results[i].Letter.Redeliveries++
			results[i].Attempt = delivery.Attempt{At: out.At, Class: out.Class, Status: out.Status, Reason: out.Reason, Body: res.Body}
		}
		r.meter.replayed(label)
		r.log.Info("dead letter replayed", "id", l.ID, "result", label, "status", res.Status, "reason", out.Reason)
		g.answer(ReplayStatus{ID: l.ID, State: state, Detail: out.Reason})
	}
	r.deps.Letters.Resolved(context.WithoutCancel(r.ctx), results)
}

func deliveriesOf(letters []OpenLetter) []Delivery {
	all := make([]Delivery, len(letters))
	for i := range letters {
		all[i].Seq = letters[i].Seq
	}
	slices.SortFunc(all, func(a, b Delivery) int { return int(int64(a.Seq) - int64(b.Seq)) })
	return all
}

// commit proposes until it is committed, the epoch is over, or the Replayer has ended.
func (r *Replayer) commit(outcomes []Outcome) error {
	for failures := 1; ; failures++ {
		err := errors.New("the lease is lost")
		if r.deps.Lease.Valid() {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(r.ctx), proposeTimeout)
			err = r.deps.Proposer.Propose(ctx, outcomes)
			cancel()
		}
		if err == nil || errors.Is(err, ErrStaleEpoch) || r.ctx.Err() != nil {
			return err
		}
		loop.Sleep(r.ctx, pause(20*time.Millisecond, 2*time.Second, failures))
	}
}
