package job

import (
	"context"
	"maps"
	"slices"
	"time"

	"golang.org/x/sync/semaphore"

	"penstock/fsm"
	"penstock/fsm/command"
)

// A job commits its progress after commitInterval, or earlier if the command lists commitItems letters and keys. A failure
// counts as failureItems, because it has a reason.
const (
	commitInterval = 200 * time.Millisecond
	commitItems    = 8192
	failureItems   = 16
)

// progress decides when the results of a run's steps are committed.
type progress struct {
	*report
	job    *fsm.Job
	window *semaphore.Weighted
	// mayAct reports whether the job is running, under the settings with which its steps were read.
	mayAct func() bool
	// stop ends the run. Its running attempts still finish.
	stop func()

	// anyOrder is set once the cluster has feature level 2. It changes only while the held steps are reported in their order.
	anyOrder bool

	held    map[uint64]*step // finished steps that can't be reported yet, by their first sequence number
	blocked map[uint64]bool  // the order keys that the job's results have already
	// retrying has the last failures of the dead letters whose steps were interrupted.
	retrying []command.Outcome
}

func newProgress(r *report, j *fsm.Job) *progress {
	p := &progress{report: r, job: j, held: map[uint64]*step{}, blocked: map[uint64]bool{}}
	p.anyOrder = r.deps.Machine.Allows(command.KindJobSteps)
	for _, key := range j.Blocked {
		p.blocked[key] = true
	}
	return p
}

// follow commits the results of the steps that arrive on ended, until that is closed. stopped is closed when the run is over.
func (p *progress) follow(ctx context.Context, ended <-chan *step, stopped <-chan struct{}) error {
	tick := time.NewTicker(commitInterval)
	defer tick.Stop()

	for ended != nil || (len(p.held) > 0 && stopped != nil) {
		select {
		case st, open := <-ended:
			if open {
				p.take(st)
			} else {
				ended = nil
			}
			if p.items() < commitItems {
				continue
			}
		case <-stopped:
			stopped = nil
		case <-tick.C:
			p.reportHeld()
			if p.hasEnded() {
				p.stop()
			}
		}

		if err := p.commit(ctx); err != nil {
			return err
		}
	}

	p.reportHeld()

	// A failure changes the cause of a dead letter, so a job that went on might no longer select it.
	if now, _ := p.deps.Machine.Job(p.ID); now.Stopping {
		p.FailedLetters = append(p.FailedLetters, p.retrying...)
		p.Stopped = true
	}
	return p.commit(ctx)
}

func (p *progress) items() int {
	return len(p.Finished) + len(p.Resolved) + len(p.Filtered) + len(p.Blocked) + failureItems*len(p.FailedLetters)
}

func (p *progress) take(st *step) {
	if !st.made {
		p.reportInterrupted(st)
		return
	}

	p.held[st.first] = st
	for st != nil && p.tryReport(st) {
		st = p.held[st.next]
	}
}

func (p *progress) reportHeld() {
	p.anyOrder = p.deps.Machine.Allows(command.KindJobSteps)
	for _, first := range slices.Sorted(maps.Keys(p.held)) {
		p.tryReport(p.held[first])
	}
}

// tryReport adds a held step to the report and frees its place in the window, unless it has to wait.
func (p *progress) tryReport(st *step) bool {
	if st.sender != nil && !st.sender.reported {
		return false
	}

	// Closing poison as filtered is final, but has no attempt at which a pause or a corrected filter would be noticed. So it
	// waits for the step before it, as all steps do below feature level 2.
	closesPoison := len(st.filtered) > 0
	if st.previous != nil && !st.previous.reported && (closesPoison || !p.anyOrder) {
		return false
	}

	if closesPoison && !p.mayAct() {
		if !p.hasEnded() {
			return false // If the run ends first, the next one judges these letters again.
		}
		st.results.Skipped -= uint64(len(st.filtered))
		st.filtered = nil
	}

	p.finish(st.first, st.next)
	p.addResults(st.results)
	p.addResults(st.rejected)
	p.Discarded += st.discarded
	p.resolve(st)
	p.Filtered = append(p.Filtered, st.filtered...)
	p.FailedLetters = append(p.FailedLetters, st.failedLetters...)

	st.reported = true
	st.previous = nil
	delete(p.held, st.first)
	p.window.Release(st.weight)
	return true
}

// addResults adds each blocked key only once. Every step names its own, because any of them may be committed first.
func (p *progress) addResults(results command.JobResults) {
	results.Blocked = slices.DeleteFunc(results.Blocked, func(key uint64) bool {
		known := p.blocked[key]
		p.blocked[key] = true
		return known
	})
	p.Add(results)
}

// reportInterrupted reports the events that the destination has taken from a batch whose others were still being retried. The
// rest of the step stays unfinished.
func (p *progress) reportInterrupted(st *step) {
	if !p.anyOrder {
		return
	}
	p.retrying = append(append(p.retrying, st.failedLetters...), st.retrying...)

	// Only a finished part keeps a report from counting twice. Beyond its own range, a step may finish those that wait for it.
	before := len(p.Finished)
	for _, seq := range st.delivered {
		waiting := p.held[seq]
		if (st.first <= seq && seq < st.next) || (waiting != nil && waiting.sender == st) {
			p.finish(seq, seq+1)
		}
	}
	if len(p.Finished) > before {
		p.Delivered += uint64(len(st.delivered))
		p.resolve(st)
	}
}

// resolve closes the dead letters that a step has delivered.
func (p *progress) resolve(st *step) {
	if p.job.Resolves() {
		p.Resolved = append(p.Resolved, st.delivered...)
	}
}

func (p *progress) hasEnded() bool {
	j, ok := p.deps.Machine.Job(p.ID)
	return !ok || j.State.Final()
}
